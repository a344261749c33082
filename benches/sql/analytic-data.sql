-- A wholesaler with :size sales of four lines each. With 1,500,000 sales, its tables are as large as those of TPC-H at scale 1.

CREATE TABLE zone (id int PRIMARY KEY, name char(20) NOT NULL);
INSERT INTO zone SELECT n, 'zone ' || n FROM generate_series(0, 4) n;

CREATE TABLE country (id int PRIMARY KEY, zone_id int NOT NULL, name char(20) NOT NULL);
INSERT INTO country SELECT n, n % 5, 'country ' || n FROM generate_series(0, 24) n;

CREATE TABLE vendor (id int PRIMARY KEY, country_id int NOT NULL, name varchar(30) NOT NULL, credit numeric(12, 2) NOT NULL, remark text NOT NULL);
INSERT INTO vendor SELECT n, floor(25 * random()), 'vendor ' || n, 9000 * random() - 500, md5('v' || n) || md5('w' || n) FROM generate_series(0, :size / 150 - 1) n;

CREATE TABLE shop (id int PRIMARY KEY, country_id int NOT NULL, name varchar(30) NOT NULL, trade char(10) NOT NULL, phone char(14) NOT NULL,
    credit numeric(12, 2) NOT NULL, remark text NOT NULL);
INSERT INTO shop SELECT n, floor(25 * random()), 'shop ' || n, (ARRAY['garden', 'office', 'kitchen', 'hotel', 'school'])[1 + floor(5 * random())],
    10 + n % 25 || '-' || floor(1e9 * random()), 9000 * random() - 500, md5('s' || n) || md5('t' || n)
FROM generate_series(0, :size / 10 - 1) n;

CREATE TABLE article (id int PRIMARY KEY, name varchar(50) NOT NULL, make char(10) NOT NULL, kind varchar(30) NOT NULL, weight int NOT NULL, packing char(10) NOT NULL);
INSERT INTO article SELECT n, left(md5('a' || n), 16), 'make ' || floor(25 * random()),
    concat_ws(' ', (ARRAY['folding', 'tall', 'low', 'round', 'narrow', 'wide'])[1 + floor(6 * random())],
        (ARRAY['waxed', 'oiled', 'raw', 'painted', 'stained'])[1 + floor(5 * random())], (ARRAY['oak', 'pine', 'beech', 'ash', 'teak'])[1 + floor(5 * random())]),
    1 + floor(50 * random()), 'crate ' || floor(40 * random())
FROM generate_series(0, :size * 2 / 15 - 1) n;

CREATE TABLE offer (article_id int, vendor_id int, stock int NOT NULL, cost numeric(12, 2) NOT NULL, remark text NOT NULL, PRIMARY KEY (article_id, vendor_id));
INSERT INTO offer SELECT id, (id + k * (:size / 600)) % (:size / 150), floor(1e4 * random()), 1 + 900 * random(), repeat(md5(name || k), 3)
FROM article, generate_series(0, 3) k ORDER BY 1, 2;
CREATE INDEX ON offer (vendor_id);

CREATE TABLE sale (id int PRIMARY KEY, shop_id int NOT NULL, is_paid boolean NOT NULL, total numeric(12, 2) NOT NULL, placed date NOT NULL,
    urgency char(10) NOT NULL, remark text NOT NULL);
INSERT INTO sale SELECT n, floor(1.5 * floor(:size / 15 * random())), random() < 0.5, 3e5 * random(), date '2018-01-01' + (2450 * random())::int,
    (ARRAY['express', 'fast', 'normal', 'slow', 'any'])[1 + floor(5 * random())], md5('o' || n) || left(md5('p' || n), n % 32)
FROM generate_series(1, :size) n;
CREATE INDEX ON sale (shop_id);

CREATE TABLE line (sale_id int, number int, article_id int NOT NULL, vendor_id int NOT NULL, units numeric(12, 2) NOT NULL, amount numeric(12, 2) NOT NULL,
    rebate numeric(12, 2) NOT NULL, duty numeric(12, 2) NOT NULL, outcome char(8) NOT NULL, sent date NOT NULL, promised date NOT NULL, arrived date NOT NULL,
    carrier char(10) NOT NULL, remark text NOT NULL, PRIMARY KEY (sale_id, number));
INSERT INTO line SELECT id, k, article, (article + floor(4 * random())::int * (:size / 600)) % (:size / 150), units, units * (900 + article % 1000 * 1.01),
    0.1 * random(), 0.08 * random(), (ARRAY['kept', 'kept', 'refunded', 'swapped'])[1 + floor(4 * random())], sent, placed + 30 + (60 * random())::int,
    sent + 1 + (30 * random())::int, (ARRAY['van', 'barge', 'plane', 'train', 'post', 'courier', 'pickup'])[1 + floor(7 * random())], md5(id || '.' || k)
FROM (SELECT id, k, placed, floor(:size * 2 / 15 * random())::int AS article, 1 + floor(50 * random()) AS units, placed + 1 + (120 * random())::int AS sent
    FROM sale, generate_series(1, 1 + id % 7) k) drawn;
CREATE INDEX ON line (article_id, vendor_id);
