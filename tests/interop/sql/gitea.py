"""Gitea on three members: its migration, repositories, pages, and issues from 8 clients at once while a leader is killed."""

import json
import os
import pwd
import secrets
import subprocess
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from pathlib import Path
from typing import Any

from servers import DEADLINE, Failed, Member, application, expect, free_ports, output, wait_for

CLIENTS = 8
CONFIGURATION = """WORK_PATH = {home}
[database]
DB_TYPE = postgres
HOST = 127.0.0.1:{database}
NAME = gitea
USER = postgres
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
DISABLE_SSH = true
OFFLINE_MODE = true
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
[indexer]
ISSUE_INDEXER_TYPE = db
[log]
LEVEL = Warn
"""


def check(members: list[Member], work: Path, issues: int) -> str:
    # Gitea refuses to run as root. The downloads may be out of reach for `nobody`.
    user = pwd.getpwnam("nobody") if os.geteuid() == 0 else pwd.getpwuid(os.geteuid())
    home, (port,) = work / "gitea", free_ports(1)
    home.mkdir()
    output("cp", application("gitea/bin/gitea"), home)
    members[0].psql("CREATE DATABASE gitea")
    victim = next(member for member in members if member.is_oracle())
    own = next(member for member in members if member is not victim)
    (home / "app.ini").write_text(CONFIGURATION.format(home=home, database=own.port, port=port))
    output("chown", "-R", str(user.pw_uid), home)
    gitea = home / "gitea", "--config", home / "app.ini"
    options: dict[str, Any] = {"env": {"HOME": str(home), "USER": user.pw_name, "PATH": "/usr/bin:/bin"}, "cwd": home, "user": user.pw_uid}
    began = time.monotonic()
    output(*gitea, "migrate", **options)
    migration = time.monotonic() - began
    account = "--username=ann", f"--password={secrets.token_hex()}", "--email=ann@example.com", "--admin", "--access-token"
    token = output(*gitea, "admin", "user", "create", *account, **options).split("successfully created... ")[1].split()[0]

    def request(path: str, body: object = None) -> bytes:
        headers = {"Authorization": f"token {token}", "Content-Type": "application/json"}
        call = urllib.request.Request(f"http://127.0.0.1:{port}{path}", None if body is None else json.dumps(body).encode(), headers)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(call, timeout=DEADLINE) as response:
            return bytes(response.read())

    def create_issue(number: int) -> int:
        if number == issues // 3:
            victim.stop()
        return int(json.loads(request("/api/v1/repos/ann/repo0/issues", {"title": f"issue {number}", "body": "text"}))["number"])

    with (home / "log").open("wb") as log:
        server = subprocess.Popen([*gitea, "web"], stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options)
    try:
        wait_for("Gitea answers", lambda: request("/api/v1/version"))
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(lambda at: request("/api/v1/user/repos", {"name": f"repo{at}", "auto_init": True}), range(CLIENTS)))
            expect("the member to kill leads", victim.is_oracle(), True)
            expect("the numbers of the issues", sorted(pool.map(create_issue, range(issues))), list(range(1, issues + 1)))
        request("/api/v1/repos/ann/repo0/issues/1/comments", {"body": "a comment"})
        for page in "/explore/repos", "/ann", "/ann?tab=activity", "/ann/repo0", "/ann/repo0/issues?q=issue", "/ann/repo0/issues/1":
            request(page)
        expect("Gitea's count of issues", json.loads(request("/api/v1/repos/ann/repo0"))["open_issues_count"], issues)
        expect("errors in Gitea's log", [line for line in (home / "log").read_text().splitlines() if "[E]" in line], [])
    except (OSError, HTTPException) as error:
        raise Failed(f"{error}; Gitea's log ends with:\n{(home / 'log').read_text()[-3000:]}") from error
    finally:
        server.kill()
        server.wait()
    expect("what a second migration reports", [line for line in output(*gitea, "migrate", **options).splitlines() if "[E]" in line], [])
    victim.start()
    victim.wait_until_ready()
    return f"migration in {migration:.1f} s; {CLIENTS} repositories; {issues} issues without a gap, across the death of a leader"
