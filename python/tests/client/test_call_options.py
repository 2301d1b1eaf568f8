"""Tests of the options of a call: as one object, and by name, in both clients."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from typing import Any

import grpc
import pytest

from snakepit import CallOptions, errors
from snakepit._client._ops import tools
from tests.support import surfaces
from tests.support.fake_node import FakeNode
from tests.support.waiting import FOREVER_S, WAIT_S

TEXTS = {"pool": "gpu", "idempotency_key": "k", "correlation_id": "run-7"}
SENT = {**TEXTS, "idempotent": "true", "unit": "m"}


@pytest.fixture(params=["sync", "async"])
def client(node: FakeNode, request: pytest.FixtureRequest) -> Iterator[Any]:
    node.bridge.tools["echo"] = lambda _, **arguments: arguments
    yield from surfaces.connect(request.param, f"unix:{node.socket}", timeout_s=WAIT_S)


def _sent(node: FakeNode) -> tuple[dict[str, str], str]:
    """The options that the node received with the last call: the metadata and the request id."""
    return dict(node.bridge.requests[-1][1].metadata), node.bridge.metadata[-1][1]["x-snakepit-request-id"]


def test_options_by_name_are_no_arguments(node: FakeNode, client: Any) -> None:
    options = {
        **TEXTS,
        "idempotent": True,
        "request_id": "r1",
        "metadata": {"unit": "m"},
        "timeout_s": WAIT_S,
    }
    assert client.call("echo", "s1", **options, x=1).value == {"x": 1}
    assert _sent(node) == (SENT, "r1")
    assert client.call_with("echo", {"x": 1, "pool": 2}, "s1", **options).value == {"x": 1, "pool": 2}
    assert _sent(node) == (SENT, "r1")


def test_with_an_object_all_names_are_arguments(node: FakeNode, client: Any) -> None:
    arguments = {"pool": "a", "timeout_s": 5, "metadata": {"a": 1}}
    assert client.call("echo", options=CallOptions(pool="gpu"), **arguments).value == arguments
    assert _sent(node)[0] == {"pool": "gpu"}
    assert client.call_with("echo", {}, options=CallOptions(pool="gpu"), idempotent=True).value == {}
    assert _sent(node)[0] == {"pool": "gpu", "idempotent": "true"}


def test_time_limit_by_name(node: FakeNode, client: Any) -> None:
    ended = threading.Event()
    node.bridge.tools["wait"] = lambda _: ended.wait(FOREVER_S)
    # A limit that passes while the client connects gives another error.
    client.ping()
    try:
        with pytest.raises(errors.Unknown):
            client.call("wait", timeout_s=0.2)
    finally:
        ended.set()


def test_arguments_that_cannot_be_options(client: Any) -> None:
    arguments = {"pool": 1, "timeout_s": None, "idempotency_key": 3, "x": 1}
    assert client.call("echo", **arguments).value == arguments
    with pytest.raises(errors.Invalid, match=r"pool can only be an argument, so idempotency_key .*options="):
        client.call("echo", pool=1, idempotency_key="k")


def test_an_unknown_option_lists_the_valid_ones(client: Any) -> None:
    for method in (client.call_with, client.stream_with, client.submit_with):
        with pytest.raises(TypeError, match=r"no option timeout; hint: did you mean timeout_s\? .*pool"):
            method("echo", {}, timeout=1)


def test_options_of_streams(client: Any) -> None:
    assert list(client.stream("count", pool="gpu", timeout_s=WAIT_S)) == [0, 1, 2]
    options, arguments = tools.separate_options(
        tools.DEFAULT_OPTIONS, {"pool": "gpu", "idempotency_key": "k", "x": 1}, stream=True
    )
    assert (options, arguments) == (CallOptions(pool="gpu"), {"idempotency_key": "k", "x": 1})


def test_arguments_named_session_and_options(node: FakeNode, client: Any) -> None:
    named = {"session": "morning", "options": {"timeout_s": 5}}
    assert client.call_with("echo", named).value == named
    assert list(client.stream_with("count", named, pool="gpu")) == [0, 1, 2]
    node.bridge.fail_next.append((grpc.StatusCode.NOT_FOUND, "Session not found: morning"))
    with pytest.raises(errors.SessionNotFoundError) as missing:
        client.call("echo", session="morning")
    assert "use call_with" in missing.value.hint
    with pytest.raises(errors.Invalid, match=r"options is a dict; .*CallOptions.*use call_with"):
        client.call("echo", options={"timeout_s": 5})
    with pytest.raises(errors.Invalid, match=r"session is a dict; .*use call_with"):
        client.stream("echo", session={"id": 1})
