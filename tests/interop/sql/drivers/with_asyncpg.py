"""asyncpg: everything binary, with the types that Describe reports; suspended portals, binary COPY, a pool, LISTEN and cancel."""

import asyncio
import io
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import asyncpg

VALUES: dict[str, object] = {
    "bool": True,
    "int2": -2,
    "int4": 2**31 - 1,
    "int8": -(2**63),
    "oid": 2**32 - 1,
    "float4": 0.25,
    "float8": 1e-300,
    "numeric": Decimal("-10000.00010"),
    "text": "é\n",
    "varchar": "",
    "bytea": b"\0\1",
    "uuid": UUID(int=5),
    "date": date(1999, 12, 31),
    "time": time(1, 2, 3, 4),
    "timestamp": datetime(2024, 2, 29, 1, 2, 3, 4),
    "timestamptz": datetime(1970, 1, 1, tzinfo=UTC),
    "interval": timedelta(days=1, microseconds=-1),
    "json": '{"b":1,  "a":2}',
    "jsonb": '{"b":1,  "a":2}',
    "text[]": ["a", None],
    # The driver looks these up in the catalog.
    "int8[]": [1, None],
    "uuid[]": [UUID(int=5)],
    "mood": "glad",
    "mood[]": ["sad"],
}
DESCRIBED = [
    "SELECT $1",
    "SELECT $1 + 1, $2 || 'x', $3::int2, coalesce($4, 1.5)",
    "SELECT id, name AS label, price * 2, count(*) FROM t WHERE name = $1 AND price > $2 GROUP BY id LIMIT $3 OFFSET $4",
    "SELECT id FROM t WHERE name = ANY($1) OR name LIKE $2 OR added BETWEEN $3 AND $4",
    "INSERT INTO t VALUES ($1, $2, $3, $4) ON CONFLICT (id) DO UPDATE SET price = t.price + $5 RETURNING id, added",
    "INSERT INTO t (id, name) SELECT $1, $2",
    "UPDATE t SET added = added + $1::interval, name = CASE WHEN $2 THEN $3 END WHERE id IN ($4, $5)",
    "SELECT pg_advisory_lock($1)",
    "SELECT $2::int",
    "SHOW TimeZone",
    "BEGIN",
]


async def main() -> None:
    connection = await asyncpg.connect()
    print(connection.get_server_version().major)
    await connection.execute("CREATE TYPE mood AS ENUM ('sad', 'glad')")
    for type_, value in VALUES.items():
        print(type_, await connection.fetchrow(f"SELECT $1::{type_} AS value, $1::{type_}::text AS text, NULL::{type_} AS nothing", value))

    print(await connection.execute("CREATE TABLE t (id bigint PRIMARY KEY, name varchar(20), price numeric(8, 2), added timestamptz)"))
    for text in DESCRIBED:
        try:
            statement = await connection.prepare(text)
            print(text, [one.name for one in statement.get_parameters()], [(one.name, one.type.name) for one in statement.get_attributes()])
        except asyncpg.PostgresError as error:
            print(text, error.sqlstate)

    await connection.executemany("INSERT INTO t (id, name) VALUES ($1, $2)", [(n, f"row {n}") for n in range(500)])
    try:
        await connection.executemany("INSERT INTO t (id) VALUES ($1)", [(500,), (0,), (501,)])
    except asyncpg.UniqueViolationError as error:
        print(error.constraint_name, error.detail, await connection.fetchval("SELECT max(id) FROM t"))
    print(await connection.fetch("SELECT id FROM t WHERE name = ANY($1) ORDER BY id", ["row 3", "row 1", "none"]))

    async with connection.transaction(isolation="repeatable_read"):
        first = await connection.cursor("SELECT id FROM t ORDER BY id")
        second = await connection.cursor("SELECT id FROM t WHERE id < $1 ORDER BY id DESC", 100)
        print(await first.fetch(2), await second.fetch(2), await first.forward(300))
        print(await connection.execute("DELETE FROM t WHERE id >= 400"))
        print(await first.fetchrow(), len(await first.fetch(1000)), len(await second.fetch(1000)))

    records = [(n, None, Decimal(n) / 8, datetime(2024, 1, 1, tzinfo=UTC)) for n in range(1000, 3000)]
    print(await connection.copy_records_to_table("t", records=records))
    copied = io.BytesIO()
    print(await connection.copy_from_query("SELECT * FROM t WHERE id > 2997 ORDER BY id", output=copied, format="csv"), copied.getvalue())

    # The driver prepares a cached statement again when the server says that its result has changed.
    print(await connection.fetchrow("SELECT * FROM t WHERE id = $1", 1))
    await connection.execute("ALTER TABLE t ADD COLUMN extra bool")
    print(await connection.fetchrow("SELECT * FROM t WHERE id = $1", 1))

    # A timeout sends a cancel.
    try:
        await connection.execute("SELECT pg_sleep(600)", timeout=0.5)
    except TimeoutError:
        print("cancelled", await connection.fetchval("SELECT 1"))

    payloads: asyncio.Queue[object] = asyncio.Queue()
    await connection.add_listener("events", lambda _connection, _pid, _channel, payload: payloads.put_nowait(payload))
    async with asyncpg.create_pool(min_size=1, max_size=4) as pool:
        await asyncio.gather(*(pool.execute("UPDATE t SET price = coalesce(price, 0) + $1 WHERE id = 1", n) for n in range(40)))
        # The pool resets a connection that returns to it.
        await pool.execute("SELECT pg_advisory_lock(1); SET TIME ZONE 'Asia/Tokyo'; NOTIFY events, 'from the pool'")
        print(await pool.fetchval("SHOW TimeZone"), await asyncio.wait_for(payloads.get(), 30))
        print(await connection.fetchrow("SELECT price, pg_try_advisory_lock(1) FROM t WHERE id = 1"))
    await connection.close()

    try:
        await asyncpg.connect(password="wrong")
    except asyncpg.InvalidPasswordError as error:
        print(error.sqlstate)
    print("end")


asyncio.run(main())
