"""Tests of workers that are forked from a process with all imports."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.fake_node import FakeNode, Link, drain
from tests.support.waiting import FOREVER_MS, WAIT_S, is_alive, still_running
from tests.worker.zygote import Zygote, subreaper


@pytest.fixture
def zygote(node: FakeNode) -> Iterator[Zygote]:
    with subreaper():
        zygote = Zygote(node)
        try:
            yield zygote
        finally:
            zygote.close()


def _link(node: FakeNode) -> Link:
    return node.links.get(timeout=WAIT_S)


def test_sixteen_workers(node: FakeNode, zygote: Zygote) -> None:
    assert zygote.ready()
    for number in range(16):
        zygote.begin(f"w{number}")
    workers = [zygote.finish(number) for number in range(16)]
    links = [_link(node) for _ in range(16)]
    assert {link.ask("echo", value=n) for n, link in enumerate(links)} == set(range(16))
    assert {link.hello.worker_id for link in links} == {f"w{n}" for n in range(16)}
    assert {link.hello.pid for link in links} == {worker.pid for worker in workers}
    # The workers' requests use separate gRPC channels.
    for link in links:
        assert link.value(link.call("put", session="s1", name="x", value=1)) == "s1"


def test_forked_worker_is_independent(node: FakeNode, zygote: Zygote) -> None:
    assert zygote.ready()
    first = zygote.fork("w1", SNAKEPIT_MARK="here")
    assert os.getpgid(first.pid) == first.pid
    link = _link(node)
    facts = link.ask("facts", name="SNAKEPIT_MARK")
    assert facts["pid"] == facts["group"] == first.pid
    assert facts["parent"] == os.getpid()
    assert facts["mark"] == "here"
    assert facts["argv"] == []
    assert facts["stdin"] == "/dev/null"
    assert facts["ignored"] == []
    assert facts["collects"]
    assert Path(f"/proc/{first.pid}/comm").read_text() == "snakepit-worker\n"
    # A worker has neither the zygote's socket nor the descriptors of other workers.
    second = zygote.fork("w2", SNAKEPIT_MARK=None)
    other_link = _link(node)
    other_facts = other_link.ask("facts", name="SNAKEPIT_MARK")
    assert other_facts["mark"] is None
    assert other_facts["random"] != facts["random"]
    shared = _open_files(first.pid) & _open_files(second.pid)
    assert not {name for name in shared if name.startswith(("socket:", "pipe:"))}


def _open_files(pid: int) -> set[str]:
    names = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        # A worker also opens files briefly, for example to import a module.
        with contextlib.suppress(FileNotFoundError):
            names.add(os.readlink(descriptor))
    return names


def test_output_goes_to_the_given_descriptors(node: FakeNode, zygote: Zygote) -> None:
    assert zygote.ready()
    worker = zygote.fork("w1")
    link = _link(node)
    link.ask("say", text="hello")
    drain(link)
    assert worker.wait() == 0
    stdout, stderr = worker.output()
    assert stdout == b""
    assert b"hello" in stderr


def test_wrong_settings_end_only_the_worker(node: FakeNode, zygote: Zygote) -> None:
    assert zygote.ready()
    worker = zygote.fork("w1", SNAKEPIT_WORKER_SLOTS="0")
    assert worker.wait() == 2
    assert b"SNAKEPIT_WORKER_SLOTS is '0'" in worker.output()[1]
    worker = zygote.fork("w2", SNAKEPIT_NODE_PID="1")
    assert worker.wait() == 3
    worker = zygote.fork("w2", SNAKEPIT_NODE_PID=None)
    assert worker.wait() == 2
    assert b"SNAKEPIT_NODE_PID is not set" in worker.output()[1]
    assert zygote.fork("w3").pid
    assert _link(node).ask("echo", value=1) == 1


@pytest.mark.parametrize(
    ("request_", "descriptors", "complaint"),
    [
        (b"{", 2, "not JSON"),
        (b"[]", 2, "not a JSON object"),
        (b"{}", 1, "2 descriptors, not 1"),
        (b"{}", 3, "2 descriptors, not 3"),
        (b'{"env": {"A": 1}}', 2, "strings and nulls"),
        (b'{"adapter": 1}', 2, "not a string"),
    ],
)
def test_invalid_requests_are_answered(
    zygote: Zygote, request_: bytes, descriptors: int, complaint: str
) -> None:
    assert zygote.ready()
    descriptor_count = len(os.listdir(f"/proc/{zygote.process.pid}/fd"))
    assert complaint in zygote.ask(request_, [1] * descriptors)["error"]
    assert len(os.listdir(f"/proc/{zygote.process.pid}/fd")) == descriptor_count


def test_zygote_has_one_thread_and_no_zombies(node: FakeNode, zygote: Zygote) -> None:
    assert zygote.ready()
    pid = zygote.process.pid
    assert len(os.listdir(f"/proc/{pid}/task")) == 1
    zygote.fork("w1")
    _link(node)
    assert Path(f"/proc/{pid}/task/{pid}/children").read_text() == ""
    os.kill(pid, signal.SIGINT)
    assert zygote.fork("w2").pid


def test_zygote_ends_with_its_socket_but_workers_continue(node: FakeNode, zygote: Zygote) -> None:
    assert zygote.ready()
    worker = zygote.fork("w1")
    link = _link(node)
    zygote.socket.close()
    assert zygote.process.wait(WAIT_S) == 0
    assert is_alive(worker.pid)
    assert link.ask("echo", value=1) == 1


def test_workers_survive_a_killed_zygote(node: FakeNode, zygote: Zygote) -> None:
    assert zygote.ready()
    worker = zygote.fork("w1")
    link = _link(node)
    zygote.process.kill()
    assert not still_running([zygote.process.pid])
    assert link.ask("echo", value=1) == 1
    assert is_alive(worker.pid)


def test_preload(node: FakeNode) -> None:
    with subreaper():
        zygote = Zygote(node, ["--preload", "--adapter", "tests.support.tools"])
        try:
            assert zygote.ready()
            zygote.fork("w1")
            assert _link(node).ask("echo", value=1) == 1
        finally:
            zygote.close()


def test_failed_preload_is_reported(node: FakeNode) -> None:
    zygote = Zygote(node, ["--preload", "--adapter", "tests.nowhere.Adapter"])
    assert zygote.process.wait(WAIT_S) == 2
    assert zygote.process.stderr is not None
    assert b"there is no module tests.nowhere" in zygote.process.stderr.read()
    zygote.close()


def test_large_request(node: FakeNode, zygote: Zygote) -> None:
    assert zygote.ready()
    zygote.fork("w1", SNAKEPIT_MARK="x" * 100_000)
    assert len(_link(node).ask("facts", name="SNAKEPIT_MARK")["mark"]) == 100_000


# A separate node that becomes the parent of the forked worker, prints the worker's pid, and waits.
_NODE = """
import ctypes, json, os, socket, subprocess, sys, time
ctypes.CDLL(None).prctl(36, 1, 0, 0, 0)
os.environ["SNAKEPIT_NODE_PID"] = str(os.getpid())
ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
zygote = subprocess.Popen([sys.executable, "-m", "snakepit.worker", "--zygote"], stdin=theirs.fileno())
theirs.close()
assert json.loads(ours.recv(4096)) == {"ready": True}
null = os.open(os.devnull, os.O_WRONLY)
socket.send_fds(ours, [b"{}"], [null, null])
print(json.loads(ours.recv(4096))["pid"], zygote.pid, flush=True)
time.sleep(600)
"""


def test_forked_workers_end_with_the_node(node: FakeNode) -> None:
    parent = subprocess.Popen(
        [sys.executable, "-c", _NODE],
        env=node.environment("tests.support.tools"),
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    )
    node.workers.append(parent)
    assert parent.stdout is not None
    worker, zygote = map(int, parent.stdout.readline().split())
    link = _link(node)
    link.call("nap", ms=FOREVER_MS)
    assert link.wait(lambda: any(m.heartbeat.running for m in link.messages))
    assert is_alive(worker)
    parent.kill()
    assert not still_running([worker, zygote])
