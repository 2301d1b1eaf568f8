"""Tests that a worker ends with its node."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from typing import Any

import pytest

from tests.support.fake_node import FakeNode
from tests.support.waiting import FOREVER_MS, FOREVER_S, WAIT_S, is_alive, still_running

# Starts a worker as its child, prints its pid and waits. It stands for a node that tests can kill.
_PARENT = """
import os, subprocess, sys, time
os.environ["SNAKEPIT_NODE_PID"] = str(os.getpid())
worker = subprocess.Popen([sys.executable, "-c", sys.argv[1]])
print(worker.pid, flush=True)
time.sleep(600)
"""
_WORKER = "import sys; sys.argv = ['worker']; from snakepit.worker.__main__ import main; main()"


@pytest.mark.parametrize(
    ("tool", "arguments"),
    [("nap", {"ms": FOREVER_MS}), ("hog", {"seconds": FOREVER_S}), ("use_up_files", {"ms": FOREVER_MS})],
)
def test_worker_ends_with_its_parent(node: FakeNode, tool: str, arguments: dict[str, Any]) -> None:
    parent = subprocess.Popen(
        [sys.executable, "-c", _PARENT, _WORKER],
        env=node.environment("tests.support.tools"),
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    )
    node.workers.append(parent)
    assert parent.stdout is not None
    pid = int(parent.stdout.readline())
    try:
        link = node.links.get(timeout=WAIT_S)
        link.call(tool, **arguments)
        assert link.wait(lambda: any(m.heartbeat.running for m in link.messages))
        parent.kill()
        assert not still_running([pid])
    finally:
        if is_alive(pid):
            os.kill(pid, signal.SIGKILL)


def test_worker_ends_with_its_stream_during_a_call(node: FakeNode) -> None:
    link, worker = node.start(SNAKEPIT_WORKER_RECONNECT_MS="0")
    link.call("nap", ms=FOREVER_MS)
    assert link.wait(lambda: any(m.heartbeat.running for m in link.messages))
    link.hang_up()
    assert worker.wait(WAIT_S) == 1
    assert node.links.empty()


def test_worker_does_not_start_with_a_different_parent(node: FakeNode) -> None:
    worker = node.spawn(SNAKEPIT_NODE_PID="1")
    _, err = worker.communicate(timeout=WAIT_S)
    assert worker.returncode == 3
    assert b"is not the node" in err or b"and not the node" in err


def test_refused_token_is_reported(node: FakeNode) -> None:
    worker = node.spawn(SNAKEPIT_WORKER_TOKEN="wrong")
    _, err = worker.communicate(timeout=WAIT_S)
    assert worker.returncode == 1
    assert b"wrong token" in err


def test_missing_node(node: FakeNode) -> None:
    worker = node.spawn(SNAKEPIT_WORKER_FRAMES=node.frames + ".none")
    _, err = worker.communicate(timeout=WAIT_S)
    assert worker.returncode == 1
    assert b"refused the connection" in err


_TOOL = """
import subprocess
from snakepit.worker._runtime import _descendants
script = "sleep 600 >/dev/null & echo $! $$; exec sleep 600 >/dev/null"
process = subprocess.Popen(["/bin/sh", "-c", script], start_new_session=True, env={}, stdout=subprocess.PIPE)
print(process.stdout.readline().decode(), flush=True)
_descendants.kill()
"""


def test_processes_of_tools_end_without_a_guard() -> None:
    worker = subprocess.run([sys.executable, "-c", _TOOL], stdout=subprocess.PIPE, check=True, timeout=WAIT_S)
    pids = [int(pid) for pid in worker.stdout.split()]
    assert len(pids) == 2
    assert not still_running(pids)
