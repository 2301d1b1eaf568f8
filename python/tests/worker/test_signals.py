"""An idle worker runs its signal handlers, whichever of its threads the kernel gives a signal to."""

from __future__ import annotations

import ctypes
import os
import signal
import time
from pathlib import Path

import pytest

from tests.support.fake_node import FakeNode
from tests.support.waiting import WAIT_S, wait_until
from tests.worker.holding import configure, start_fleet
from tests.worker.test_fleet_streams import answer_draining


def signal_another_thread(pid: int, number: int) -> None:
    # Let the main thread settle into its wait. Otherwise it would notice the signal anyway.
    time.sleep(0.3)
    others = sorted({int(name) for name in os.listdir(f"/proc/{pid}/task")} - {pid})
    # A thread may have ended since.
    assert any(ctypes.CDLL(None).tgkill(pid, thread, number) == 0 for thread in others)


@pytest.mark.parametrize("settings", ["slots = 1", "slots = 4", 'slots = 4\nconcurrency = "asyncio"'])
def test_a_fleets_worker_drains(node: FakeNode, tmp_path: Path, settings: str) -> None:
    configure(node)
    link, worker = start_fleet(node, tmp_path, settings)
    assert link.ask("pid") == worker.pid
    signal_another_thread(worker.pid, signal.SIGTERM)
    answer_draining(link)
    assert worker.wait(WAIT_S) == 0


@pytest.mark.parametrize("adapter", ["Tools", "AsyncTools"])
@pytest.mark.parametrize("quick_calls", [0, 50])
def test_the_handler_of_a_tool_runs(node: FakeNode, tmp_path: Path, adapter: str, quick_calls: int) -> None:
    link, worker = node.start(f"tests.worker.as_script.{adapter}")
    rung = tmp_path / "rung"
    link.ask("late_alarm", rung=str(rung))
    for _ in range(quick_calls):
        link.ask("affine")
    signal_another_thread(worker.pid, signal.SIGALRM)
    wait_until(rung.exists)


def test_asyncio_keeps_its_wakeup_fd_and_gets_each_signal_once(node: FakeNode, tmp_path: Path) -> None:
    link, worker = node.start("tests.worker.signal_tools")
    notes = tmp_path / "notes"
    notes.touch()
    link.ask("listen", path=str(notes))
    for count in (1, 2):
        signal_another_thread(worker.pid, signal.SIGUSR1)
        wait_until(lambda count=count: len(notes.read_text().split()) >= count)
        # A sync tool ends the main thread's wait, so the second signal finds a new one.
        assert link.ask("has_wakeup_fd") is True
    link.ask("stop_listening")
    assert link.ask("has_wakeup_fd") is False
    assert notes.read_text().split() == ["signal"] * 2
