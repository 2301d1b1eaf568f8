"""Tests that a tool of a worker with one slot runs as in a fresh `python script.py`.

See docs/guides/tools.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from snakepit._proto import worker_v1_pb2 as wire
from snakepit.worker._runtime._main_thread import MainThread
from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import FOREVER_MS, WAIT_S, growing_limits, wait_until

# The documented variable with which the node finds orphans.
MARKS = ["SNAKEPIT_WORKER_PID"]


@pytest.fixture(scope="module", autouse=True)
def _reset_process() -> Iterator[None]:
    """Reset what the tests themselves inherited."""
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith(("SNAKEPIT_", "PYTHONUNBUFFERED"))]:
            patch.delenv(name)
        handlers = {
            number: signal.signal(number, signal.SIG_DFL) for number in (signal.SIGINT, signal.SIGHUP)
        }
        yield
        for number, handler in handlers.items():
            signal.signal(number, handler)


@pytest.fixture(scope="module")
def script() -> dict[str, Any]:
    """The facts in a script."""
    line = [sys.executable, "-m", "tests.worker.as_script"]
    variables = FakeNode().environment("none").items()
    environment = {name: value for name, value in variables if not name.startswith("SNAKEPIT_")}
    completed = subprocess.run(
        line, capture_output=True, text=True, check=True, stdin=subprocess.DEVNULL, env=environment
    )
    facts: dict[str, Any] = json.loads(completed.stdout)
    facts["environment"] = MARKS
    return facts


@pytest.mark.parametrize("adapter", ["Tools", "AsyncTools"])
def test_process_is_like_that_of_a_script(node: FakeNode, script: dict[str, Any], adapter: str) -> None:
    link, _ = node.start(f"tests.worker.as_script.{adapter}")
    for facts in (*link.ask("look"), link.ask("look")[2]):
        assert facts == script


@pytest.fixture(params=["Tools", "AsyncTools"])
def tools(node: FakeNode, request: pytest.FixtureRequest) -> Link:
    return node.start(f"tests.worker.as_script.{request.param}")[0]


def test_thread_bound_objects_can_be_used(tools: Link) -> None:
    assert tools.ask("affine") == [1, 2, "set at import"]


def wait_until_idle(tools: Link) -> None:
    """Wait until the main thread sleeps."""
    assert tools.beats(2)
    wait_until(lambda: ") S " in Path(f"/proc/{tools.hello.pid}/stat").read_text())


def ring_between_calls(tools: Link, rung: Path) -> None:
    os.kill(tools.hello.pid, signal.SIGALRM)
    wait_until(rung.exists)


def test_signals_reach_the_tool(tools: Link, tmp_path: Path) -> None:
    assert tools.ask("time_limit") == "over"
    tools.ask("late_alarm", rung=str(tmp_path / "rung"))
    wait_until_idle(tools)
    ring_between_calls(tools, tmp_path / "rung")
    assert tools.ask("time_limit") == "over"


def idle_after_quick_calls(tools: Link, tool: str, **arguments: Any) -> None:
    """Let the main thread read the stream itself, and wait."""
    for _ in range(20):
        tools.ask(tool, **arguments)
    wait_until_idle(tools)


def test_signal_handler_can_raise_between_calls(tools: Link, tmp_path: Path) -> None:
    idle_after_quick_calls(tools, "late_alarm", rung=str(tmp_path / "rung"))
    ring_between_calls(tools, tmp_path / "rung")
    assert tools.ask("affine") == [1, 2, "set at import"]


def test_interrupt_ends_an_idle_worker(node: FakeNode) -> None:
    link, worker = node.start("tests.worker.as_script.Tools")
    idle_after_quick_calls(link, "affine")
    worker.send_signal(signal.SIGINT)
    assert worker.wait(WAIT_S) == -signal.SIGINT


def test_worker_ends_if_its_main_thread_fails(node: FakeNode) -> None:
    link, worker = node.start("tests.worker.as_script.Tools")
    link.ask("break_runtime")
    link.call("affine")
    assert worker.wait(WAIT_S) == 1


def test_forked_children_end_as_in_a_script(tools: Link) -> None:
    for _ in range(10):
        assert tools.ask("pooled", n=4) == 6
        assert tools.ask("terminated") == -15
    assert tools.ask("spawned") == 7
    assert tools.ask("forked", how="exit") == 7
    assert tools.ask("forked", how="raise") == 1
    assert tools.ask("forked", how="closed streams") == 1
    call = tools.call("forked", how="return")
    assert tools.value(call) == 0
    assert tools.result(call).stdout == ""


def test_forked_children_of_async_tools(node: FakeNode) -> None:
    link, _ = node.start("tests.worker.as_script.AsyncTools")
    codes = [link.ask("forked_async", how=how) for how in ("exit", "raise", "return")]
    assert codes == [7, 1, 0]


def test_logging_is_like_in_a_script(tools: Link) -> None:
    assert tools.result(tools.call("logs")).stderr == "a warning\nINFO! shown\n"


# Since then, a script has no such loop either.
if sys.version_info < (3, 14):

    def test_each_call_finds_an_event_loop(tools: Link) -> None:
        assert [tools.ask("closes_its_loop") for _ in range(3)] == [42] * 3


def test_atexit_functions_are_called(node: FakeNode, tmp_path: Path) -> None:
    link, worker = node.start("tests.worker.as_script.Tools")
    link.ask("at_exit", path=str(tmp_path / "exit"))
    link.send(wire.ToWorker(drain=wire.Drain(deadline_ms=FOREVER_MS)))
    assert worker.wait(WAIT_S) == 0
    assert (tmp_path / "exit").read_text() == "done"


def test_waking_a_busy_main_thread_leaves_no_callback() -> None:
    main = MainThread(runs_loop=True)
    with contextlib.closing(main.loop) as loop:
        main.wake()
        assert not loop._ready


def test_a_task_that_a_hook_leaves_behind_counts_as_async_work() -> None:
    async def initialize() -> asyncio.Task[None]:
        return asyncio.create_task(asyncio.sleep(FOREVER_MS))

    main = MainThread(runs_loop=True)
    with contextlib.closing(main.loop) as loop:
        main.run_until_complete(asyncio.sleep(0))
        assert not main.has_async_work
        task = main.run_until_complete(initialize())
        assert main.has_async_work
        task.cancel()
        loop.run_until_complete(asyncio.wait([task]))


@pytest.mark.parametrize("quick_calls", [0, 50])
def test_async_tasks_continue_between_calls(node: FakeNode, quick_calls: int) -> None:
    link, _ = node.start("tests.worker.as_script.AsyncTools")
    for _ in range(quick_calls):
        link.ask("count")
    assert link.ask("begin") is True
    assert link.ask("affine_async") == 2
    tick_count = link.ask("count")
    # A task that ran only during calls could tick once or twice for each of them.
    for pause_s in growing_limits(0.1):
        time.sleep(pause_s)
        before, tick_count = tick_count, link.ask("count")
        if tick_count > before + 5:
            break
    stream = link.call("rows", n=3, stream=True)
    assert link.result(stream).success
    assert len(link.chunks[stream]) == 3
