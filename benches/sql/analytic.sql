-- Reports on the data of analytic-data.sql, in the form of everyday.sql.

-- totals-by-outcome text
SELECT outcome, carrier, count(*), sum(units), sum(amount), sum(amount * (1 - rebate)), sum(amount * (1 - rebate) * (1 + duty)), avg(units),
    avg(rebate) FROM line WHERE sent < date '2024-11-01' GROUP BY 1, 2 ORDER BY 1, 2

-- cheapest-offers text
SELECT a.id, v.name, c.name, o.cost FROM article a JOIN offer o ON o.article_id = a.id JOIN vendor v ON v.id = o.vendor_id JOIN country c ON
    c.id = v.country_id WHERE a.weight = 12 AND a.kind LIKE '%oak' AND c.zone_id = 2 AND o.cost = (SELECT min(cost) FROM offer JOIN vendor w
    ON w.id = vendor_id JOIN country d ON d.id = w.country_id WHERE article_id = a.id AND d.zone_id = 2) ORDER BY v.credit DESC, 1, 2 LIMIT
    50

-- largest-backlog text
SELECT s.id, s.placed, sum(amount * (1 - rebate)) AS open FROM shop h, sale s, line l WHERE h.trade = 'garden' AND s.shop_id = h.id AND
    l.sale_id = s.id AND s.placed < '2021-06-10' AND l.sent >= '2021-06-10' GROUP BY 1, 2 ORDER BY open DESC, 1 LIMIT 20

-- late-by-urgency text
SELECT urgency, count(*) FROM sale s WHERE placed BETWEEN '2020-04-01' AND '2020-06-30' AND EXISTS (SELECT FROM line WHERE sale_id = s.id
    AND arrived > promised) GROUP BY 1 ORDER BY 1

-- domestic-trade text
SELECT c.name, sum(amount * (1 - rebate)) FROM zone z, country c, vendor v, shop h, sale s, line l WHERE z.name = 'zone 3' AND c.zone_id =
    z.id AND v.country_id = c.id AND h.country_id = v.country_id AND s.shop_id = h.id AND l.sale_id = s.id AND l.vendor_id = v.id AND placed
    >= '2022-01-01' AND placed < date '2022-01-01' + interval '12 months' GROUP BY 1 ORDER BY 2 DESC

-- rebates-given text
SELECT sum(amount * rebate) FROM line WHERE sent >= '2019-01-01' AND sent < date '2019-01-01' + interval '12 months' AND rebate BETWEEN 0.02
    AND 0.04 AND units > 25

-- two-countries text
SELECT origin, target, year, sum(net) FROM (SELECT a.name AS origin, b.name AS target, extract(year FROM sent) AS year, amount * (1 -
    rebate) AS net FROM line l JOIN sale s ON s.id = sale_id JOIN shop h ON h.id = shop_id JOIN vendor v ON v.id = vendor_id JOIN country a
    ON a.id = v.country_id JOIN country b ON b.id = h.country_id WHERE sent > '2023-01-01') flow WHERE (origin = 'country 4' AND target =
    'country 9') OR (origin = 'country 9' AND target = 'country 4') GROUP BY 1, 2, 3 ORDER BY 1, 2, 3

-- import-share text
SELECT extract(year FROM placed), sum(CASE a.name WHEN 'country 7' THEN amount ELSE 0 END) / sum(amount) FROM line l, sale s, shop h, vendor
    v, article r, country a, country b, zone z WHERE s.id = sale_id AND h.id = shop_id AND v.id = vendor_id AND r.id = article_id AND a.id =
    v.country_id AND b.id = h.country_id AND z.id = b.zone_id AND z.name = 'zone 1' AND r.kind = 'folding waxed pine' AND placed >
    '2022-06-01' GROUP BY 1 ORDER BY 1

-- margin-by-year text
SELECT c.name, extract(year FROM placed), sum(amount * (1 - rebate) - cost * units) FROM sale s, line l, offer o, vendor v, country c,
    article a WHERE s.id = l.sale_id AND o.article_id = l.article_id AND o.vendor_id = l.vendor_id AND v.id = l.vendor_id AND c.id =
    v.country_id AND a.id = l.article_id AND a.name LIKE '%a7%' GROUP BY 1, 2 ORDER BY 1, 2

-- most-refunds text
SELECT h.id, h.name, h.phone, h.remark, c.name, sum(amount) FROM shop h JOIN country c ON c.id = country_id JOIN sale s ON shop_id = h.id
    JOIN line ON sale_id = s.id WHERE outcome = 'refunded' AND placed BETWEEN '2019-02-01' AND '2019-04-30' GROUP BY 1, 2, 3, 4, 5 ORDER BY
    6 DESC, 1 LIMIT 30

-- valuable-stock text
WITH held AS (SELECT article_id, cost * stock AS worth FROM offer JOIN vendor v ON v.id = vendor_id JOIN country c ON c.id = country_id
    WHERE c.name = 'country 11') SELECT article_id, sum(worth) FROM held GROUP BY 1 HAVING sum(worth) > (SELECT 3 * avg(worth) FROM held)
    ORDER BY 2 DESC, 1

-- slow-carriers text
SELECT carrier, sum(CASE WHEN urgency IN ('express', 'fast') THEN 1 ELSE 0 END), count(*) FROM line JOIN sale s ON s.id = sale_id WHERE
    carrier IN ('barge', 'van') AND sent < promised AND promised < arrived AND arrived BETWEEN '2021-01-01' AND '2021-12-31' GROUP BY 1
    ORDER BY 1

-- sales-per-shop text
SELECT sales, count(*) FROM (SELECT count(s.id) AS sales FROM shop h LEFT JOIN sale s ON shop_id = h.id AND s.remark NOT LIKE '%ab%cd%'
    GROUP BY h.id) counted GROUP BY 1 ORDER BY 1

-- share-of-kind text
SELECT sum(amount) FILTER (WHERE kind LIKE 'folding%') / sum(amount) FROM line JOIN article a ON a.id = article_id WHERE sent >=
    '2022-03-01' AND sent < '2022-04-01'

-- best-vendor text
WITH earned AS (SELECT vendor_id, sum(amount * (1 - rebate)) AS net FROM line WHERE sent BETWEEN '2023-07-01' AND '2023-09-30' GROUP BY 1)
    SELECT name, net FROM vendor JOIN earned ON vendor_id = id WHERE net = (SELECT max(net) FROM earned)

-- choice-of-vendors text
SELECT make, kind, weight, count(DISTINCT vendor_id) FROM article a JOIN offer ON article_id = a.id WHERE make <> 'make 3' AND kind NOT LIKE
    'tall%' AND weight IN (2, 5, 11, 17, 23, 31, 41, 47) AND vendor_id NOT IN (SELECT id FROM vendor WHERE remark LIKE '%bad%') GROUP BY 1,
    2, 3 ORDER BY 4 DESC, 1, 2, 3

-- unusually-small text
SELECT count(*), sum(amount) FROM article a JOIN line ON article_id = a.id WHERE make = 'make 8' AND packing = 'crate 3' AND units < (SELECT
    avg(units) / 4 FROM line WHERE article_id = a.id)

-- bulk-sales text
SELECT h.name, s.id, s.total, sum(units) FROM shop h JOIN sale s ON shop_id = h.id JOIN line ON sale_id = s.id WHERE s.id IN (SELECT sale_id
    FROM line GROUP BY 1 HAVING sum(units) > 280) GROUP BY 1, 2, 3 ORDER BY 3 DESC, 2 LIMIT 50

-- three-campaigns text
SELECT sum(amount) FROM line, article a WHERE (a.id = article_id AND carrier = 'plane' AND make = 'make 1' AND weight < 8 AND units < 12) OR
    (a.id = article_id AND carrier = 'plane' AND make = 'make 2' AND packing IN ('crate 1', 'crate 2') AND units BETWEEN 10 AND 25) OR (a.id
    = article_id AND carrier = 'plane' AND make = 'make 5' AND weight > 45 AND units > 30)

-- overstocked text
SELECT v.name FROM vendor v JOIN country c ON c.id = country_id WHERE c.name = 'country 2' AND v.id IN (SELECT vendor_id FROM offer o WHERE
    article_id IN (SELECT id FROM article WHERE name LIKE 'c1%') AND stock > (SELECT 20 * sum(units) FROM line l WHERE l.article_id =
    o.article_id AND l.vendor_id = o.vendor_id AND sent > '2023-06-01')) ORDER BY 1

-- only-one-late text
SELECT v.name, count(*) FROM line l JOIN sale s ON s.id = l.sale_id JOIN vendor v ON v.id = l.vendor_id JOIN country c ON c.id =
    v.country_id WHERE c.name = 'country 20' AND s.is_paid AND l.arrived > l.promised AND EXISTS (SELECT FROM line o WHERE o.sale_id =
    l.sale_id AND o.vendor_id <> l.vendor_id) AND NOT EXISTS (SELECT FROM line o WHERE o.sale_id = l.sale_id AND o.vendor_id <> l.vendor_id
    AND o.arrived > o.promised) GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 50

-- dormant-shops text
SELECT substring(phone, 1, 2), count(*), sum(credit) FROM shop h WHERE substring(phone, 1, 2) IN ('11', '14', '19', '22', '27', '33') AND
    credit > (SELECT avg(credit) FROM shop WHERE credit > 0) AND NOT EXISTS (SELECT FROM sale WHERE shop_id = h.id) GROUP BY 1 ORDER BY 1

-- running-total text
SELECT placed, sum(sum(total)) OVER (ORDER BY placed) FROM sale GROUP BY placed ORDER BY placed

-- days-between-sales text
SELECT gap / 100, count(*) FROM (SELECT placed - lag(placed) OVER (PARTITION BY shop_id ORDER BY placed) AS gap FROM sale) gaps GROUP BY 1
    ORDER BY 1
