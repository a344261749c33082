"""A Django project: its migrations, its admin pages, and four workers of django-tasks-db."""

from concurrent.futures import ThreadPoolExecutor

from servers import APPLICATIONS, Server, application, expect, output

WORKERS = 4


def check(server: Server, tasks: int) -> str:
    server.psql("CREATE DATABASE site")
    env = server.client_environment | {"PGDATABASE": "site", "PYTHONPATH": str(APPLICATIONS), "DJANGO_SETTINGS_MODULE": "django_site"}

    def manage(*arguments: str) -> str:
        return output(application("venv/bin/python"), "-B", "-m", "django", *arguments, env=env, timeout=1200)

    manage("migrate")
    server.psql("CREATE TABLE runs (task int, worker int)", "site")
    manage("shell", "--command", f"from django_urls import *; [record.enqueue(number) for number in range({tasks})]")
    with ThreadPoolExecutor(WORKERS) as pool:
        list(pool.map(lambda _: manage("db_worker", "--batch", "--no-reload", "--no-startup-delay"), range(WORKERS)))
    found = server.psql("SELECT count(*), count(DISTINCT task), count(DISTINCT worker) FROM runs", "site")
    expect("runs, tasks and workers", found, f"{tasks}|{tasks}|{WORKERS}")
    manage("shell", "--command", "from django_urls import *; visit()")
    return f"{WORKERS} workers ran each of {tasks} tasks once; the admin pages work"
