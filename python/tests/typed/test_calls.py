"""Tests of calls that get the tool as a function."""

from __future__ import annotations

import asyncio
import functools
import pickle
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, get_args

import pytest

import snakepit
from snakepit import CallOptions, JobOptions, errors, testing, tool
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.typed import tools, uses
from tests.typed.tools import Point


@pytest.fixture
def client() -> Iterator[Any]:
    # A typed pool would find wrong results before the caller does.
    with testing.connect(tools, typed_results=False) as client:
        yield client


async def _right_async(client: snakepit.AsyncClient) -> None:
    async with client:
        await uses.right_async(client)


def test_right_uses_in_memory(client: Any) -> None:
    uses.right(client)
    uses.right_method()
    asyncio.run(_right_async(testing.connect_async(tools)))


@needs_nodes
def test_right_uses_on_a_node() -> None:
    with local_cluster(adapter=tools, workers=1) as cluster, cluster.connect() as client:
        uses.right(client)
        asyncio.run(_right_async(snakepit.connect_async(cluster.endpoints)))
        once = CallOptions(idempotency_key="once").bind(tools.origin)
        assert [client.call(once).recorded for _ in range(2)] == [False, True]
        with pytest.raises(errors.NotFound):
            list(client.stream(CallOptions(pool="missing").bind(tools.hop)))


def test_a_wrong_result_says_that_the_tool_did_run(client: Any) -> None:
    with pytest.raises(errors.WrongResult) as raised:
        client.call(tools.claim, value={"x": "1"})
    error = pickle.loads(pickle.dumps(raised.value))
    assert str(error) == 'the tool claim did run, but its result["x"] is of type str, not float'
    assert (error.value, error.maybe_done) == ({"x": "1"}, True)


def test_a_job_with_a_wrong_result_has_succeeded(client: Any) -> None:
    job = client.submit(tools.claim, value=1)
    with pytest.raises(errors.WrongResult) as raised:
        job.result()
    assert (raised.value.value, raised.value.job_id, job.status().state) == (1, job.id, "succeeded")


def test_a_wrong_item_ends_its_stream(client: Any) -> None:
    stream = client.stream(tools.claim_each, values=[Point(1), 2, Point(3)])
    assert next(stream) == Point(1)
    with pytest.raises(errors.WrongResult):
        next(stream)
    assert list(stream) == []


def _opaque() -> list[complex]:
    return []


def _unknown() -> Missing: ...  # type: ignore[name-defined] # noqa: F821


def _iterable() -> Iterable[int]:
    yield 1


def _lecture(session: str = "morning") -> None: ...


@pytest.mark.parametrize(
    ("function", "positional", "named", "message"),
    [
        (_opaque, (), {}, "was not called: its result has the type complex"),
        (_unknown, (), {}, "Missing, which is not known at run time"),
        (_iterable, (), {}, "must have the type Iterator"),
        (_lecture, (), {}, "has an argument named session"),
        (tool(functools.partial(tools.claim, value=1)), (), {}, "has no name"),
        (tools.step, (1, 2), {}, "got 2 arguments by position, but takes 1"),
        (tools.step, (1,), {"rate": 1}, "got the argument rate twice"),
        (tools.step, (1,), {"timeout_s": 1}, "takes no argument timeout_s"),
        (JobOptions().bind(tools.origin), (), {}, "is bound to JobOptions"),
        (CallOptions().bind(tools.origin), (), {"options": CallOptions()}, "were passed twice"),
    ],
)
def test_refusals_before_the_call(
    client: Any, function: Any, positional: Any, named: Any, message: str
) -> None:
    with pytest.raises(errors.Invalid, match=message):
        client.call(function, None, *positional, **named)


def test_calls_by_name_take_no_arguments_by_position(client: Any) -> None:
    for method in (client.call, client.stream, client.submit):
        with pytest.raises(TypeError, match="must be keywords"):
            method("walk", None, 1)


def test_other_callables() -> None:
    def unmarked():  # type: ignore[no-untyped-def]
        return Point(1)

    partial = tool(name="far")(functools.partial(tools.move, by=9))
    with testing.connect([unmarked, partial]) as client:
        assert client.call(unmarked).value == {"x": 1}
        assert client.call(partial, None, Point(1)).value == Point(10)


def test_a_bound_tool_is_still_a_function() -> None:
    assert CallOptions().bind(tools.move)(Point(1), by=2) == Point(3)


def test_pickles_find_the_base_of_adapters() -> None:
    assert pickle.loads(b"csnakepit._tools._adapter\nAdapter\n.") is snakepit.Adapter


def test_the_literal_has_all_types_of_the_manual() -> None:
    table = (
        (Path(__file__).parents[3] / "docs/reference/encoding.md")
        .read_text()
        .partition("## Variable types")[2]
    )
    cells = " ".join(re.findall(r"(?m)^\|(.*?)\|", table))
    assert set(re.findall(r"`(\w+)`", cells)) == set(get_args(snakepit.VariableType))


def test_a_submit_takes_the_options_that_are_no_parameters(client: Any) -> None:
    job = client.submit(JobOptions(retries=1).bind(tools.clash), None, 1, pool="a", timeout_s=0, job_name="n")
    assert (job.name, job.result()) == ("n", (1, "a", 0))
    assert client.submit(tools.origin, delay_s=60, job_name=None).status().state == "waiting"
    with pytest.raises(errors.Invalid, match="job_name is empty"):
        client.submit(tools.origin, job_name="")


def test_a_keyword_that_is_no_option_is_explained(client: Any) -> None:
    def flexible(**arguments: int) -> dict[str, int]:
        return arguments

    with pytest.raises(errors.Invalid, match=r"no argument countdown; the options of a job are .*delay_s"):
        client.submit(tools.origin, countdown=60)
    with snakepit.testing.connect([flexible]) as other:
        with pytest.raises(errors.Invalid, match=r"delay_s could be an option or an argument.*options="):
            other.submit(flexible, delay_s=60)
        assert other.submit(JobOptions().bind(flexible), delay_s=60).result() == {"delay_s": 60}
