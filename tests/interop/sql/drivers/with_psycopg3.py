"""psycopg 3: parameters and results in both formats, prepared statements, pipelines, savepoints, cursors, COPY and LISTEN."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import psycopg
from psycopg.types.json import Json, Jsonb

VALUES: dict[str, list[object]] = {
    "bool": [True, False],
    "int2": [-(2**15), 7],
    "int4": [2**31 - 1, 7],
    "int8": [-(2**63), 7],
    "float4": [1.5, float("inf")],
    "float8": [0.1, -0.0, float("nan"), 1e300],
    "numeric": [Decimal("0.00"), Decimal("-12345678901234567890.000012300"), Decimal("1e-30"), Decimal("NaN"), 10**30],
    "text": ["", "it's \\ é 😀"],
    "varchar(5)": ["abc"],
    "char(5)": ["abc"],
    "bytea": [b"", bytes(range(256))],
    "uuid": [UUID(int=2**127 + 1)],
    "date": [date(1, 1, 1), date(2024, 2, 29)],
    "time": [time(23, 59, 59, 999999)],
    "timestamp": [datetime(1969, 12, 31, 23, 59, 59, 1)],
    "timestamptz": [datetime(2024, 3, 31, 1, 30, tzinfo=UTC)],
    "interval": [timedelta(days=-3, seconds=5, microseconds=7)],
    "json": [Json({"b": 1, "a": [None]})],
    "jsonb": [Jsonb({"b": 1.50, "a": ["é"]})],
    "int8[]": [[1, None, 2**40], [], [[1, 2], [None, 2**40]]],
    "text[]": [["a", "", "NULL", None, 'q"\\,']],
}


@contextmanager
def reported(what: str) -> Iterator[None]:
    try:
        yield
    except psycopg.Error as error:
        fields = error.diag
        print(what, error.sqlstate, fields.severity, fields.message_primary, fields.message_detail, fields.statement_position)
        print("   ", fields.schema_name, fields.table_name, fields.column_name, fields.constraint_name)
    else:
        print(what, "succeeds")


def show(statement: str, *parameters: object) -> None:
    print(statement, connection.execute(statement.encode(), parameters).fetchall())


# Whether the driver logs a warning about a failed pipeline depends on timing.
logging.getLogger("psycopg").setLevel(logging.ERROR)
connection = psycopg.connect(autocommit=True, require_auth="scram-sha-256", options="-c TimeZone=Europe/Berlin", application_name="shop")
connection.add_notice_handler(lambda notice: print("notice", notice.severity, notice.sqlstate, notice.message_primary))
for name in "application_name", "client_encoding", "DateStyle", "integer_datetimes", "IntervalStyle", "is_superuser", "TimeZone":
    print(name, connection.info.parameter_status(name))

for type_, values in VALUES.items():
    connection.execute(f"DROP TABLE IF EXISTS one; CREATE TABLE one (id serial PRIMARY KEY, value {type_})".encode())
    for placeholder in "%t", "%b":
        connection.cursor().executemany(f"INSERT INTO one (value) VALUES ({placeholder})".encode(), [[value] for value in [*values, None]])
    for binary in False, True:
        cursor = connection.execute("SELECT value FROM one ORDER BY id", binary=binary)
        print(type_, [tuple(column) for column in cursor.description or []], cursor.fetchall())
    with connection.cursor().copy("COPY (SELECT value FROM one ORDER BY id) TO STDOUT (FORMAT binary)") as copy:
        data = b"".join(copy)
    with connection.cursor().copy("COPY one (value) FROM STDIN (FORMAT binary)") as copy:
        copy.write(data)
    print(data.hex(), connection.execute("SELECT value::text FROM one ORDER BY id").fetchall())

connection.execute("CREATE TABLE t (id bigint PRIMARY KEY, name text NOT NULL, n int CONSTRAINT positive CHECK (n > 0))")
connection.cursor().executemany("INSERT INTO t VALUES (%s, %s, %s)", [(n, f"row {n}", n) for n in range(1, 301)])
# The driver prepares a statement on its sixth use.
for n in range(1, 9):
    show("SELECT * FROM t WHERE id = %s", n)
connection.execute("ALTER TABLE t ADD COLUMN extra int DEFAULT 5")
with reported("a prepared statement whose result has changed"):
    show("SELECT * FROM t WHERE id = %s", 1)

for statement in (
    "INSERT INTO t VALUES (1, 'again')",
    "INSERT INTO t VALUES (0, NULL)",
    "UPDATE t SET n = -n WHERE id = 2",
    "SELECT 'é', nothing FROM t",
    "SELECT 2147483647 + n FROM t",
):
    with reported(statement):
        connection.execute(statement.encode())
with reported("a parameter that is no number"):
    show("SELECT name FROM t WHERE id = %s", "x")
with reported("two statements with a parameter"):
    show("SELECT %s; SELECT 2", 1)
with reported("a parameter without a type"):
    show("SELECT %s IS NULL", "x")

# Up to a Sync, a pipeline is one transaction, and an error skips the rest.
with reported("a pipeline with an error"), connection.pipeline():
    for id_ in 400, 1, 401:
        connection.execute("INSERT INTO t VALUES (%s, 'piped')", [id_])
with connection.pipeline() as pipeline:
    cursors = [connection.execute("INSERT INTO t VALUES (%s, 'piped') RETURNING id", [id_]) for id_ in range(402, 405)]
    pipeline.sync()
    cursors.append(connection.execute("SELECT id FROM t WHERE name = %s ORDER BY id", ["piped"]))
print([cursor.fetchall() for cursor in cursors])

with connection.transaction():
    connection.execute("DELETE FROM t WHERE id > 400")
    with reported("a savepoint with an error"), connection.transaction():
        connection.execute("DELETE FROM t")
        connection.execute("SELECT 1 / 0")
    with connection.cursor("named", binary=True) as named:
        named.execute("SELECT id, name FROM t WHERE id > %s ORDER BY id DESC", [10])
        print(named.fetchmany(2), len(named.fetchall()))
print(sum(id_ for (id_,) in connection.cursor().stream("SELECT id FROM t")))

with connection.cursor().copy("COPY t (id, name) FROM STDIN") as copy:
    for n in range(1000, 6000):
        copy.write_row((n, f"tab\t{n}"))
with reported("a COPY with a duplicate"), connection.cursor().copy("COPY t (id, name) FROM STDIN") as copy:
    copy.write("7000\tnew\n1\tagain\n")
try:
    with connection.cursor().copy("COPY t (id, name) FROM STDIN") as copy:
        copy.write_row((7001, "abandoned"))
        raise InterruptedError
except InterruptedError:
    show("SELECT count(*), max(id), max(name) FROM t")

with psycopg.connect(autocommit=True) as other:
    other.execute("LISTEN events")
    with connection.transaction():
        connection.execute("SELECT pg_notify('events', %s)", ["é" * 100])
        connection.execute("NOTIFY events")
    print([(one.channel, one.payload) for one in other.notifies(timeout=30, stop_after=2)])
    with connection.transaction():
        connection.execute("SELECT FROM t WHERE id = 1 FOR UPDATE")
        other.execute("SET lock_timeout = 50")
        with reported("a lock timeout"):
            other.execute("DELETE FROM t WHERE id = 1")

with reported("an empty statement"):
    connection.execute("", prepare=True)
try:
    psycopg.connect(dbname="missing")
except psycopg.OperationalError as error:
    print(str(error).partition("FATAL:")[2].strip())
print("end")
