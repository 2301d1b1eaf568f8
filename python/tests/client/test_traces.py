"""Tests that an uncaught error shows only the caller's lines and the message."""

from __future__ import annotations

import asyncio
import os
import traceback
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import snakepit
from snakepit import errors
from snakepit._client._traces import shorten
from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import WAIT_S


@pytest.fixture
def client(node: FakeNode) -> Iterator[snakepit.Client]:
    with snakepit.connect(f"unix:{node.socket}", timeout_s=WAIT_S) as client:
        yield client


def functions(error: BaseException) -> list[str]:
    """The functions in the traceback, the innermost last."""
    return [frame.name for frame in traceback.extract_tb(error.__traceback__)]


def printed(error: BaseException) -> str:
    return "".join(traceback.format_exception(error))


def _failing(session: snakepit.Session, client: snakepit.Client) -> list[Callable[[], Any]]:
    missing_session = client.session("gone")

    def assign() -> None:
        session["x"] = object()

    def assign_in_missing_session() -> None:
        missing_session["x"] = 1

    return [
        lambda: session["missing"],
        assign,
        assign_in_missing_session,
        lambda: session.set("missing", 1),
        lambda: dict(missing_session),
        lambda: list(missing_session.iter_variables()),
        lambda: len(missing_session),
        lambda: session.programs["missing"],
        lambda: client.call("t", x=object()),
        lambda: session.optimize("missing").__enter__(),
        lambda: next(missing_session.watch()),
        lambda: snakepit.connect("127.0.0.1"),
        lambda: snakepit.Client("127.0.0.1"),
    ]


def test_errors_show_only_the_callers_lines(client: snakepit.Client) -> None:
    for attempt in _failing(client.create_session("s"), client):
        with pytest.raises(errors.SnakepitError) as caught:
            attempt()
        expected = ["test_errors_show_only_the_callers_lines", attempt.__name__]
        assert functions(caught.value) == expected, printed(caught.value)
        assert printed(caught.value).count("Traceback") == 1, printed(caught.value)


def test_errors_of_the_async_client(node: FakeNode) -> None:
    async def run() -> None:
        async with snakepit.connect_async(f"unix:{node.socket}") as client:
            session = await client.create_session("s")
            for attempt in (
                session.variable("missing"),
                session.put("x", object()),
                client.session("gone").info(),
                anext(aiter(client.session("gone").items())),
            ):
                with pytest.raises(errors.SnakepitError) as caught:
                    await attempt
                traceback_text = printed(caught.value)
                assert functions(caught.value)[0] == "run", traceback_text
                assert not any(
                    "snakepit/_client/_ops" in line or "grpc/" in line for line in traceback_text.splitlines()
                )
                assert traceback_text.count("Traceback") == 1

    asyncio.run(run())


def test_frames_of_the_callers_functions_are_kept(client: snakepit.Client) -> None:
    session = client.create_session("s")
    session["x"] = 1

    def double(value: int) -> int:
        return value * int(session["missing"])

    with pytest.raises(snakepit.VariableNotFoundError) as caught:
        session.change("x", double)
    assert functions(caught.value)[-1] == "double"

    class Broken:
        def to_dict(self) -> dict[str, Any]:
            raise RuntimeError("no model")

    with pytest.raises(errors.Invalid) as refused:
        session["x"] = Broken()
    assert functions(refused.value.__cause__ or refused.value) == ["to_dict"]

    try:
        os.environ["MISSING"]
    except KeyError:
        with pytest.raises(snakepit.VariableNotFoundError) as during:
            session["missing"]
    assert isinstance(during.value.__context__, KeyError)
    assert "During handling" in printed(during.value)


def test_tool_error_shows_the_tools_lines(node: FakeNode, client: snakepit.Client) -> None:
    trace = 'Traceback (most recent call last):\n  File "t.py", line 1, in f\nValueError: as asked\n'

    def fail(_: str) -> None:
        error: Any = ValueError("as asked")
        error.traceback = trace
        raise error

    node.bridge.tools["f"] = fail
    with pytest.raises(snakepit.ToolError) as caught:
        client.call("f")
    assert functions(caught.value) == ["test_tool_error_shows_the_tools_lines"]
    assert printed(caught.value).endswith(f"ToolError: ValueError: as asked\n\nIn the tool:\n{trace}")


def test_session_error_inside_a_tool(link: Link) -> None:
    error = link.error(link.call("look", name="missing", session="s1"))
    assert error.type == "VariableNotFoundError"
    assert error.traceback.count("File ") == 1
    assert "return ctx[name]" in error.traceback


def test_failing_async_hook_of_a_sync_tool(node: FakeNode) -> None:
    link, _ = node.start("tests.support.adapters.Unready")
    error = link.error(link.call("count"))
    assert error.traceback.count("File ") == 1
    assert 'raise RuntimeError("no model")' in error.traceback


def test_cyclic_exception_chain() -> None:
    first, second = errors.Invalid("a"), errors.Invalid("b")
    first.__context__, second.__context__ = second, first
    first.__cause__ = second.__cause__ = first
    shorten(first)
    assert printed(first).endswith("Invalid: a\n")
