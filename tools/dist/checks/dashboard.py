"""Requires a number from every query of a Grafana dashboard. Prometheus at port 9090 must scrape a member at port 2379."""

import json
import math
import re
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

dashboard = json.loads(Path(sys.argv[1]).read_text())
VARIABLES = {"$job": "flotilla", "$instance": ".*", "$__rate_interval": "1m"}


def query(expression):
    for name, value in VARIABLES.items():
        expression = expression.replace(name, value)
    url = "http://127.0.0.1:9090/api/v1/query?" + urllib.parse.urlencode({"query": expression})
    try:
        return json.load(urllib.request.urlopen(url))["data"]["result"]
    except urllib.error.HTTPError as error:
        sys.exit(f"FAILED: {expression}: {error.read().decode()}")


def send_requests():
    """One that succeeds, and one that fails because its key is empty."""
    urllib.request.urlopen("http://127.0.0.1:2379/v3/kv/put", b'{"key": "YQ=="}').close()
    try:
        urllib.request.urlopen("http://127.0.0.1:2379/v3/kv/put", b"{}").close()
    except urllib.error.HTTPError:
        pass


def has_data(expression, labels):
    # The filter hides idle series, such as the alerts of a healthy member.
    results = query(expression) or query(expression.removesuffix(" > 0"))
    return any(math.isfinite(float(result["value"][1])) and all(label in result["metric"] for label in labels) for result in results)


pending = [
    (target["expr"], re.findall(r"{{(\w+)}}", target.get("legendFormat", ""))) for panel in dashboard["panels"] for target in panel["targets"]
]
for variable in dashboard["templating"]["list"]:
    if variable["type"] == "query":
        expression, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
        pending.append((expression, [label]))
count = len(pending)
deadline = time.monotonic() + 60
while pending and time.monotonic() < deadline:
    send_requests()
    time.sleep(1)
    pending = [item for item in pending if not has_data(*item)]
if pending:
    sys.exit("FAILED: no data, or no such label:\n" + "\n".join(map(str, pending)))
print(f"{count} queries return data")
