"""The test suites of SQLAlchemy and Django, on both servers. The score is the share of the tests that pass on PostgreSQL; a skip fails."""

import json
import os
import re
import subprocess
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from servers import APPLICATIONS, Failed, Server, application

# Django's modules that test the ORM, the backend or migrations. Each line is one run, with one set of databases. The tables of
# inspectdb and model_fields need an ICU collation, so all their tests fail on Flotilla.
DJANGO = """
aggregation aggregation_regress annotations basic bulk_create composite_pk custom_columns custom_lookups custom_managers custom_pk dates datetimes db_functions db_utils defer defer_regress delete delete_regress distinct_on_fields expressions expressions_case expressions_window extra_regress field_defaults
filtered_relation force_insert_update foreign_object from_db_value generic_relations generic_relations_regress get_earliest_or_latest get_or_create known_related_objects lookup m2m_regress m2m_through many_to_many many_to_one many_to_one_null model_inheritance model_inheritance_regress model_regress null_fk null_queries one_to_one or_lookups ordering
prefetch_related proxy_models queries raw_query reserved_names select_related select_related_onetoone select_related_regress string_lookup timezones update update_only_fields
constraints indexes introspection
inspectdb
model_fields
backends select_for_update transaction_hooks transactions
schema
migrations
""".strip().splitlines()
SECONDS_MAX = 3600

# For each test the empty string, or why it did not pass.
Outcomes = dict[str, str]


def run(server: Server, directory: Path, *arguments: str) -> Outcomes:
    file = server.directory / "outcomes.json"
    file.unlink(missing_ok=True)
    env = server.client_environment | {"OUTCOMES": str(file), "PYTHONPATH": str(APPLICATIONS), "PYTHONDONTWRITEBYTECODE": "1"}
    command = [str(application("venv/bin/python")), *arguments]
    done = subprocess.run(command, cwd=directory, env=env, timeout=SECONDS_MAX, capture_output=True, text=True, check=False)
    if not file.exists():
        print(f"{' '.join(arguments)} did not start on {server.name}:\n{(done.stdout + done.stderr)[-1500:]}", flush=True)
        return {}
    return dict(json.loads(file.read_text()))


def sqlalchemy(server: Server) -> Outcomes:
    server.psql("CREATE DATABASE test")
    server.psql("CREATE SCHEMA test_schema; CREATE SCHEMA test_schema_2", "test")
    url = f"--dburi=postgresql+psycopg2://postgres@127.0.0.1:{server.port}/test"
    options = "-p", "sqlalchemy_suite", "-p", "no:cacheprovider", "--tb=line", "-q"
    return run(server, application("sqlalchemy"), "-m", "pytest", *options, url, "test/dialect/test_suite.py")


def django(server: Server) -> Outcomes:
    outcomes: Outcomes = {}
    for modules in DJANGO:
        outcomes |= run(server, application("django/tests"), "runtests.py", "--settings=django_suite", "--parallel=1", "--noinput", *modules.split())
    return outcomes


def check(reference: Server, subject: Server, suite: Callable[[Server], Outcomes], least: float) -> str:
    wanted = [test for test, failure in suite(reference).items() if not failure]
    found = suite(subject)
    failures = {test: found.get(test, "did not pass") for test in wanted if found.get(test) != ""}
    if report := os.environ.get("FLOTILLA_SQL_FAILURES"):
        Path(report, f"{suite.__name__}.json").write_text(json.dumps(failures, indent=1))
    # A test with subtests fails under their names.
    missing = Counter(feature for text in found.values() for feature in set(re.findall(r"NotSupported\w*[:)] ([^(\n].*) is not supported", text)))
    passed = len(wanted) - len(failures)
    summary = f"{passed} of the {len(wanted)} tests that pass on PostgreSQL, {passed / max(len(wanted), 1):.1%}; most missed: {missing.most_common(10)}"
    if len(wanted) < 1000 or passed < least * len(wanted):
        raise Failed(summary)
    return summary
