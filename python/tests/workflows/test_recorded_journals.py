"""The open workflows that earlier releases recorded finish today. CI runs this with each supported Python."""

import contextlib
import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from snakepit import connect
from snakepit._local import _ports
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import SLOW_ELECTIONS, needs_nodes
from tests.support.waiting import WAIT_S

EARLIER = Path(__file__).parents[3] / "cluster-tests/earlier"
SETTINGS = """
node = {{ id = 1, cluster_id = "copy", data_dir = "{folder}/data", same_user_only = true }}
listen = {{ client = "127.0.0.1:{0}", peer = "127.0.0.1:{1}", http = "127.0.0.1:{2}" }}
archive = {{ url = "{folder}/archive" }}
"""


@needs_nodes
@pytest.mark.parametrize(
    ("release", "backup", "checks", "other_pools"),
    [
        ("format-6", "archive", ["waits", "journals"], ["shop", "agent"]),
        ("format-7", "backup", ["journals"], ["shop"]),
        ("format-8", "archive", ["journals"], ["shop"]),
    ],
)
def test_recorded_journals_replay(release, backup, checks, other_pools, tmp_path):
    recording = EARLIER / release
    with tarfile.open(recording / "stopped.tar.xz") as archive:
        files = [it for it in archive if it.name.startswith(f"stopped-files/{backup}")]
        archive.extractall(tmp_path, files, filter="data")
    for name in ("recorded_workflows.py", "common.py"):
        shutil.copy(recording / name, tmp_path)
    # The recording's own checks of each job's result and steps. Its other checks need agent frameworks.
    definitions, _ = (recording / "repeat.py").read_text("utf-8").split(f"\n{checks[0]}(cluster")
    calls = [f'{check}(cluster, "restored", ".")' for check in checks]
    (tmp_path / "repeat.py").write_text("\n".join([definitions, *calls, "sys.exit(bool(failed))"]), "utf-8")
    (tmp_path / "archive").mkdir()
    # The recorded pool runs `python3`.
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = os.environ | SLOW_ELECTIONS | {"PATH": path, "UV_OFFLINE": "1"}

    with contextlib.ExitStack() as stack:
        # Unlike the recorded node, a restored one can use any ports.
        port = _ports.reserve_base(1, stack)
        settings = tmp_path / "node.toml"
        settings.write_text(SETTINGS.format(port, port + 100, port + 200, folder=tmp_path))
        source = f"{tmp_path}/stopped-files/{backup}"
        snakepit("restore", source, "--copy", "--keys", f"{source}-keys", "--config", str(settings))
        command = [os.environ["SNAKEPIT_BIN"], "node", "--config", settings]
        node = stack.enter_context(subprocess.Popen(command, cwd=tmp_path, env=environment))
        stack.callback(node.terminate)
        endpoint = f"127.0.0.1:{port}"
        snakepit("session", "ls", "--timeout", f"{WAIT_S:.0f}s", "--endpoints", endpoint)
        with connect(endpoint, timeout_s=WAIT_S) as client:
            for pool in other_pools:
                client.remove_pool(pool)
        script = [sys.executable, "repeat.py", endpoint, recording / "expected/stopped"]
        subprocess.run(script, cwd=tmp_path, check=True)
