"""A plugin of pytest that writes the outcome of each test to the file in OUTCOMES."""

import json
import os
import re

outcomes = {}


def pytest_configure():
    # The suite's setup installs citext and hstore, which none of its tests uses.
    from sqlalchemy.dialects.postgresql import provision

    provision._extensions.clear()


def pytest_runtest_logreport(report):
    if report.when == "call" or not report.passed:
        # A test's name includes the server's version.
        outcomes[re.sub(r"psycopg2[_\d]+", "", report.nodeid)] = "" if report.passed else report.longreprtext or "skipped"


def pytest_sessionfinish():
    with open(os.environ["OUTCOMES"], "w") as file:
        json.dump(outcomes, file)
