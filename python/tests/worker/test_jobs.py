"""What a worker does in attempts of jobs, and with nodes that do not know jobs."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto import worker_v1_pb2 as wire
from snakepit._values import _encoding
from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import Gate

ATTEMPT = {"job": wire.JobAttempt(id="j@s", attempt=1, idempotency_key="k")}


@pytest.fixture(scope="module")
def link() -> Iterator[Link]:
    node = FakeNode()
    try:
        yield node.start("tests.client.job_tools")[0]
    finally:
        node.close()


def start(link: Link, tool: str, fields: dict[str, Any], session: str = "", **arguments: Any) -> int:
    return link.call_many([(tool, arguments)], session=session, fields=[fields])[0]


def progress(link: Link, sequence: int) -> list[Any]:
    items = (item for message in link.messages for item in message.results.progress)
    return [_encoding.decode(item.value) for item in items if item.sequence == sequence]


def test_the_description_has_the_rules_of_durable_tools(link: Link) -> None:
    rules = {spec.name: spec.durable for spec in link.hello.tools if spec.HasField("durable")}
    assert rules == {
        "durable_count": pb.Durable(),
        "serial_count": pb.Durable(serial=True),
        "stubborn": pb.Durable(retries=2, retry_delay_ms=0),
        "turn": pb.Durable(serial=True, retries=1, retry_delay_ms=200),
    }


def test_a_durable_tool_runs_only_as_a_job_or_a_stream(link: Link) -> None:
    result = link.result(start(link, "turn", {}, "s", text="a"))
    assert (result.error.type, result.commit) == ("Refused", b"")
    assert link.error(link.call("serial_count", stream=True, to=1)).type == "Refused"
    assert link.result(link.call("durable_count", stream=True, to=1)).success


def test_jobs_travel_with_the_changes_and_end_a_chain(link: Link) -> None:
    values = wire.SessionValues(state=pb.SessionState(created_ms=1), complete=True)
    links = [{"values": values, "chain": 1, "link": number} for number in (1, 2)]
    first, second = link.call_many([("place", {})] * 2, session="s", fields=links)
    commit = sessions.CommitRequest.FromString(link.result(first).commit)
    assert [change.name for change in commit.changes] == ["placed"]
    assert [(job.name, job.tool) for job in commit.submits] == [(link.value(first), "echo")]
    assert link.result(second).not_begun
    assert link.result(start(link, "place", {}, "s", fails=True)).commit == b""


def test_all_items_arrive_before_the_result(link: Link) -> None:
    sequence = start(link, "count", ATTEMPT, to=2000)
    assert link.result(sequence).metadata["items"] == "2000"
    assert progress(link, sequence) == [{"at": number} for number in range(1, 2001)]


@pytest.mark.parametrize("tool", ["count", "count_async"])
def test_a_blocked_generator_holds_back_neither_its_items_nor_heartbeats(
    link: Link, gate: Gate, tool: str
) -> None:
    sequence = start(link, tool, ATTEMPT, to=500, gate=gate.path)
    assert link.wait(lambda: len(progress(link, sequence)) == 500)
    assert link.beats(2)
    gate.open()
    assert link.result(sequence).success


@pytest.mark.parametrize("tool", ["endless", "endless_async"])
def test_a_cancelled_generator_ends_at_its_next_item(link: Link, tool: str, tmp_path: Path) -> None:
    sequence = start(link, tool, ATTEMPT, closed=str(tmp_path / "closed"))
    assert link.wait(lambda: progress(link, sequence))
    link.cancel(sequence)
    assert link.error(sequence).type == "Cancelled"
    assert (tmp_path / "closed").exists()


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("tool", ["lazy", "lazy_async", "lazy_expression"])
def test_an_iterator_that_is_no_generator_fails_for_good(link: Link, tool: str, is_async: bool) -> None:
    sequence = start(link, tool, ATTEMPT, is_async=is_async)
    error = link.error(sequence)
    assert (error.type, error.no_retry, progress(link, sequence)) == ("Invalid", True, [])
    assert "return a list" in error.hint


def test_a_generator_from_an_async_tool_keeps_its_result(link: Link) -> None:
    assert link.value(start(link, "wrapped_generator", ATTEMPT)) == "result"


def test_a_tool_that_catches_its_deadline_does_not_succeed(link: Link) -> None:
    [sequence] = link.call_many([("catches_its_end", {})], deadline_ms=200, fields=[ATTEMPT])
    assert link.result(sequence).deadline_passed


def test_a_generator_ends_at_its_deadline(link: Link, tmp_path: Path) -> None:
    sequence = link.call_many(
        [("endless", {"closed": str(tmp_path / "x")})], deadline_ms=50, fields=[ATTEMPT]
    )[0]
    assert link.result(sequence).deadline_passed


def test_a_missing_session_is_final_but_only_jobs_say_so(link: Link) -> None:
    assert link.error(start(link, "unsendable", ATTEMPT)).no_retry
    assert not link.error(start(link, "next_day", {})).no_retry
