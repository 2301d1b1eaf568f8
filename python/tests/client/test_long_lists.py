"""Lists and sessions that are too large for one response, while others change them."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import subprocess
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import snakepit
from snakepit import AsyncSession, LocalCluster, Session, Transaction, errors
from snakepit_bridge import SessionContext
from tests.client import list_tools
from tests.support import surfaces
from tests.support.real_nodes import bridge_stub, local_cluster, needs_nodes
from tests.support.waiting import WAIT_S

pytestmark = needs_nodes

CHAT = [f"{n:02}".ljust(900, "x") for n in range(20)]
YEAR_S = 365 * 24 * 3600


@pytest.fixture(scope="module")
def low_node() -> Iterator[LocalCluster]:
    environment = {
        "SNAKEPIT_LIMITS__VALUE_BYTES_MAX": "1024",
        "SNAKEPIT_LIMITS__MESSAGE_BYTES_MAX": "65536",
        "SNAKEPIT_SESSION__DEFAULT_TTL_S": str(YEAR_S),
    }
    with local_cluster(adapter=list_tools, workers=1, environment=environment) as cluster:
        yield cluster


@pytest.fixture
def client(low_node: LocalCluster) -> Iterator[snakepit.Client]:
    with low_node.connect(timeout_s=WAIT_S) as client:
        yield client


@pytest.fixture
def session(client: snakepit.Client) -> Session:
    session = client.create_session(f"s-{uuid.uuid4()}")
    for item in CHAT:
        session.append("chat", item)
    return session


class Between:
    """A transport that lets another caller act after each response."""

    def __init__(self, inner: Any, act: Callable[[int], object]) -> None:
        self.inner, self.act = inner, act
        self.requests: list[str] = []

    def unary(self, method: Any, request: Any, **options: Any) -> Any:
        response = self.inner.unary(method, request, **options)
        self.requests.append(method.name)
        assert len(self.requests) < 1000
        self.act(len(self.requests))
        return response

    def stream(self, method: Any, request: Any, **options: Any) -> Any:
        return self.inner.stream(method, request, **options)


def disturbed(session: Session, act: Callable[[int], object]) -> Session:
    return Session(Between(session._sender.transport, act), session.id)


def in_transaction(session: Session, function: Callable[[Transaction], Any]) -> Any:
    with session.transaction() as t:
        return function(t)


READS: dict[str, Callable[[Session], Any]] = {
    "get": lambda s: s["chat"],
    "variable": lambda s: s.variable("chat").value,
    "get_many": lambda s: s.get_many("chat", "missing", default=None)["chat"],
    "items": lambda s: dict(s.items())["chat"],
    "list_variables": lambda s: s.list_variables()[0].value,
    "last": lambda s: s.last("chat", 99),
    "setdefault": lambda s: s.setdefault("chat", []),
    "transaction": lambda s: in_transaction(s, lambda t: t["chat"]),
    "transaction_last": lambda s: in_transaction(s, lambda t: t.last("chat", 99)),
    "peek": lambda s: in_transaction(s, lambda t: t.peek("chat")),
}


@pytest.mark.parametrize("read", READS)
def test_a_read_gives_the_list_as_it_was_when_it_began(session: Session, read: str) -> None:
    changes: list[Callable[[], object]] = [
        lambda: session.append("chat", "new"),
        lambda: session.keep_last("chat", 3),
        lambda: session.pop_last("chat"),
        lambda: session.put("chat", "no list"),
        lambda: session.delete("chat"),
        lambda: session.append("chat", "another list"),
    ]
    assert READS[read](disturbed(session, lambda _: changes and changes.pop(0)())) == CHAT
    assert not changes


def test_a_transaction_that_has_listed_its_names_keeps_a_long_list(session: Session) -> None:
    def greet(t: Transaction) -> None:
        assert list(t) == ["chat"]
        t["chat"] = [*(t.get("chat") or []), "hello"]

    with pytest.raises(errors.SnakepitError, match="value_bytes_max"):
        session.transact(greet)
    assert session.last("chat", 99) == CHAT


def test_names_and_last_items_need_no_whole_list(session: Session) -> None:
    transport = Between(session._sender.transport, lambda _: None)
    counted = Session(transport, session.id)
    assert "chat" in counted
    assert list(counted) == counted.names() == ["chat"]
    assert in_transaction(counted, lambda t: "chat" in t)
    assert "ReadList" not in transport.requests
    transport.requests.clear()
    assert in_transaction(counted, lambda t: t.last("chat", 1)) == CHAT[-1:]
    assert transport.requests == ["ReadList"]


@pytest.mark.parametrize(
    "then", [lambda t: t.get("other"), len, lambda t: t["chat"], lambda t: t.add("n", 1)]
)
def test_the_last_items_belong_to_the_moment_of_their_transaction(session: Session, then: Any) -> None:
    def run(t: Transaction) -> None:
        t.last("chat", 1)
        session.append("chat", "new")
        then(t)

    with pytest.raises(errors.Conflict):
        in_transaction(session, run)


def test_variables_of_several_responses_are_of_one_moment(client: snakepit.Client) -> None:
    session = client.create_session(f"s-{uuid.uuid4()}")
    names = [f"v{n:03}" for n in range(100)]
    for half in (names[:50], names[50:]):
        session.transact(lambda t, half=half: t.update(dict.fromkeys(half, CHAT[0])))  # type: ignore[misc]

    def change_both_ends(number: int) -> None:
        session.put("other", number)
        if number == 1:
            session.update({names[0]: CHAT[1], names[-1]: CHAT[1]})

    values = disturbed(session, change_both_ends).get_many(*names)
    assert list(values.values()) == [CHAT[1], *[CHAT[0]] * 98, CHAT[1]]
    assert list(values) == names


def test_tools(client: snakepit.Client, session: Session) -> None:
    assert client.call("lengths", session).value == [20, 20, 20]
    assert client.call("length_async", session).value == 20
    assert client.call("reply", session, keep=15).value == 15
    client.call("count", session)
    assert session.get_many("chat", "count") == {"chat": [*CHAT[6:], "19"], "count": 15}
    with pytest.raises(snakepit.errors.ToolError, match=r"list_tools.py.*'todo' was changed but not written"):
        client.call("forget", session)


def test_a_cancelled_read_of_a_watch_loses_no_update(low_node: LocalCluster, session: Session) -> None:
    async def run() -> Any:
        async with low_node.connect_async() as client:
            inner, reading = client._sender.transport, asyncio.Event()

            class Held(Between):
                async def unary(self, method: Any, request: Any, **options: Any) -> Any:
                    if not reading.is_set():
                        reading.set()
                        await asyncio.Future()
                    return await inner.unary(method, request, **options)

            async with AsyncSession(Held(inner, id), session.id).watch() as watch:
                first = asyncio.ensure_future(anext(watch))
                await asyncio.wait_for(reading.wait(), WAIT_S)
                first.cancel()
                session.append("chat", "new")
                return [(await anext(watch)).value for _ in range(2)]

    assert asyncio.run(run()) == [CHAT, [*CHAT, "new"]]


def test_a_long_list_can_be_locked(session: Session) -> None:
    with session.optimize("chat") as held:
        assert held.value == CHAT
    assert held.value == CHAT


def test_the_bridge_reads_a_long_list(low_node: LocalCluster, session: Session) -> None:
    session.pop_last("chat")
    session.extend("chat", [b"\x00", 1.0], keep_last=18)
    context = SessionContext(bridge_stub(low_node.endpoints[0]), session.id)
    assert "chat" in context
    assert context["chat"] == [*CHAT[3:19], b"\x00", 1.0]


def test_a_fork_has_the_list_of_its_moment(
    low_node: LocalCluster, client: snakepit.Client, session: Session
) -> None:
    session.keep_last("chat", 18)
    position = next(session.history("chat")).position
    session.append("chat", "later", keep_last=2)
    fork = ["session", "fork", session.id, "--at", str(position), "--as", f"{session.id}-fork"]
    subprocess.run([os.environ["SNAKEPIT_BIN"], *fork, "--endpoints", low_node.endpoints[0]], check=True)
    assert client.session(fork[-1])["chat"] == CHAT[2:]


@pytest.mark.parametrize("surface", ["sync", "async"])
def test_copy_of_a_session_that_is_larger_than_a_message(
    low_node: LocalCluster, session: Session, surface: str
) -> None:
    for _ in range(7):
        session.extend("chat", CHAT)
    session["a"], session["z"], session.programs["p"] = 1, 2, {"text": "x"}
    session.depend("a", on="z")
    with contextlib.contextmanager(surfaces.connect)(surface, low_node.endpoints, timeout_s=WAIT_S) as client:
        document = json.loads(json.dumps(client.session(session.id).export()))
        assert document["variables"][1]["value"]["json"] == CHAT * 8
        copy = client.import_session(document, f"{session.id}-copy")
        assert dict(iter(copy.items())) == {"a": 1, "chat": CHAT * 8, "z": 2}
        assert copy.programs.get("p") == {"text": "x"}
        assert copy.variable("a").dependencies == session.variable("a").dependencies
        document["variables"][1]["value"]["json"].append("x" * 2000)
        with pytest.raises(errors.SnakepitError, match="value_bytes_max"):
            client.import_session(document, f"{session.id}-refused")
        assert not client.session(f"{session.id}-refused").touch()


def test_the_events_of_a_list_have_its_items(client: snakepit.Client, session: Session) -> None:
    session.extend("chat", [{"a": 1}, b"b"])
    *_, last = client.log(session=session, events=["ListChanged"])
    assert last.fields["items"] == [{"a": 1}, b"b"]


def test_the_longer_default_of_the_node_is_the_time_to_live(client: snakepit.Client) -> None:
    assert client.create_session(f"s-{uuid.uuid4()}").info().ttl_s == YEAR_S
    assert client.create_session(f"s-{uuid.uuid4()}", ttl_s=600).info().ttl_s == 600


def test_an_atomic_tool_gets_only_the_end_of_a_chat_of_any_length(client: snakepit.Client) -> None:
    costs = []
    for length in (30, 300):
        session = client.create_session(f"s-{uuid.uuid4()}")
        numbers = list(range(1000, 1000 + length))
        for first in range(0, length, 15):
            session.extend("numbers", numbers[first : first + 15])
        # The node learns from the first calls.
        for _ in range(4):
            last, *cost = client.call("recall", session).value
            assert last == numbers[-20:]
        costs.append(cost)
    assert costs == [[len("[]") + 20 * len("1000,") - 1, False]] * 2
