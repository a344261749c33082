"""Writes and reads a data frame through ADBC, and prints the driver's view of the catalog."""

import datetime

import pandas
from adbc_driver_postgresql import dbapi

moment = datetime.datetime(2024, 1, 2, 3, 4, 5)
frame = pandas.DataFrame(
    {"n": [1, 2], "x": [1.5, None], "s": ["é", None], "b": [True, False], "at": moment, "day": moment.date(), "raw": b"a", "list": [[1], [2, 3]]}
)
with dbapi.connect("postgresql://") as connection:
    for mode in ("fail", "replace", "append"):
        print(frame.to_sql("t", connection, if_exists=mode, index=False))
    print(pandas.read_sql_table("t", connection).to_csv())
    with connection.cursor() as cursor:
        cursor.execute("CREATE TYPE e AS ENUM ('a')")
        cursor.execute("CREATE TABLE u (id int PRIMARY KEY, parent int REFERENCES u, e e, j jsonb)")
        cursor.executemany("INSERT INTO u VALUES ($1, $2, 'a', '[]')", [(1, 1), (2, 1)])
        cursor.execute("SELECT *, 1.50 AS d, interval '1 day' AS i FROM u WHERE id > $1", (1,))
        print(cursor.fetch_arrow_table().to_pylist())
    print(connection.adbc_get_table_schema("t"))
    print(connection.adbc_get_objects(catalog_filter="adbc", db_schema_filter="public", table_name_filter="u").read_all().to_pylist())
    connection.commit()
