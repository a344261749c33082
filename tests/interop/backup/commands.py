"""The commands as a service manager and a container run them: a follower that starts first, and restores into a volume."""

import shutil
import signal
import subprocess
from pathlib import Path

from members import backup, endpoints, fetch, refusal, start, stores
from servers import FLOTILLA, Server, expect, free_ports, output, wait_for


def usage_error(directory: Path, *arguments: str) -> str:
    done = subprocess.run([FLOTILLA, *arguments], cwd=directory, env={}, capture_output=True, text=True, timeout=60)
    expect(f"the exit code of {arguments} ({done.stderr})", done.returncode, 2)
    return done.stderr


def follow_before_the_cluster_starts(work: Path, archive: Path) -> None:
    with stores(work, 1) as (member,):
        follower, address = Server("follower", work, 0), endpoints([member])
        try:
            follower.spawn(FLOTILLA, "backup", "follow", archive, address, env={})
            wait_for("the follower waits", lambda: "waiting for the cluster" in follower.log_tail())
            refusal(1, "save", archive, address)
            start([member])
            member.put("default", "saved")
            wait_for("a moment", lambda: backup("list", archive)["restorable"])
            follower.stop(signal.SIGTERM)
        finally:
            follower.stop()
        for mistyped in ("s3:/b/p", "s3:b", "s3//b/p", "S3:/b", "gs:/b"):
            expect(mistyped, "s3://BUCKET" in usage_error(work, "backup", "save", mistyped, address), True)
        member.post("/v3/auth/user/add", {"name": "root", "password": "right"})
        member.post("/v3/auth/role/add", {"name": "root"})
        member.post("/v3/auth/user/grant", {"user": "root", "role": "root"})
        member.post("/v3/auth/enable", {})
        expect("a wrong password", "authentication failed" in refusal(1, "follow", archive, address, "--user=root:wrong"), True)
        root = "--user=root:right"
        member.command("user", "add", "saver:right", root)
        member.command("user", "grant", "saver", "root", root)
        try:
            follower.spawn(FLOTILLA, "backup", "follow", work / "guarded", address, "--user=saver:right", env={})
            wait_for("a moment by a user with the role root", lambda: backup("list", work / "guarded")["restorable"])
            member.command("user", "revoke", "saver", "root", root)
            wait_for("the follower loses its access", lambda: "permission denied" in follower.log_tail())
        finally:
            follower.stop()


def restore_into_a_volume(work: Path, archive: Path, source: str) -> None:
    port, peer_port = free_ports(2)
    server, url, ports = Server("volume", work, port), f"http://127.0.0.1:{port}", f"{port},{peer_port}"
    volume, server.log = server.directory, work / f"{source}.log"
    if source == "flags":
        backup("restore", archive, f"--data-dir={volume}", f"--ports={ports}", "--name=new")
    elif source == "variables":
        backup("restore", archive, env={"FLOTILLA_DATA_DIR": str(volume), "FLOTILLA_PORTS": ports, "FLOTILLA_NAME": "new"})
    else:
        (work / "server.toml").write_text(f'data-dir = "{volume}"\nports = "{ports}"\nname = "new"\n')
        backup("restore", archive, f"--config-file={work}/server.toml")
    command = ("server", f"--ports={ports}", "--name=new")
    try:
        # The image starts in the volume, without --data-dir.
        server.spawn(FLOTILLA, *command, env={})
        wait_for("the restored key", lambda: output(FLOTILLA, "get", "saved", f"--endpoints={url}", env={}))
        members = fetch(f"{url}/v3/cluster/member/list", b"{}")["members"]
        expect(f"the peer URLs from {source}", [one["peerURLs"] for one in members], [[f"http://127.0.0.1:{peer_port}"]])
    finally:
        server.stop()
    outer = work / source
    shutil.copytree(volume, outer / "flotilla.data")
    expect("the unit on a volume of the image", "has no data" in usage_error(work, *command, f"--data-dir={outer}"), True)
    shutil.move(outer / "flotilla.data", volume)
    expect("data in both places", "choose one" in usage_error(volume, *command), True)


def check(work: Path) -> None:
    archive = work / "archive"
    follow_before_the_cluster_starts(work, archive)
    for source in ("flags", "variables", "file"):
        restore_into_a_volume(work, archive, source)
    print("ok: a follower waits for its cluster, and a restore takes the server's settings")
