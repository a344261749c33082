// node's pg: parameters as text without types, named statements, binary results, row limits, a pool, LISTEN and timeouts.
const { once } = require("node:events");
const { Client, Pool } = require("pg");

async function show(client, query, values) {
  try {
    for (const result of [await client.query(query, values)].flat()) {
      const fields = result.fields.map((field) => [field.name, field.dataTypeID, field.format]);
      console.log(JSON.stringify([query, result.command, result.rowCount, fields, result.rows]));
    }
  } catch (error) {
    const { code, message, detail, position, table, column, constraint } = error;
    console.log(JSON.stringify([query, code, message, detail, position, table, column, constraint]));
  }
}

async function main() {
  const client = new Client();
  await client.connect();
  await show(
    client,
    `CREATE TABLE t (id bigserial PRIMARY KEY, ok bool, n int UNIQUE, x float8, price numeric(6, 2), name text NOT NULL, bytes bytea,
       at timestamptz, day date, span interval, data jsonb, tags text[])`,
  );
  const insert = { name: "insert", text: "INSERT INTO t VALUES (DEFAULT, $1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11) RETURNING *" };
  const at = new Date(Date.UTC(2024, 1, 29, 1, 2, 3, 4));
  const row = (n, name) => [true, n, 0.1, "1.005", name, Buffer.from([0, 255]), at, at, "1 day 2 hours", { a: [n] }, ["a", 'b"', null]];
  for (const values of [row(1, "é"), row(2, ""), row(2, "again"), row(3, null), row("x", "bad"), row(2 ** 31, "big"), [1]]) {
    await show(client, { ...insert }, values);
  }
  await show(client, { text: "SELECT n, ok, name FROM t WHERE n = ANY($1) ORDER BY n", binary: true }, [[1, 2]]);
  await show(client, "INSERT INTO t (n, name) SELECT n, 'row ' || n FROM generate_series(10, 29) n; SELECT count(*), avg(n) FROM t");
  await show(client, "");

  await show(client, "BEGIN");
  await show(client, { text: "SELECT n FROM t WHERE n > $1 ORDER BY n", rows: 7, rowMode: "array" }, [5]);
  await show(client, "SELECT nothing FROM t");
  await show(client, "SELECT $1::int", [1]);
  await show(client, "COMMIT");

  await client.query("LISTEN events");
  const notified = once(client, "notification");
  const pool = new Pool({ max: 4 });
  await Promise.all(Array.from({ length: 40 }, () => pool.query("UPDATE t SET price = price + $1 WHERE n = 1", [1])));
  await show(pool, "SELECT price, pg_notify('events', name) FROM t WHERE n = 1");
  const [{ channel, payload }] = await notified;
  console.log(channel, payload);
  await Promise.all([pool.end(), client.end()]);

  // The driver sends this setting in the startup message.
  const impatient = new Client({ statement_timeout: 100 });
  await impatient.connect();
  await show(impatient, "SELECT pg_sleep(60)");
  await impatient.end();

  const stranger = new Client({ password: "wrong" });
  await stranger.connect().catch((error) => console.log(error.code, error.severity));
  await stranger.end();
  console.log("end");
}

main();
