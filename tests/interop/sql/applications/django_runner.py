"""A runner of Django's own tests that writes the outcome of each to the file in OUTCOMES."""

import json
import os
import unittest

from django.test.runner import DiscoverRunner


class Outcomes(unittest.TextTestResult):
    passed = ()

    def addSuccess(self, test):
        self.passed += (test.id(),)

    def stopTestRun(self):
        outcomes = dict.fromkeys(self.passed, "")
        outcomes |= {test.id(): text for test, text in self.errors + self.failures + self.skipped}
        with open(os.environ["OUTCOMES"], "w") as file:
            json.dump(outcomes, file)


class Runner(DiscoverRunner):
    def get_resultclass(self):
        return Outcomes
