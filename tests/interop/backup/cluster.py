"""Restores a cluster of three as a new one, and each kind of keyspace into it under another name."""

import json
import shutil
import stat
from pathlib import Path

from members import KINDS, backup, create_keyspaces, endpoints, fetch, refusal, start, stores
from servers import expect, free_ports, wait_for


def check(work: Path) -> None:
    archive = work / "cluster-archive"
    with stores(work, 3) as old:
        start(old)
        create_keyspaces(old[0])
        fetch(old[1].urls["dc1"] + "/v1/agent/service/register", b'{"Name": "web"}', "PUT")
        for key in ("base", "tail", "late"):
            for kind in KINDS:
                old[0].put(kind, key)
            old[0].sql(f"CREATE TABLE {key} AS SELECT generate_series(1, 6000) AS n")
            saved = backup("save", archive, endpoints(old))
            if key == "tail":
                wanted = saved
    expect("the keyspaces", sorted(one["name"] for one in saved["keyspaces"]), sorted(KINDS))
    expect("the bases that the third save has kept", saved["keyspaces"], wanted["keyspaces"])
    modes = {stat.S_IMODE(path.stat().st_mode) for path in [archive, *archive.rglob("*")]}
    expect("the modes in the archive", modes, {0o600, 0o700})

    with stores(work, 3) as new:
        for member in new:
            restored = backup("restore", archive, f"--at={wanted['time']}", *member.restore_flags())
            expect("the pending keyspaces", restored["pending"], ["bank", "hashed", "sql:postgres"])
        start(new)

        def is_critical() -> bool:
            return b'alert="restore-incomplete",level="critical"} 1' in new[1].request("/metrics", None)

        wait_for("the alert about the restore", is_critical)
        expect("a backup of half a cluster", "--finish" in refusal(1, "save", work / "half", endpoints(new)), True)
        backup("restore", archive, "--finish", endpoints(new))
        wait_for("the end of that alert", lambda: not is_critical())
        expect("a second --finish", "no unfinished restore" in refusal(1, "restore", archive, "--finish", endpoints(new)), True)
        expect("a backup into the old archive", "another cluster" in refusal(1, "save", archive, endpoints(new)), True)
        for kind in KINDS:
            new[2].put(kind, "new")
            expect(kind, new[1].keys(kind), {"base", "tail", "new"})
        expect("the rows of a table from the tail", new[0].sql("SELECT count(*) FROM tail"), ["6000"])
        revision = int(new[0].post("/v3/kv/range", {"key": "AA=="})["header"]["revision"])
        expect("the revision is raised", revision > 10**12, True)

        copies = {"default": "copy", "dc1": "dc2", "bank": "bank2", "hashed": "hashed2", "sql:postgres": "sql:copy"}
        for kind, copy in copies.items():
            backup("restore", archive, f"--keyspace={kind}", f"--as={copy}", endpoints(new))
        # The member that received the uploads is lost, and the others serve them.
        new[0].stop()
        shutil.rmtree(new[0].directory / "data")
        etcd, consul = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        new[1].stop()
        new[1].urls |= {"copy": etcd, "dc2": consul}
        new[1].flags = [*new[1].flags, f"--keyspace=copy={etcd}", f"--consul=dc2={consul}"]
        start([new[1]])
        for copy in copies.values():
            wait_for(f"{copy} takes a write", lambda: new[1].put(copy, "newer") or True)  # type: ignore[func-returns-value]
            expect(copy, new[1].keys(copy), {"base", "tail", "late", "newer"})
        services = fetch(new[1].urls["dc1"] + "/v1/catalog/service/web")
        expect(f"the nodes of the service in {json.dumps(services)}", [one["Node"] for one in services], ["node-m2"])
    print("ok: a cluster of three is restored, and five keyspaces into it")
