"""The open workflows that earlier releases recorded finish today. CI runs this with each supported Python."""

import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from snakepit import connect
from tests.support.backups import restored
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S

EARLIER = Path(__file__).parents[3] / "cluster-tests/earlier"
# These are appended to the definitions in a recording's `repeat.py`, whose other checks need agent frameworks
# or the recorded node.
WAITS = 'waits(cluster, "restored", ".")\n'
JOURNALS = 'journals(cluster, "restored", ".")\n'
# The backups of formats 9 and 10 have no keys for their sealed sessions.
FORMAT_9 = """
cluster.resume_jobs()
jobs = JOURNALS | {id: PINNED[id] for id in ("job@early", notes["held"])}
finish({id: outcome for id, outcome in jobs.items() if "@sealed:" not in id}, "restored")
"""
FORMAT_10 = """
cluster.resume_jobs()
ids = [id for id in JOURNALS if not id.startswith(("sealed:", "agent-"))]
for id in ids:
    cluster.session(id)["go"] = "go"
for id in ids:
    check(f"job@{id}, and its steps", (result(f"job@{id}"), runs().get(f"job@{id}", [])), JOURNALS[id])
"""
FIRST_CHECK = 'check("the last acknowledged write"'


@needs_nodes
@pytest.mark.parametrize(
    ("release", "backup", "first_check", "checks", "other_pools"),
    [
        pytest.param(*case, id=case[0])
        for case in (
            ("format-6", "archive", "waits(cluster", WAITS + JOURNALS, ["shop", "agent"]),
            ("format-7", "backup", "journals(cluster", JOURNALS, ["shop"]),
            ("format-8", "archive", "journals(cluster", JOURNALS, ["shop"]),
            ("format-9", "archive", FIRST_CHECK, FORMAT_9, []),
            ("format-10", "archive", FIRST_CHECK, FORMAT_10, ["agents"]),
        )
    ],
)
def test_recorded_journals_replay(release, backup, first_check, checks, other_pools, tmp_path):
    recording = EARLIER / release
    with tarfile.open(recording / "stopped.tar.xz") as archive:
        files = [it for it in archive if it.name.startswith(f"stopped-files/{backup}")]
        archive.extractall(tmp_path, files, filter="data")
    for file in (*recording.glob("recorded_*.py"), recording / "common.py"):
        shutil.copy(file, tmp_path)
    definitions, _ = (recording / "repeat.py").read_text("utf-8").split(f"\n{first_check}")
    (tmp_path / "repeat.py").write_text(f"{definitions}\n{checks}sys.exit(bool(failed))", "utf-8")
    # The recorded pool runs `python3`.
    environment = {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "UV_OFFLINE": "1",
    }

    with restored(tmp_path / "stopped-files" / backup, tmp_path, environment) as endpoint:
        with connect(endpoint, timeout_s=WAIT_S) as client:
            for pool in other_pools:
                client.remove_pool(pool)
        script = [sys.executable, "repeat.py", endpoint, recording / "expected/stopped"]
        subprocess.run(script, cwd=tmp_path, check=True)
