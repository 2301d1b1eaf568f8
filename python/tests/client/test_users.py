"""Tests of clients that act for several users: who changed what, according to the event log."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from typing import Any

import pytest

from snakepit import CallOptions, LocalCluster, errors
from tests.support import surfaces
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with local_cluster(adapter="tests.support.user_tools", workers=1) as cluster:
        yield cluster


@pytest.fixture(scope="module", params=["sync", "async"])
def service(node: LocalCluster, request: pytest.FixtureRequest) -> Iterator[Any]:
    """The client of a web service."""
    yield from surfaces.connect(request.param, node.endpoints, principal="web", timeout_s=60)


def test_log_names_the_user_of_each_change(service: Any) -> None:
    session = service.create_session(f"s-{uuid.uuid4().hex}")
    ann = session.with_options(principal="ann").with_options(timeout_s=WAIT_S)
    session.put("a", 1)
    ann.put("b", 1)
    service.call("write", session, options=CallOptions(principal="Zoë"), name="c")
    service.call_with("write_async", {"name": "d"}, session, principal="bob")
    service.call("write", ann, name="e")
    service.call("write", ann, options=CallOptions(principal="bob"), name="f")
    assert list(service.stream("write_stream", session, options=CallOptions(principal="bob"), name="g")) == [
        1
    ]
    assert list(service.stream("write_stream", ann, name="h")) == [1]
    service.call("write", session, name="i")
    users = ["web", "ann", "Zoë", "bob", "ann", "bob", "bob", "ann", "web"]
    changes = list(service.log(session=session, events=["VariableRegistered"]))
    assert [event.cause.principal for event in changes] == users
    assert [event.cause.tool for event in changes[2:4]] == ["write", "write_async"]

    def calls() -> list[str]:
        records = [
            call
            for event in service.log(events=["CallsRecorded"])
            for call in event.change["calls"]
            if call.get("session_id") == session.id
        ]
        return [call["principal"] for call in sorted(records, key=lambda call: int(call["started_ms"]))]

    # Calls are recorded in batches, after their answers.
    wait_until(lambda: len(calls()) == 7)
    assert calls() == users[2:]


def test_principal_can_be_an_argument_of_a_tool(service: Any) -> None:
    assert service.call("greet", principal="ann").value == "hello ann"
    assert service.call_with("greet", {"principal": "ann"}, principal="bob").value == "hello ann"


def test_principal_must_be_text(service: Any) -> None:
    with pytest.raises(errors.Invalid, match=r"principal is a int; pass a string"):
        service.session("s").with_options(principal=7)
    with pytest.raises(errors.Invalid, match="principal is a int"):
        service.call("greet", options=CallOptions(principal=7))  # type: ignore[arg-type]
