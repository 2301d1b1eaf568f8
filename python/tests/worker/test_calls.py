"""Tests of calls, results and errors with a real worker process."""

from __future__ import annotations

import json
import platform

import pytest

import snakepit
from tests.support.fake_node import FakeNode, Link, drain
from tests.support.waiting import WAIT_S, Gate


def test_hello_describes_the_worker(link: Link) -> None:
    hello = link.hello
    assert (hello.protocol, hello.worker_id, hello.adapter) == (1, "w1", "tests.support.tools")
    assert (hello.slots, hello.credits) == (1, 66)
    assert hello.python_version == platform.python_version()
    assert hello.sdk_version == snakepit.__version__
    specs = {spec.name: spec for spec in hello.tools}
    assert "not_a_tool" not in specs
    echo = specs["echo"]
    assert echo.description == "Give it back."
    assert dict(echo.metadata) == {"idempotent": "true", "cost": "low"}
    assert [(p.name, p.type, p.required) for p in echo.parameters] == [
        ("value", "any", False),
        ("factor", "integer", False),
    ]
    assert specs["ran"].description == "The calls that have run so far."
    assert specs["count"].supports_streaming
    assert not echo.supports_streaming
    assert [p.name for p in specs["put"].parameters] == ["name", "value"]
    assert [p.name for p in specs["look"].parameters] == ["name"]


@pytest.mark.parametrize("value", [None, True, 2**80, 1.5, "ä", b"\0\xff", [1, {"a": [None]}], {"b": b"x"}])
def test_values_round_trip(link: Link, value: object) -> None:
    returned = link.ask("echo", value=value)
    assert returned == value
    assert type(returned) is type(value)


def test_batch_results_are_sent_in_batches(link: Link) -> None:
    sequences = link.call_many([("echo", {"value": n}) for n in range(64)])
    assert [link.value(sequence) for sequence in sequences] == list(range(64))
    result_messages = [m for m in link.messages if m.HasField("results")]
    assert len(result_messages) < 64
    assert all(len(m.results.results) <= 64 for m in result_messages)


def test_heartbeats_continue_during_a_sync_tool(link: Link, gate: Gate) -> None:
    held = link.call("hold", gate=gate.path)
    assert link.wait(lambda: any(m.heartbeat.running == 1 for m in link.messages))
    assert link.beats(2)
    gate.open()
    link.value(held)
    assert any(m.heartbeat.rss_bytes > 1_000_000 for m in link.messages)


def test_exceptions_become_error_results(link: Link) -> None:
    error = link.error(link.call("fail"))
    assert (error.type, error.message) == ("ValueError", "as asked")
    assert 'raise ValueError("as asked")' in error.traceback
    assert "snakepit/worker/" not in error.traceback
    assert error.hint == ""
    assert link.error(link.call("fail_with_hint")).hint == "take smaller batches"
    assert link.error(link.call("leave")).type == "SystemExit"
    unknown = link.error(link.call("echo", nonsense=1))
    assert (unknown.type, unknown.traceback) == ("TypeError", "")
    deep = link.error(link.call("deep", levels=200))
    assert deep.type == "Invalid"
    assert "nested more than 100 deep" in deep.message
    missing = link.error(link.call("missing"))
    assert missing.type == "ToolNotFound"
    assert "tests.support.tools has" in missing.message
    assert link.ask("echo", value="still here") == "still here"


def test_objects_in_results(link: Link) -> None:
    assert link.ask("objects") == {
        "point": [1, [2]],
        "day": "2024-02-29",
        "set": [1],
        "bytes": b"x",
        "nan": {"deep": [float("inf")]},
    }
    chunks = link.call("stream_objects", stream=True)
    assert link.result(chunks).success
    assert json.loads(link.chunks[chunks][0].data) == [1, "2024-02-29"]
    assert link.chunks[chunks][0].is_final
    unsupported = link.error(link.call("odd"))
    assert unsupported.type == "Invalid"
    assert unsupported.message.startswith("result is of type object, which has no JSON form")
    assert link.error(link.call("odd", stream=True)).message.startswith("chunk is of type object")


def test_arrays_in_results_with_objects(link: Link) -> None:
    arrays = link.ask("arrays")
    assert arrays["array"] == [[1.0, float("inf")], [2.0, 3.0]]
    assert arrays["scalar"] == 7
    assert arrays["date"] == ["2024-02-29"]
    assert arrays["path"] == "a/b"


def test_result_is_too_large() -> None:
    node = FakeNode(message_bytes_max=100_000)
    try:
        link, _ = node.start()
        assert link.ask("big", size=90_000) == "x" * 90_000
        error = link.error(link.call("big", size=200_000))
        assert error.type == "Exhausted"
        assert "100000" in error.message
    finally:
        node.close()


def test_more_calls_than_credits_are_refused(node: FakeNode) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_CREDITS="2")
    sequences = link.call_many([("nap", {"ms": 0})] * 3)
    assert link.error(sequences[2]).type == "Exhausted"
    assert link.value(sequences[1])


def test_slots_run_in_parallel(node: FakeNode) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="3")
    names = {link.value(sequence) for sequence in link.call_many([("meet", {})] * 3)}
    assert len(names) == 3


def test_async_tools_share_the_slots(node: FakeNode, gate: Gate) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="2")
    link.call_many([("hold_async", {"gate": gate.path})] * 2)
    third = link.call("echo", value=1)
    assert link.runs(2)
    assert link.beats(2)
    assert third not in link.results
    gate.open()
    assert link.value(third) == 1


def test_thread_sensitive_tools_share_a_thread(node: FakeNode) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="3")
    names = {link.value(sequence) for sequence in link.call_many([("where", {"ms": 20})] * 6)}
    assert names == {"MainThread"}


def test_result_is_sent_before_a_slow_call_ends(link: Link, gate: Gate) -> None:
    quick = [("echo", {"value": n}) for n in range(20)]
    for sequence in link.call_many(quick):
        link.value(sequence)
    *sequences, slow = link.call_many([*quick, ("hold", {"gate": gate.path})])
    for sequence in sequences:
        link.value(sequence)
    assert slow not in link.results


def test_printed_text_goes_to_standard_error(node: FakeNode) -> None:
    link, worker = node.start()
    link.ask("say", text="hello from the tool")
    drain(link)
    stdout, stderr = worker.communicate(timeout=WAIT_S)
    assert stdout == b""
    assert b"hello from the tool" in stderr
