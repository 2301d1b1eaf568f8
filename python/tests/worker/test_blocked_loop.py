"""A worker tells its node at once which tools a blocked event loop holds up."""

from __future__ import annotations

import re
import time
from pathlib import Path

import pytest

from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import wait_until
from tests.worker.holding import ADAPTER, configure, holds, last_heartbeat, start_external, start_fleet

ASYNC_TOOLS = {"hold_async", "block_loop", "block_loop_later", "pid_async", "in_parallel"}
SERVE = f"import snakepit; snakepit.serve({ADAPTER!r}, name='shop', slots=4).serve_forever()"


def reports(link: Link, tools: set[str]) -> bool:
    return link.wait(lambda: set(last_heartbeat(link).blocked_tools) == tools)


def start(node: FakeNode, folder: Path, kind: str) -> Link:
    configure(node)
    if kind == "fleet":
        return start_fleet(node, folder, "slots = 4")[0]
    if kind == "serve":
        return start_external(node, "-c", SERVE)[0]
    return node.start(ADAPTER, SNAKEPIT_WORKER_SLOTS="4", SNAKEPIT_WORKER_CONCURRENCY=kind)[0]


@pytest.mark.parametrize("kind", ["thread", "asyncio", "fleet", "serve"])
def test_calls_behind_a_blocked_loop_can_be_recalled(node: FakeNode, tmp_path: Path, kind: str) -> None:
    link = start(node, tmp_path, kind)
    blocker, recalled = holds(tmp_path, 2)
    blocker.start(link, "block_loop")
    waiting = link.call("hold_async", gate=recalled.path)
    assert reports(link, ASYNC_TOOLS)
    assert not last_heartbeat(link).loop_blocked
    link.cancel(waiting, unless_begun=True)
    assert link.result(waiting).not_begun
    assert link.ask("pid") == link.hello.pid

    blocker.open()
    assert reports(link, set())
    assert link.ask("pid_async") == link.hello.pid
    assert not recalled.has_begun


@pytest.mark.parametrize("slots", ["1", "4"])
def test_a_task_may_block_the_loop_after_its_call(node: FakeNode, tmp_path: Path, slots: str) -> None:
    configure(node)
    link, _ = node.start(ADAPTER, SNAKEPIT_WORKER_SLOTS=slots)
    [blocker] = holds(tmp_path, 1)
    blocker.start(link, "block_loop_later")
    waiting = link.call("pid_async")
    assert reports(link, ASYNC_TOOLS)
    link.cancel(waiting, unless_begun=True)
    assert link.result(waiting).not_begun
    # No call is left, and the node would send none.
    blocker.open()
    assert reports(link, set())


@pytest.mark.parametrize(
    ("adapter", "tools"), [("Wildcard", {"execute_tool"}), ("AsyncHook", {"block_loop", "sync"})]
)
def test_any_tool_may_need_the_loop(node: FakeNode, tmp_path: Path, adapter: str, tools: set[str]) -> None:
    configure(node)
    link, _ = node.start(f"{ADAPTER}.{adapter}", SNAKEPIT_WORKER_SLOTS="4")
    holds(tmp_path, 1)[0].start(link, "block_loop")
    assert reports(link, tools)


@pytest.mark.parametrize("concurrency", ["thread", "asyncio"])
def test_the_log_names_the_blocking_line(node: FakeNode, tmp_path: Path, concurrency: str) -> None:
    log = tmp_path / "log"
    with log.open("wb") as node.stderr:
        link = start(node, tmp_path, concurrency)
    holds(tmp_path, 1)[0].start(link, "block_loop")
    wait_until(lambda: re.search(r"blocks the event loop at \S+/tests/\S+\.py:\d+, ", log.read_text()))


def test_a_call_may_block_the_loop_of_its_only_slot(node: FakeNode, tmp_path: Path) -> None:
    configure(node)
    link, _ = node.start(ADAPTER, SNAKEPIT_WORKER_SLOTS="1")
    holds(tmp_path, 1)[0].start(link, "block_loop")
    time.sleep(1)
    assert not last_heartbeat(link).blocked_tools
