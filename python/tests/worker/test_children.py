"""Tests that processes which a tool starts have the pid of their worker in the environment."""

from __future__ import annotations

import pytest

from tests.support.fake_node import FakeNode
from tests.support.waiting import WAIT_S
from tests.worker.zygote import Zygote, subreaper

NAME = "SNAKEPIT_WORKER_PID"


def test_child_of_a_spawned_worker(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    # The worker must not pass on a value that it inherited itself.
    monkeypatch.setenv(NAME, "1")
    link, worker = node.start()
    assert link.ask("child_environment", name=NAME) == str(worker.pid)


def test_child_of_a_forked_worker(node: FakeNode) -> None:
    with subreaper():
        zygote = Zygote(node)
        try:
            assert zygote.ready()
            worker = zygote.fork("w1")
            link = node.links.get(timeout=WAIT_S)
            assert link.ask("child_environment", name=NAME) == str(worker.pid)
        finally:
            zygote.close()
