"""Settings for Django's own tests, and a runner that writes the outcome of each test to the file in OUTCOMES."""

import json
import os
import unittest

DATABASES = {alias: {"ENGINE": "django.db.backends.postgresql", "NAME": alias + "_django"} for alias in ("default", "other")}
SECRET_KEY = "tests"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_TZ = False
TEST_RUNNER = "django_suite.Runner"


class Outcomes(unittest.TextTestResult):
    passed = ()

    def addSuccess(self, test):
        self.passed += (test.id(),)

    def stopTestRun(self):
        outcomes = dict.fromkeys(self.passed, "")
        outcomes |= {test.id(): text for test, text in self.errors + self.failures + self.skipped}
        with open(os.environ["OUTCOMES"], "w") as file:
            json.dump(outcomes, file)


def Runner(**options):
    # Django's test package cannot be imported before the settings exist.
    from django.test.runner import DiscoverRunner

    runner = DiscoverRunner(**options)
    runner.get_resultclass = lambda: Outcomes
    return runner
