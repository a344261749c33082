-- One of each kind of object, for the checks of the catalog.
CREATE EXTENSION pgcrypto;
CREATE SCHEMA billing;
CREATE TYPE state AS ENUM ('new', 'paid');
ALTER TYPE state ADD VALUE 'sent' BEFORE 'paid';
CREATE SEQUENCE billing.numbers AS integer START 100 INCREMENT 5;
CREATE SEQUENCE billing.unused CACHE 3 CYCLE;
CREATE TABLE customers (
    id serial PRIMARY KEY,
    obsolete int,
    email varchar(80) NOT NULL UNIQUE CHECK (email LIKE '%@%'),
    "Full name" text COLLATE "C" DEFAULT 'it''s me',
    token uuid DEFAULT gen_random_uuid(),
    secret bytea DEFAULT gen_random_bytes(4),
    tags text[] NOT NULL DEFAULT '{}',
    profile jsonb,
    address inet,
    joined timestamptz(3) DEFAULT now()
);
ALTER TABLE customers DROP COLUMN obsolete;
CREATE TABLE billing.orders (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    number int DEFAULT nextval('billing.numbers'),
    customer int NOT NULL REFERENCES customers ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED,
    state state NOT NULL DEFAULT 'new',
    net numeric(10, 2) NOT NULL CHECK (net >= 0),
    gross numeric GENERATED ALWAYS AS (net * 1.2) STORED,
    due date,
    UNIQUE (customer, number)
) WITH (fillfactor = 80);
CREATE TABLE lines ("order" bigint REFERENCES billing.orders, position int2, note char(4), PRIMARY KEY ("order", position));
ALTER TABLE lines ADD CONSTRAINT short CHECK (position < 100) NOT VALID;
CREATE UNIQUE INDEX ON customers (lower(email));
CREATE INDEX unpaid ON billing.orders (due DESC) INCLUDE (net) WHERE state <> 'paid';
CREATE VIEW totals AS SELECT c.id, c.email, sum(o.net) AS total FROM customers c LEFT JOIN billing.orders o ON o.customer = c.id GROUP BY c.id;
CREATE VIEW billing.large AS SELECT * FROM totals WHERE total > 10;
COMMENT ON TABLE customers IS 'People who buy';
COMMENT ON COLUMN customers.email IS 'Unique';
COMMENT ON TYPE state IS 'Of an order';
COMMENT ON SCHEMA billing IS 'Money';
INSERT INTO customers (email, token, secret, tags, profile, address, joined) VALUES
    ('a@b', NULL, '\x00ff', '{"x y",NULL}', '{"a": [1, null]}', '::1', '2020-01-02 03:04:05.678+00'),
    (E'tab\t@\\', NULL, NULL, '{}', NULL, '10.0.0.1/8', NULL);
INSERT INTO billing.orders (customer, state, net) VALUES (1, 'sent', 12.5), (2, 'new', 1);
INSERT INTO lines VALUES (1, 1, 'é'), (1, 2, NULL);
CREATE MATERIALIZED VIEW states AS SELECT state, count(*) AS orders FROM billing.orders GROUP BY state;
