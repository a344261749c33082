"""Prints how many tests of a suite passed, failed and were skipped.

Takes the output of `go test -json`, or pytest's JUnit file (`.xml`), and the lists of tests that do not apply and were not started.
"""

import json
import sys
from collections import Counter, defaultdict
from pathlib import Path
from xml.etree import ElementTree


def of_go(path: Path) -> dict[str, str]:
    """The result of each test function, and of a package that failed outside of them. Prints the output of failures."""
    output: defaultdict[str, list[str]] = defaultdict(list)
    results: dict[str, str] = {}
    with path.open(encoding="utf-8") as lines:
        for line in lines:
            event = json.loads(line)
            test, action = event.get("Test", event.get("Package", "")), event["Action"]
            if action in ("output", "build-output"):
                output[test].append(event["Output"])
            elif action in ("pass", "skip"):
                results[test] = action
            elif action in ("run", "fail", "build-fail"):
                # A test that began and has no end was cut off by a timeout or a panic.
                results[test] = "fail"
    failed = {test: result for test, result in results.items() if result == "fail"}
    for test in sorted(failed):
        sys.stdout.writelines([f"--- {test}\n", *output[test][-40:]])
    functions = {test: result for test, result in results.items() if test.startswith("Test") and "/" not in test}
    return functions if "fail" in functions.values() else functions | failed


def of_python(path: Path) -> dict[str, str]:
    """The result of each test; pytest has printed the output of failures."""
    results = {}
    for case in ElementTree.parse(path).iter("testcase"):
        marks = {mark.tag for mark in case}
        result = "fail" if marks & {"failure", "error"} else "skip" if "skipped" in marks else "pass"
        results[f"{case.get('classname')}.{case.get('name')}"] = result
    return results


def count_tests(skip_list: Path) -> int:
    return sum(not line.startswith("#") for line in skip_list.read_text(encoding="utf-8").splitlines())


def main(path: Path, skip_lists: list[Path]) -> int:
    suite, results = ("py-consul", of_python(path)) if path.suffix == ".xml" else ("Go's client", of_go(path))
    listed = ", ".join(f"{count_tests(skip_list)} by {skip_list.name}" for skip_list in skip_lists)
    count = Counter(results.values())
    print(f"{suite}: {count['pass']} passed, {count['fail']} failed, {count['skip']} skipped by the suite, {listed}")
    for test, result in sorted(results.items()):
        if result != "pass":
            print(f"  {result}: {test}")
    return 1 if count["fail"] or not count["pass"] else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), [Path(name) for name in sys.argv[2:]]))
