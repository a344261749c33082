"""psycopg 2: values in the statement's text, named cursors, COPY, LISTEN and cancel."""

import io
import select
import threading
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal

import psycopg2
import psycopg2.extras

connection = psycopg2.connect("")
cursor = connection.cursor()


def show(statement: str, *parameters: object) -> None:
    try:
        cursor.execute(statement, parameters or None)
    except psycopg2.Error as error:
        print(statement, type(error).__name__, error.pgcode, error.diag.table_name, error.diag.column_name, error.diag.constraint_name)
    else:
        rows = cursor.fetchall() if cursor.description else []
        rows = [tuple(bytes(one) if isinstance(one, memoryview) else one for one in row) for row in rows]
        columns = [(one.name, one.type_code, one.internal_size, one.precision, one.scale) for one in cursor.description or []]
        print(statement, cursor.statusmessage, columns, rows)
    print("status", connection.get_transaction_status())


print(connection.server_version // 10000, connection.encoding, connection.get_parameter_status("standard_conforming_strings"))
for value in (
    *(None, True, -1, 2**40, 10**30, 1.5, float("nan"), Decimal("-0.010"), "it's a \\ é", b"\0\xff'", [1, None], ["a", "b,c"]),
    *(date(2024, 2, 29), time(1, 2, 3, 4), datetime(2024, 1, 2, 3, 4, 5, 6), timedelta(days=-1, microseconds=5)),
    datetime(2024, 1, 2, tzinfo=timezone(timedelta(hours=2))),
):
    show("SELECT %s", value)

show("CREATE TABLE t (id serial PRIMARY KEY, name varchar(20) NOT NULL, price numeric(6, 2), data jsonb)")
cursor.executemany("INSERT INTO t (name, price) VALUES (%s, %s)", [("a", 1), ("b", Decimal("2.345"))])
rows = [(f"row {n}", psycopg2.extras.Json({"n": [n]})) for n in range(250)]
print(psycopg2.extras.execute_values(cursor, "INSERT INTO t (name, data) VALUES %s RETURNING id", rows, fetch=True)[-1])
psycopg2.extras.execute_batch(cursor, "UPDATE t SET price = %s WHERE id = %s", [(n, n) for n in range(3, 9)])
connection.commit()
show("SELECT * FROM t WHERE id IN %s OR name = ANY(%s) ORDER BY id", (2, 3), ["a", "row 7"])
show("INSERT INTO t (id, name) VALUES (1, 'again')")
show("SELECT 1")
connection.rollback()
show("UPDATE t SET name = NULL")
connection.rollback()

with connection.cursor("named") as named:
    named.itersize = 100
    named.execute("SELECT id FROM t ORDER BY id")
    print(named.fetchmany(2), sum(id_ for (id_,) in named))
cursor.copy_from(io.StringIO("300\tcopied\n301\t\\\\N\n"), "t", columns=("id", "name"))
copied = io.StringIO()
cursor.copy_expert("COPY (SELECT * FROM t WHERE id > 250 ORDER BY id) TO STDOUT WITH CSV HEADER", copied)
print(cursor.rowcount, repr(copied.getvalue()))
connection.commit()

connection.set_session(isolation_level="SERIALIZABLE", readonly=True)
show("SHOW transaction_isolation")
show("DELETE FROM t")
connection.rollback()
connection.reset()

listener = psycopg2.connect("")
listener.autocommit = True
listener.cursor().execute("LISTEN events")
show("NOTIFY events, 'rolled back'")
connection.rollback()
show("NOTIFY events, 'one'; NOTIFY events, 'one'; NOTIFY other; SELECT pg_notify('events', 'two')")
connection.commit()
while len(listener.notifies) < 2 and select.select([listener], [], [], 30)[0]:
    listener.poll()
print([(one.channel, one.payload, one.pid == connection.get_backend_pid()) for one in listener.notifies])

# A cancel that arrives before the statement has no effect, so it is repeated.
is_cancelled = threading.Event()


def cancel() -> None:
    while not is_cancelled.wait(0.2):
        connection.cancel()


threading.Thread(target=cancel).start()
show("SELECT pg_sleep(60)")
is_cancelled.set()

try:
    psycopg2.connect(password="wrong")
except psycopg2.OperationalError as error:
    print(str(error).partition("FATAL:")[2].strip())
print("end")
