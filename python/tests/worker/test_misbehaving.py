"""Whatever a tool does, it gets an answer and its worker keeps serving, in every concurrency mode."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest

import snakepit
from snakepit._proto import worker_v1_pb2 as wire
from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import WAIT_S

ADAPTER = "tests.worker.misbehaving_tools"
CROWD = 50
MANY = {"SNAKEPIT_WORKER_SLOTS": str(CROWD), "SNAKEPIT_WORKER_CREDITS": str(2 * CROWD)}
MODES = {
    "one slot": {},
    "thread": {**MANY, "SNAKEPIT_WORKER_CONCURRENCY": "thread"},
    "thread-sensitive": {**MANY, "SNAKEPIT_THREAD_SENSITIVE": "1"},
    "asyncio": {**MANY, "SNAKEPIT_WORKER_CONCURRENCY": "asyncio"},
}
JOB = [{"job": wire.JobAttempt(id="j@s", attempt=1)}]

# What a tool does, and the type of its error; empty if it succeeds.
ANY_TOOL = {
    "exit": "SystemExit",
    "interrupt": "KeyboardInterrupt",
    "cancelled": "CancelledError",
    "unprintable": "Unprintable",
    "frozen cause": "Invalid",
    "recursion": "RecursionError",
    "set context": "",
}
SYNC_TOOL = {"exit in own loop": "SystemExit", "exit in returned coroutine": "SystemExit"}
ASYNC_TOOL = {
    "exit in subtask": "SystemExit",
    "exit in task group": "SystemExit",
    "exit in thread": "SystemExit",
    "exit in callback": "",
    "stop iteration in thread": "RuntimeError",
    "stop loop": "",
    "cancel all tasks": "",
}
# Sync tools come first, because the first async call ends inline calls.
TABLE = {"misbehave": ANY_TOOL | SYNC_TOOL, "misbehave_async": ANY_TOOL | ASYNC_TOOL}


@pytest.fixture(scope="module")
def links() -> Iterator[dict[str, Link]]:
    with contextlib.closing(FakeNode()) as node:
        node.stderr = subprocess.DEVNULL
        links = {mode: node.start(ADAPTER, **settings)[0] for mode, settings in MODES.items()}
        node.token = ""
        arguments = f"{ADAPTER!r}, 'unix:{node.socket}', name='x', slots={CROWD}"
        program = f"import snakepit; snakepit.serve({arguments}).wait()"
        node.workers.append(subprocess.Popen([sys.executable, "-c", program]))
        links["external"] = node.links.get(timeout=WAIT_S)
        yield links


@pytest.mark.parametrize("mode", [*MODES, "external"])
def test_a_misbehaving_tool_affects_only_its_own_call(links: dict[str, Link], mode: str) -> None:
    link = links[mode]
    for tool, cases in TABLE.items():
        for how, error_type in cases.items():
            culprit, *bystanders = link.call_many([(tool, {"how": how}), *[(tool, {"how": ""})] * 6])
            assert link.result(culprit).error.type == error_type, how
            assert {link.value(call) for call in bystanders} == {"from the import"}, how
    assert link.ask("misbehave", how="") == "from the import"


@pytest.mark.parametrize("mode", ["thread", "asyncio", "external"])
def test_every_slot_can_block_in_a_thread(links: dict[str, Link], mode: str) -> None:
    calls = links[mode].call_many([("meet_in_thread", {})] * CROWD)
    assert {links[mode].value(call) for call in calls} == set(range(CROWD))


def test_threads_are_reused_until_more_are_needed(links: dict[str, Link]) -> None:
    link = links["thread"]
    assert {link.value(call) for call in link.call_many([("meet", {})] * CROWD)} == set(range(CROWD))
    # A call can arrive just before the previous call's thread is idle.
    assert len({link.ask("thread_name") for _ in range(2 * CROWD)}) < CROWD // 2


def items(link: Link, call: int) -> list[int]:
    return [it.number for message in link.messages for it in message.results.progress if it.sequence == call]


@pytest.mark.parametrize("mode", ["one slot", "thread"])
def test_a_thread_sensitive_generator_is_interrupted_on_its_thread(links: dict[str, Link], mode: str) -> None:
    link = links[mode]
    (call,) = link.call_many([("falls_silent", {})], fields=JOB)
    assert link.error(call).message == "the job has yielded nothing for 0.2 s"
    (call,) = link.call_many([("stoppable", {})], fields=JOB)
    assert link.wait(lambda: items(link, call))
    link.send(wire.ToWorker(cancel=wire.Cancel(sequences=[call], unless_begun=True, is_stop=True)))
    assert link.value(call) == 8


def test_a_stop_reaches_the_other_threads_of_a_thread_sensitive_tool(links: dict[str, Link]) -> None:
    link = links["thread"]
    (call,) = link.call_many([("stoppable_in_thread", {})], fields=JOB)
    assert link.wait(lambda: items(link, call))
    link.send(wire.ToWorker(cancel=wire.Cancel(sequences=[call], unless_begun=True, is_stop=True)))
    assert link.value(call) == "stopped"


@pytest.mark.parametrize("tool", ["frames", "frames_async"])
def test_a_generator_that_outruns_the_connection_loses_nothing(links: dict[str, Link], tool: str) -> None:
    link = links["thread"]
    (call,) = link.call_many([(tool, {})], fields=JOB)
    assert link.result(call).metadata["last_item"] == "1"
    assert items(link, call) == list(range(1, 13))


@pytest.mark.parametrize("mode", ["one slot", "thread"])
def test_stray_errors_do_not_reveal_sealed_data(node: FakeNode, tmp_path: Path, mode: str) -> None:
    log = tmp_path / "log"
    with log.open("wb") as node.stderr:
        link, _ = node.start(ADAPTER, **MODES[mode])

    def visible_output(session: str, text: str) -> str:
        start = len(log.read_text())
        link.ask("leave_errors", session=session, text=text)
        stranger = link.result(link.call("collect_garbage"))
        return log.read_text()[start:] + stranger.stderr

    plain = visible_output("plain", "haystack")
    sealed = visible_output("sealed:s", "needle")
    assert "needle" not in sealed
    for kind in ("KeyError", "SystemExit", "IndexError", "FileNotFoundError", "UserWarning", "OverflowError"):
        assert any(kind in line and "haystack" in line for line in plain.splitlines()), kind
        assert kind in sealed


@pytest.mark.parametrize(
    ("module", "owner", "method", "tool"),
    [
        ("_runner", "Runner", "run", "misbehave"),
        ("_runner", "Runner", "run_async", "misbehave_async"),
        ("_scheduling._dispatcher", "Dispatcher", "accept", "misbehave"),
        ("_scheduling._dispatcher", "Dispatcher", "loop_blocker", "misbehave"),
        ("_scheduling._placement", "Placement", "release", "misbehave"),
    ],
)
def test_an_internal_error_ends_the_worker(
    node: FakeNode, module: str, owner: str, method: str, tool: str
) -> None:
    link, worker = node.start(ADAPTER, **MODES["thread"])
    call = link.call("break_runtime", module=module, owner=owner, method=method)
    assert link.wait(lambda: call in link.results or link.ended)
    link.call(tool, how="")
    assert b"CRITICAL snakepit.worker: internal error on thread" in worker.communicate(timeout=WAIT_S)[1]
    assert worker.returncode == 1


def test_an_exit_in_initialize_reaches_the_caller_of_serve(node: FakeNode) -> None:
    module = ModuleType("exits")
    vars(module).update(initialize=lambda: sys.exit(2), one=snakepit.tool(name="one")(lambda: 1))
    with pytest.raises(SystemExit):
        snakepit.serve(module, f"unix:{node.socket}", name="exits")
