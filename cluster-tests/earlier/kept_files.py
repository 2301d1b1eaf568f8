"""Uses the files that users keep outside of a cluster: exports, checkpoints, backups and copies of keys.

Usage: kept_files.py ENDPOINTS EXPECTED

The arguments and the working directory are those of `repeat.py`. The recording must be `format-2` or a later
one. This continues the unpacked backup. The exit code is 1 if anything differs.
"""

import gzip
import json
import shutil
import sys
from pathlib import Path
from typing import Any

import snakepit
from checks import check, failed, run, works

ENDPOINTS, EXPECTED = sys.argv[1], Path(sys.argv[2]).resolve()
CLUSTER = ("--endpoints", ENDPOINTS)
FILES = Path(f"{EXPECTED.name}-files").resolve()
EXPORTS = json.loads(gzip.decompress((EXPECTED / "exports.json.gz").read_bytes()))
KEY = ("--key", EXPECTED / "cluster.pub")


def check_variables(what: str, endpoints: str, session: str, recorded: str, *fields: str) -> None:
    """Check that the variables of a session have the names, values, types and these fields of an export."""

    def variables(document: Any) -> list[list[Any]]:
        keys = ("name", "value", "type", *fields)
        return [[variable.get(key) for key in keys] for variable in document["variables"]]

    output = run("session", "export", session, "--principal", "root", "--endpoints", endpoints)
    got = variables(json.loads(output)) if output.startswith("{") else output
    check(what, got, variables(EXPORTS[recorded]))


def sessions(cluster: snakepit.Client) -> None:
    """Exported sessions can be imported. The copies are deleted, so that later questions stay cheap."""
    file = Path("session.json")
    for name in ("types", "free", "lists"):
        file.write_text(json.dumps(EXPORTS[name]), "utf-8")
        copy = f"{name}-copy"
        works(f"import of {name}", "session", "import", file, "--as", copy, "--principal", "root", *CLUSTER)
        check_variables("its content", ENDPOINTS, copy, name)
        cluster.session(copy).delete_session()
    if EXPECTED.name == "stopped":
        file = FILES / "large-session.json"
        works("import of the large session", "session", "import", file, "--as", "large-copy", *CLUSTER)
        items = [f"{number:03} " + "0123456789abcdef" * 2048 for number in range(140)]
        large = cluster.session("large-copy")
        check("its content", (large.last("list", 1000), large["text"]), (items, "large " * 350_000))
        large.delete_session()


def log() -> None:
    """The checkpoint and the exports of the log verify."""
    checkpoint = EXPECTED / "checkpoint.txt"
    works("the recorded checkpoint", "log", "verify", "--checkpoint", checkpoint, *KEY, *CLUSTER)
    events = Path("events.jsonl")
    events.write_bytes(gzip.decompress((EXPECTED / "events.jsonl.gz").read_bytes()))
    shutil.copy(EXPECTED / "events.jsonl.manifest.json", ".")
    for export in (events, FILES / "cloudevents.jsonl", FILES / "events.parquet"):
        works(f"the recorded {export.name} verifies", "log", "verify", export, *KEY)


def backups() -> None:
    """The backup verifies, can be restored with its keys, and continues."""
    backup = FILES / "backup"
    for manifest in sorted(backup.glob("*.json")):
        works(f"backup {manifest.name} verifies", "log", "verify", "--dir", manifest)
    # The recorded nodes have the ports below this one.
    port = int(ENDPOINTS.split(",", maxsplit=1)[0].rpartition(":")[2]) + 7
    start = ["cluster", "up", "--detach", "--dir", "copy", "--nodes", "1", "--workers", "0"]
    source = ["--from", backup, "--keys", FILES / "backup-keys"]
    works("a cluster begins with the backup", *start, "--base-port", str(port), *source)
    try:
        for name in ("types", "free", "lists", "commits", "sealed:ada"):
            check_variables(f"{name} in the restored backup", f"127.0.0.1:{port}", name, name, "version")
    finally:
        run("cluster", "down", "--dir", "copy")
    keys = ["--keys", FILES / "backup-keys", "--config", f"{EXPECTED.name}/node-1/node.toml"]
    works("the backup continues", "backup", backup, *keys, *CLUSTER)
    check("its manifests", len(list(backup.glob("*.json"))), 3)
    works("the longer backup verifies", "log", "verify", "--dir", backup)


with snakepit.connect(ENDPOINTS, principal="root", timeout_s=60) as client:
    sessions(client)
log()
backups()
sys.exit(bool(failed))
