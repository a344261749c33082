"""Builds a dbt project twice, with a change of its seed in between. libpq's variables name an empty database."""

import json
import os
from pathlib import Path

import psycopg2
from dbt.cli.main import dbtRunner

FILES = {
    "profiles.yml": """
shop:
  target: test
  outputs:
    test: {{type: postgres, host: 127.0.0.1, port: {PGPORT}, user: postgres, password: '', dbname: {PGDATABASE}, schema: shop, threads: 2}}
""".format_map(os.environ),
    "dbt_project.yml": """
name: shop
profile: shop
flags: {send_anonymous_usage_stats: false}
models: {+persist_docs: {relation: true, columns: true}}
""",
    "models/paid.sql": "select * from {{ ref('orders') }} where amount > 0",
    "models/totals.sql": """
{{ config(materialized='table', indexes=[{'columns': ['customer'], 'unique': true}]) }}
select customer, sum(amount) as total from {{ ref('paid') }} group by 1
""",
    "models/latest.sql": """
{{ config(materialized='incremental', unique_key='id', incremental_strategy='merge') }}
select * from {{ ref('orders') }} {% if is_incremental() %} where changed > (select max(changed) from {{ this }}) {% endif %}
""",
    "models/schema.yml": """
models:
  - {name: paid, description: Paid orders, columns: [{name: id, description: The order, data_tests: [unique, not_null]}]}
  - name: totals
    description: Sums by customer
    columns:
      - {name: customer, description: Who paid, data_tests: [{relationships: {arguments: {to: "ref('orders')", field: customer}}}]}
""",
    "snapshots/history.yml": """
snapshots:
  - {name: history, relation: "ref('orders')", config: {unique_key: id, strategy: timestamp, updated_at: changed}}
""",
}
SEEDS = "1,ada,10,2024-01-01 00:00:00\n2,bob,0,2024-01-01 00:00:00", "1,ada,15,2024-02-01 00:00:00\n2,bob,0,2024-01-01 00:00:00\n3,ada,5,2024-02-01 00:00:00"


def dbt(*words):
    result = dbtRunner().invoke(["--quiet", *words])
    assert result.success, (words, result.exception)
    return result.result


def rows(query):
    with psycopg2.connect("").cursor() as cursor:
        cursor.execute(query)
        return cursor.fetchall()


for seed in SEEDS:
    for name, text in (FILES | {"seeds/orders.csv": f"id,customer,amount,changed\n{seed}\n"}).items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)
    assert [len(dbt(command)) for command in ("seed", "run", "snapshot", "test")] == [1, 3, 1, 3]
assert rows("TABLE shop.totals") == [("ada", 20)]
assert rows("SELECT id, amount FROM shop.latest ORDER BY 1") == [(1, 15), (2, 0), (3, 5)]
assert rows("SELECT amount, dbt_valid_to IS NULL FROM shop.history ORDER BY id, changed") == [(10, False), (15, True), (0, True), (5, True)]

dbt("docs", "generate")
nodes = json.loads(Path("target/catalog.json").read_text())["nodes"]
totals = nodes["model.shop.totals"]
assert (totals["metadata"]["comment"], totals["columns"]["customer"]["comment"]) == ("Sums by customer", "Who paid")
print(json.dumps(nodes, indent=1, sort_keys=True))
# dbt names an index after the time, and the two servers' schemas are compared.
((index,),) = rows("SELECT indexname FROM pg_indexes WHERE tablename = 'totals'")
rows(f'ALTER INDEX shop."{index}" RENAME TO by_customer; COMMIT; SELECT')
