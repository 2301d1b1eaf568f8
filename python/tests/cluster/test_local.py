"""Tests of clusters for scripts and notebooks, which must end with their script. Needs SNAKEPIT_BIN."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import math
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Collection, Iterator
from pathlib import Path

import pytest

import snakepit
from snakepit import CallOptions, LocalCluster, errors
from snakepit._local import _cluster, _keeper, _ports
from snakepit._local._cluster import path_of
from snakepit.worker import _host
from tests.cluster import local_script
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import FOREVER_S, WAIT_S, is_alive, still_running

UNGUARDED = """
import snakepit

class Tools:
    @snakepit.tool
    def double(self, x: int) -> int: return 2 * x

with snakepit.LocalCluster(adapter=Tools, workers=1, start_timeout_s=600) as cluster:
    print(cluster.connect().call("double", x=4).value)
"""


class Script:
    def __init__(self, *arguments: str) -> None:
        self.process = subprocess.Popen(
            [sys.executable, str(Path(local_script.__file__)), *arguments],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def line(self) -> str:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        assert line, self.process.communicate()[1]
        return line.strip()

    def pids_and_folder(self) -> tuple[list[int], Path]:
        *pids, folder = self.line().split()
        node_pids = [int(pid) for pid in pids]
        return [*node_pids, *_keepers(self.process.pid)], Path(folder)


@pytest.fixture
def scripts() -> Iterator[list[Script]]:
    started: list[Script] = []
    yield started
    for script in started:
        script.process.kill()
        script.process.communicate()


@needs_nodes
def test_local_cluster() -> None:
    others = _keepers(os.getpid())
    cluster = LocalCluster(adapter="tests.cluster.local_script.Tools", workers=2)
    for _ in range(2):
        with cluster, cluster.connect() as client:
            pids = [*cluster.pids, *(worker.pid for worker in client.workers())]
            assert len(pids) == 3
            assert client.call("whose").value in pids
            folder = cluster.dir
            assert cluster.start() is cluster
            with pytest.raises(errors.Refused, match="there is no node 9"):
                cluster.kill(9)
        assert still_running([*pids, *_keepers(os.getpid(), others)]) == []
        assert not folder.exists()
        with pytest.raises(errors.Refused, match="is not running"):
            _ = cluster.endpoints
    cluster.stop()


@needs_nodes
def test_leader_and_urls_wait_for_slow_nodes_but_not_for_dead_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    with LocalCluster(3) as cluster:
        urls, status = cluster.mcp_urls, cluster.status
        slow: list[int] = []

        def status_with_slow_nodes() -> object:
            for pid in slow:
                os.kill(pid, signal.SIGSTOP)
            try:
                return status()
            finally:
                while slow:
                    os.kill(slow.pop(), signal.SIGCONT)

        monkeypatch.setattr(cluster, "status", status_with_slow_nodes)
        slow += cluster.pids
        assert cluster.leader() in (1, 2, 3)
        slow += cluster.pids[:1]
        assert cluster.mcp_urls == urls
        monkeypatch.setattr(_cluster, "_ELECTION_S", FOREVER_S)
        cluster.kill(3)
        with pytest.raises(errors.Refused, match="no MCP endpoint on node 3"):
            _ = cluster.mcp_urls
        cluster.kill(2)
        with pytest.raises(errors.Refused):
            cluster.leader()


@needs_nodes
def test_data_is_kept(tmp_path: Path, reserve_port: Callable[[], int]) -> None:
    # The test holds the ports, because no cluster does between the two starts.
    with snakepit.Node(dir=tmp_path, base_port=reserve_port()) as node, node.connect() as client:
        client.create_session("kept")["x"] = 1
        assert client.workers() == []
        port = node.endpoint
    with snakepit.Node(dir=tmp_path) as node, node.connect() as client:
        assert (client.session("kept")["x"], node.endpoint) == (1, port)


@needs_nodes
def test_garbage_collection_stops_the_cluster() -> None:
    others = _keepers(os.getpid())
    cluster = LocalCluster().start()
    pids = [*cluster.pids, *_keepers(os.getpid(), others)]
    del cluster
    gc.collect()
    assert still_running(pids) == []


@needs_nodes
def test_start_failures_are_explained(tmp_path: Path) -> None:
    others = _keepers(os.getpid())
    (tmp_path / "broken_adapter.py").write_text("raise RuntimeError('no model')\n")
    cluster = LocalCluster(adapter="broken_adapter", workers=1, environment={"PYTHONPATH": str(tmp_path)})
    with pytest.raises(errors.Unavailable, match="no model"):
        cluster.start()
    assert _keepers(os.getpid(), others) == []
    with pytest.raises(errors.Unavailable, match="cluster failed to start"):
        LocalCluster(adapter="x", python="/nothing/python").start()
    with pytest.raises(errors.Invalid, match="executable not found: /nothing"):
        LocalCluster(binary="/nothing").start()


@needs_nodes
def test_script_without_main_guard_gets_one_error(tmp_path: Path) -> None:
    script = tmp_path / "unguarded.py"
    script.write_text(UNGUARDED)
    environment = {**os.environ, "TMPDIR": str(tmp_path), "PYTHONDONTWRITEBYTECODE": "1"}
    command = [sys.executable, str(script)]
    completed = subprocess.run(
        command, capture_output=True, text=True, timeout=60, env=environment, check=False
    )
    assert completed.returncode == 1
    assert completed.stderr.count("Traceback") == 1
    assert "unguarded.Tools starts a cluster whenever its module is imported" in completed.stderr
    assert 'if __name__ == "__main__":' in completed.stderr
    assert [path.name for path in tmp_path.iterdir()] == ["unguarded.py"]
    assert not [pid for pid in _pids() if str(tmp_path).encode() in _command(pid)]


def test_importing_an_adapter_cannot_start_a_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "unguarded.py").write_text(UNGUARDED)
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(errors.Invalid, match=r"(?s)unguarded.Tools starts a cluster.*if __name__ =="):
        _host.load("unguarded.Tools")


@needs_nodes
def test_tool_can_start_a_cluster() -> None:
    with (
        LocalCluster(adapter="tests.cluster.local_script.Tools", workers=1) as cluster,
        cluster.connect() as client,
    ):
        inner = client.call("nest", options=CallOptions(timeout_s=60)).value
        assert inner not in [worker.pid for worker in client.workers()]
    assert still_running([inner]) == []


@needs_nodes
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM, signal.SIGINT])
def test_killed_script(scripts: list[Script], number: signal.Signals) -> None:
    script = Script("hold")
    scripts.append(script)
    pids, folder = script.pids_and_folder()
    assert len(pids) == 4
    assert still_running(pids, 0) == pids
    script.process.send_signal(number)
    # SIGINT raises an exception, so the script stops the cluster itself.
    assert script.process.wait(WAIT_S) in (-number, 128 + number)
    assert still_running(pids) == []
    assert not folder.exists()


@needs_nodes
@pytest.mark.parametrize(("ending", "code"), [("raise-holding", 1), ("leave", 0)])
def test_script_ends_without_stopping_the_cluster(scripts: list[Script], ending: str, code: int) -> None:
    script = Script(ending)
    scripts.append(script)
    pids, folder = script.pids_and_folder()
    assert script.process.wait(WAIT_S) == code
    assert still_running(pids) == []
    assert not folder.exists()


@needs_nodes
def test_fork_of_the_script_does_not_keep_the_cluster(scripts: list[Script]) -> None:
    script = Script("fork")
    scripts.append(script)
    pids, _ = script.pids_and_folder()
    child = int(script.line().split()[1])
    script.process.kill()
    try:
        assert still_running(pids) == []
        assert is_alive(child)
    finally:
        os.kill(child, signal.SIGKILL)


@needs_nodes
@pytest.mark.parametrize(
    ("ending", "mode", "code", "last_line"),
    [
        ("return", "auto", 0, "done"),
        ("return", "exit", 0, ""),
        ("raise", "auto", 1, ""),
        ("raise", "exit", 1, ""),
        ("exit", "none", 7, ""),
        ("exit", "exit", 7, ""),
    ],
)
def test_run_as_script(scripts: list[Script], ending: str, mode: str, code: int, last_line: str) -> None:
    script = Script(ending, mode)
    scripts.append(script)
    worker = int(script.line())
    stdout, stderr = script.process.communicate(timeout=60)
    assert script.process.returncode == code
    assert stdout.strip() == last_line
    assert ("RuntimeError: as asked" in stderr) == (ending == "raise")
    assert still_running([worker]) == []


@needs_nodes
def test_run_as_script_handles_sigterm(scripts: list[Script]) -> None:
    script = Script("sleep", "exit")
    scripts.append(script)
    worker = int(script.line())
    keepers = _keepers(script.process.pid)
    script.process.terminate()
    assert script.process.wait(WAIT_S) == 128 + signal.SIGTERM
    # The script has waited for the end of its cluster.
    assert still_running(keepers, 0) == []
    assert still_running([worker]) == []


@needs_nodes
def test_run_as_script_with_async_main() -> None:
    async def main(client: snakepit.AsyncClient) -> int:
        await client.create_session("s")
        await asyncio.sleep(0)
        return 5

    assert snakepit.run_as_script(main, exit_mode="none") == 5
    with pytest.raises(errors.Invalid, match="exit_mode"):
        snakepit.run_as_script(main, exit_mode="halt")  # type: ignore[arg-type]


@needs_nodes
def test_nodes_share_the_processors(three_nodes: LocalCluster) -> None:
    flags = [_command(pid).split(b"\0")[-2] for pid in three_nodes.pids]
    # A container may get fewer processors than it sees.
    shares = range(1, math.ceil(len(os.sched_getaffinity(0)) / 3) + 1)
    assert len(flags) == 3
    assert set(flags) <= {b"--threads=%d" % share for share in shares}


def test_reserved_ports_are_not_chosen_again(monkeypatch: pytest.MonkeyPatch) -> None:
    with contextlib.ExitStack() as first, contextlib.ExitStack() as second:
        base = _ports.reserve_base(3, first)
        with monkeypatch.context() as patch:
            patch.setattr(_ports, "_BASES", [base])
            with pytest.raises(errors.Exhausted):
                _ports.reserve_base(3, second)
    ports = [
        base + offset + node for base in _ports._BASES for offset in _ports.OFFSETS for node in range(10)
    ]
    assert len(set(ports)) == len(ports)


@needs_nodes
def test_a_cluster_reserves_its_ports_until_it_stops(monkeypatch: pytest.MonkeyPatch) -> None:
    # Other tests choose only among the usual bases, so none can take this one meanwhile.
    monkeypatch.setattr(_ports, "_BASES", range(31_000, 31_100, 10))
    with LocalCluster(1) as cluster:
        name = f"\0snakepit-ports-{cluster.endpoints[0].rpartition(':')[2]}"
        with socket.socket(socket.AF_UNIX) as other, pytest.raises(OSError, match="in use"):
            other.bind(name)
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(name)


def test_paths_of_adapters() -> None:
    assert path_of(local_script.Tools) == "tests.cluster.local_script.Tools"
    assert path_of(local_script) == "tests.cluster.local_script"
    assert path_of("a.b") == "a.b"


def _pids() -> list[int]:
    return [int(path.name) for path in Path("/proc").iterdir() if path.name.isdigit()]


def _command(pid: int) -> bytes:
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return b""


def _keepers(parent: int, others: Collection[int] = ()) -> list[int]:
    """The keeper processes of a script, and the commands that they run, except those of other clusters."""
    while True:
        children = Path(f"/proc/{parent}/task").glob("*/children")
        try:
            child_pids = [int(pid) for path in children for pid in path.read_text().split()]
            break
        except (FileNotFoundError, ProcessLookupError):
            # A thread has ended since it was listed, so its children have a new parent.
            continue
    new_pids = [pid for pid in child_pids if pid not in others]
    return [pid for pid in new_pids if b"_keeper.py" in Path(f"/proc/{pid}/cmdline").read_bytes()]


def test_the_keeper_waits_less_than_the_manual_says() -> None:
    assert _keeper.POLL_INTERVAL_S + _keeper.ORPHAN_GRACE_S + _keeper._KILL_TIMEOUT_S <= 3
