"""Usage: services.py NAME PORT. Runs a program that has a server of its own on that loopback port, and prints what it does for a client.

PATH leads to the program, and libpq's variables name an empty database.
"""

import json
import os
import re
import subprocess
import sys
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from servers import DEADLINE, Failed, expect, output, wait_for

NAME, PORT = sys.argv[1:]
DATABASE = "postgres@127.0.0.1:{PGPORT}/{PGDATABASE}".format_map(os.environ)

FLOW = """
from prefect import flow, task
double = task(lambda n: 2 * n, name="double", tags=["small"])
print(flow(lambda: sum(double.map(range(4)).result()), name="total")())
"""
DAG = """
from airflow.sdk import DAG, task
@task
def double(n): return 2 * n
@task
def total(numbers): return sum(numbers)
with DAG("sums"): total(double.expand(n=[1, 2, 3]))
"""


def request(path: str, body: object = None, method: str | None = None, token: str = "") -> str:
    """Sends a string as a form, and any other body as JSON."""
    data = None if body is None else (body if isinstance(body, str) else json.dumps(body)).encode()
    headers = {} if isinstance(body, str) else {"Content-Type": "application/json"}
    if token:
        headers["Authorization"] = f"Bearer {token}"
    with urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{PORT}{path}", data, headers, method=method)) as response:
        return str(response.read().decode())


@contextmanager
def serving(command: str, probe: Callable[[], object], known: str | None = None) -> Iterator[None]:
    """Fails if the program logs an error of its database driver, as its background jobs do."""
    log = Path("server.log")
    with log.open("w") as file, subprocess.Popen(command.split(), stdout=file, stderr=file) as process:
        try:
            wait_for(f"{NAME} starts", lambda: process.poll() is not None or probe())
            yield
            logged = re.findall(r".*(?:psycopg2\.errors|asyncpg\.exceptions|PSQLException|pq: ).*", log.read_text())
            if errors := [line for line in logged if not (known and known in line)]:
                raise Failed("\n".join(sorted(set(errors))))
        except Exception:
            print(log.read_text()[-3000:])
            raise
        finally:
            # Keycloak's script passes this signal on; SIGKILL would leave its server running.
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.wait(DEADLINE)
            process.kill()


def synapse() -> None:
    config = {
        "server_name": "localhost",
        "report_stats": False,
        "trusted_key_servers": [],
        "federation_domain_whitelist": [],
        "signing_key": "ed25519 a " + "A" * 43,
        "enable_registration": True,
        "enable_registration_without_verification": True,
        "bcrypt_rounds": 4,
        "background_updates": {"sleep_enabled": False},
        "listeners": [{"port": int(PORT), "type": "http", "bind_addresses": ["127.0.0.1"], "resources": [{"names": ["client"]}]}],
        "database": {"name": "psycopg2", "args": {"dbname": os.environ["PGDATABASE"]}},
    }
    Path("homeserver.yaml").write_text(json.dumps(config))

    def call(path: str, token: str, body: object = None) -> Any:
        return json.loads(request(f"/_matrix/client/v3/{path}?access_token={token}".removesuffix("?access_token="), body))

    with serving("synapse_homeserver -c homeserver.yaml", lambda: request("/health")):
        request("/health")
        wait_for("the background migrations", lambda: not output("psql", "-XAtc", "TABLE background_updates"))
        ada, bob = (call("register", "", {"username": name, "password": "p", "auth": {"type": "m.login.dummy"}})["access_token"] for name in ("ada", "bob"))
        room = call("createRoom", ada, {"name": "Harbour", "preset": "public_chat"})["room_id"]
        call(f"join/{room}", bob, {})
        for text in "The boats are sailing", "Lunch at noon":
            event = call(f"rooms/{room}/send/m.room.message", ada, {"msgtype": "m.text", "body": text})["event_id"]
        call(f"rooms/{room}/receipt/m.read/{event}", bob, {})
        print([it["content"].get("body", it["type"]) for it in call("sync", bob)["rooms"]["join"][room]["timeline"]["events"]])
        found = call("search", bob, {"search_categories": {"room_events": {"search_term": "boat sails"}}})["search_categories"]["room_events"]
        print([(it["rank"], it["result"]["content"]["body"]) for it in found["results"]], sorted(found["highlights"]))
        wait_for("the user directory", lambda: call("user_directory/search", bob, {"search_term": "ad"})["results"])


def prefect() -> None:
    os.environ.update(
        PREFECT_API_DATABASE_CONNECTION_URL=f"postgresql+asyncpg://{DATABASE}",
        PREFECT_API_URL=f"http://127.0.0.1:{PORT}/api",
        PREFECT_SERVER_ANALYTICS_ENABLED="false",
        PREFECT_UI_ENABLED="false",
        PREFECT_LOGGING_LEVEL="ERROR",
        DO_NOT_TRACK="1",
    )
    Path("flow.py").write_text(FLOW)
    with serving(f"uvicorn --factory prefect.server.api.server:create_app --host 127.0.0.1 --port {PORT}", lambda: request("/api/ready")):
        print(output("python", "flow.py"))
        done = {"task_runs": {"tags": {"all_": ["small"]}, "state": {"type": {"any_": ["COMPLETED"]}}}}
        wait_for("four recorded tasks", lambda: request("/api/task_runs/count", done) == "4")
        print([run["state_name"] for run in json.loads(request("/api/flow_runs/filter", {"flows": {"name": {"like_": "tot"}}}))])
        wait_for("the events", lambda: json.loads(request("/api/events/filter", {}))["total"])


def airflow() -> None:
    os.environ.update(AIRFLOW_HOME=os.getcwd(), AIRFLOW__CORE__LOAD_EXAMPLES="false", AIRFLOW__DATABASE__SQL_ALCHEMY_CONN=f"postgresql://{DATABASE}")
    Path("dags").mkdir()
    Path("dags/sums.py").write_text(DAG)
    output("airflow", "db", "migrate")
    output("airflow", "dags", "test", "sums")
    print(output("psql", "-Xc", "SELECT task_id, state, value FROM task_instance JOIN xcom USING (task_id, map_index) ORDER BY 1, 3"))


def keycloak() -> None:
    """The second start has empty caches, so it reads the realm, the user and the session from the database."""
    os.environ.update(KC_BOOTSTRAP_ADMIN_USERNAME="admin", KC_BOOTSTRAP_ADMIN_PASSWORD="p", JAVA_OPTS_APPEND="-XX:TieredStopAtLevel=1")
    os.environ.update(KC_DB_URL="jdbc:postgresql://127.0.0.1:{PGPORT}/{PGDATABASE}".format_map(os.environ), KC_DB_USERNAME="postgres")
    start = f"kc.sh start --optimized --cache=local --hostname-strict=false --http-enabled=true --http-host=127.0.0.1 --http-port={PORT}"

    def log_in(realm: str, grant_type: str = "password", **fields: str) -> Any:
        form = urllib.parse.urlencode({"client_id": "admin-cli", "grant_type": grant_type} | fields)
        return json.loads(request(f"/realms/{realm}/protocol/openid-connect/token", form))

    def admin(path: str, body: object = None, method: str | None = None) -> Any:
        token = log_in("master", username="admin", password="p")["access_token"]
        return json.loads(request(f"/admin/realms{path}", body, method, token) or "null")

    with serving(start, lambda: log_in("master", username="admin", password="p")):
        admin("", {"realm": "harbour", "enabled": True, "eventsEnabled": True, "groups": [{"name": "crew"}]})
        ada = {"username": "ada", "firstName": "Ada", "lastName": "King", "email": "ada@example.org", "enabled": True, "groups": ["crew"]}
        admin("/harbour/users", ada | {"credentials": [{"type": "password", "value": "secret"}]})
        session = log_in("harbour", username="ada", password="secret")
    with serving(start, lambda: request("/realms/harbour")):
        expect("the session", log_in("harbour", "refresh_token", refresh_token=session["refresh_token"])["session_state"], session["session_state"])
        (user,) = admin("/harbour/users?search=kin")
        expect("the groups", [group["name"] for group in admin(f"/harbour/users/{user['id']}/groups")], ["crew"])
        expect("the events", [event["userId"] for event in admin("/harbour/events?type=LOGIN")], [user["id"]])
        admin("/harbour", method="DELETE")
        expect("the realms", [realm["realm"] for realm in admin("")], ["master"])


def pgbouncer() -> None:
    databases = "[databases]\n* = host=127.0.0.1 port={PGPORT} user=postgres\n".format_map(os.environ)
    settings = f"listen_addr=127.0.0.1 listen_port={PORT} unix_socket_dir= auth_type=any pool_mode=transaction default_pool_size=2"
    Path("pool.ini").write_text("\n".join([databases, "[pgbouncer]", *settings.split(), "user=nobody" * (os.geteuid() == 0)]))
    os.environ["PGPORT"] = PORT
    with serving("pgbouncer pool.ini", lambda: output("psql", "-Xc", "CREATE TABLE visits (client int)")):
        Path("visit.sql").write_text("BEGIN;\nINSERT INTO visits VALUES (:client_id);\nCOMMIT;\n")
        output("pgbench", "--no-vacuum", "--file=visit.sql", "--client=6", "--transactions=10", "--protocol=extended")
        print(output("psql", "-Xc", "SELECT count(*), sum(client) FROM visits"))


def exporter() -> None:
    """Flotilla has no position in a WAL, so the two queries about replication fail, and `pg_exporter_last_scrape_error` is 1."""
    os.environ["DATA_SOURCE_NAME"] = f"postgresql://{DATABASE}?sslmode=disable"
    with serving(f"prometheus-postgres-exporter --web.listen-address=127.0.0.1:{PORT}", lambda: request("/"), known="pg_current_wal_lsn()"):
        metrics = request("/metrics")
        print(re.findall(r"(?m)^pg_up .*", metrics))
        print(sorted(set(re.findall(r"(?m)^pg_(?:database|locks|stat_activity)_\w+", metrics))))


if __name__ == "__main__":
    {"synapse": synapse, "prefect": prefect, "airflow": airflow, "keycloak": keycloak, "pooler": pgbouncer, "exporter": exporter}[NAME]()
