"""Tests of what the checkpoints of LangGraph share, and of what they must not share."""

from __future__ import annotations

import copy
import os
import sys
import uuid
from collections.abc import Callable, Iterator, Sequence
from typing import Annotated, Any, TypedDict

import pytest
from langchain_core.messages import AIMessage
from langgraph.channels.delta import DeltaChannel
from langgraph.checkpoint.conformance.test_utils import generate_checkpoint, generate_config
from langgraph.checkpoint.serde.encrypted import EncryptedSerializer
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from langgraph.graph import START, StateGraph
from pydantic import Field, create_model

from snakepit import Node
from snakepit._client._sender import Sender
from snakepit.integrations.langgraph import SnakepitSaver
from tests.frameworks.common import log_bytes, new_prefix, node_with, text_of

THREAD: Any = generate_config("chat")


@pytest.fixture(scope="module")
def single_node() -> Iterator[Node]:
    with node_with() as node:
        yield node


def plain() -> JsonPlusSerializer:
    return JsonPlusSerializer(allowed_msgpack_modules=[(__name__, "Task")])


class Salted:
    """Gives other bytes each time, as a serializer with its own encryption does."""

    def __init__(self) -> None:
        self._serde = plain()

    def dumps_typed(self, value: Any) -> tuple[str, bytes]:
        kind, data = self._serde.dumps_typed(value)
        return kind, os.urandom(12) + data

    def loads_typed(self, typed: tuple[str, bytes]) -> Any:
        return self._serde.loads_typed((typed[0], typed[1][12:]))


class Reverse:
    """A cipher for tests."""

    def __init__(self, name: str = "reverse") -> None:
        self._name = name

    def encrypt(self, plaintext: bytes) -> tuple[str, bytes]:
        return self._name, os.urandom(12) + plaintext[::-1]

    def decrypt(self, ciphername: str, ciphertext: bytes) -> bytes:
        return ciphertext[12:][::-1]


def encrypted() -> EncryptedSerializer:
    return EncryptedSerializer(Reverse(), plain())


def step(node: Node, prefix: str, serde: Any, change: Callable[[dict[str, Any]], dict[str, Any]]) -> Any:
    """Read the state and store the next one, as a new process. Returns what was read."""
    with SnakepitSaver(node.endpoint, prefix=prefix, serde=serde) as saver:
        state = (saver.get(THREAD) or {}).get("channel_values", {})
        saver.put(THREAD, generate_checkpoint(channel_values=state | change(state)), {}, {})
        return state


@pytest.mark.parametrize("serde", [plain, encrypted, Salted])
def test_what_loading_adds_is_stored(single_node: Node, serde: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def release(**fields: Any) -> Any:
        model = create_model("Task", __module__=__name__, title=(str, ...), **fields)
        monkeypatch.setattr(sys.modules[__name__], "Task", model, raising=False)
        return model

    prefix, new_id = new_prefix(), (str, Field(default_factory=lambda: uuid.uuid4().hex))
    task = release()
    step(single_node, prefix, serde(), lambda _: {"tasks": [task(title="a")]})
    task = release(approved=(bool, False))
    step(single_node, prefix, serde(), lambda _: {"other": [task(title="a", approved=False)]})
    task = release(approved=(bool, True), id=new_id)
    turn = step(single_node, prefix, serde(), lambda state: {"tasks": [*state["tasks"], task(title="b")]})
    later = step(single_node, prefix, serde(), lambda _: {})
    assert (later["other"][0].approved, later["tasks"][0].id) == (False, turn["tasks"][0].id)


def test_new_cipher_stores_the_state_again(single_node: Node) -> None:
    prefix = new_prefix()
    for serde in (plain(), encrypted(), EncryptedSerializer(Reverse("newer"), plain())):
        step(single_node, prefix, serde, lambda _: {"lines": [text_of(1)], "text": text_of(2)})
    with SnakepitSaver(single_node.endpoint, prefix=prefix, serde=serde) as saver:
        saver.prune(["chat"])
    with single_node.connect() as client:
        stored = str(dict(client.session(f"{prefix}langgraph/chat").items()))
    assert [kind in stored for kind in ("msgpack:", "msgpack+reverse:", "msgpack+newer:")] == [
        False,
        False,
        True,
    ]


GROWTHS: dict[str, tuple[Any, Callable[[Any, int], Any]]] = {
    "after hi": (plain, lambda old, n: [*(old or ["hi"]), {"role": "user", "content": text_of(n)}]),
    "map": (plain, lambda old, n: {**(old or {}), f"key {n}": text_of(n)}),
    "encrypted map": (encrypted, lambda old, n: {**(old or {}), f"key {n}": text_of(n)}),
    "random bytes": (Salted, lambda old, n: [*(old or []), AIMessage(text_of(n), id=str(n))]),
    "numbers": (plain, lambda old, n: [*(old or []), *(n + part / 7 for part in range(100))]),
}


@pytest.mark.parametrize("name", GROWTHS)
def test_growing_value_is_not_stored_again(single_node: Node, name: str) -> None:
    prefix, (serde, grow), expected = new_prefix(), GROWTHS[name], None
    for number in range(40):
        old, expected = expected, grow(expected, number)
        read = step(
            single_node, prefix, serde(), lambda state, n=number: {"value": grow(state.get("value"), n)}
        )
        assert read.get("value") == old
    # A copy in each step needs more than 1 MB.
    assert log_bytes(single_node, prefix) < 250_000


def test_repeated_messages_leave_no_gaps(single_node: Node) -> None:
    prefix = new_prefix()
    for number in range(10):
        step(
            single_node,
            prefix,
            plain(),
            lambda state, n=number: {"chat": [*state.get("chat", []), "ok", text_of(n)]},
        )
    with single_node.connect() as client:
        record = client.session(f"{prefix}langgraph/chat")["a/records"][-1]
    assert [segment[1:] for segment in record["values"]["chat"]["list"]] == [[0, 20]]


def test_values_are_taken_before_the_first_request(
    single_node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = {"lines": [text_of(1)], "settings": {"count": 0}}
    send = Sender.send

    def change_and_send(sender: Sender, call: Any) -> Any:
        state["lines"].append(text_of(2))
        state["settings"]["count"] += 1
        return send(sender, call)

    with SnakepitSaver(single_node.endpoint, prefix=new_prefix()) as saver:
        monkeypatch.setattr(Sender, "send", change_and_send)
        stored = copy.deepcopy(state)
        config = saver.put(THREAD, generate_checkpoint(channel_values=state), {}, {})
        written = copy.deepcopy(state)
        saver.put_writes(config, [("large", "x" * 70_000), *state.items()], "task")
        found = saver.get_tuple(config)
    assert found.checkpoint["channel_values"] == stored
    assert {channel: value for _, channel, value in found.pending_writes[1:]} == written


def concatenate(state: list[int], writes: Sequence[list[int]]) -> list[int]:
    return [*state, *(item for write in writes for item in write)]


class Numbers(TypedDict):
    numbers: Annotated[list[int], DeltaChannel(concatenate)]


def test_delta_channel_needs_few_requests(single_node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    calls, send = [], Sender.send
    with SnakepitSaver(single_node.endpoint, prefix=new_prefix()) as saver:
        graph = StateGraph(Numbers).add_node("idle", lambda _: {}).add_edge(START, "idle").compile(saver)
        for number in range(30):
            graph.invoke({"numbers": [number]}, THREAD)
        monkeypatch.setattr(Sender, "send", lambda sender, call: calls.append(call) or send(sender, call))
        assert graph.get_state(THREAD).values == {"numbers": list(range(30))}
    assert len(calls) <= 10
