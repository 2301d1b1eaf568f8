"""Tests of the checkpointer for LangGraph, with real nodes and real graphs."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import AsyncIterator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated, Any, TypedDict

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from langchain_core.messages import AIMessage, HumanMessage, RemoveMessage
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.checkpoint.conformance.test_utils import generate_checkpoint, generate_config
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.checkpoint.serde.encrypted import EncryptedSerializer
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import Command, interrupt

from snakepit import LocalCluster, errors
from snakepit.integrations._checkpoints import rewrite
from snakepit.integrations._checkpoints.lists import list_of_channel
from snakepit.integrations.langgraph import SnakepitSaver
from tests.frameworks.common import ODD_IDS, in_loop, log_bytes, new_prefix, text_of

THREAD: Any = {"configurable": {"thread_id": "chat"}}


@pytest.fixture
def prefix() -> str:
    return new_prefix()


@pytest.fixture
def cluster(request: pytest.FixtureRequest, cluster: LocalCluster) -> LocalCluster:
    """Three nodes for tests with the `other` saver, which uses another node. One node for the rest."""
    return request.getfixturevalue("three_nodes") if "other" in request.fixturenames else cluster


@pytest.fixture
def saver(cluster: LocalCluster, prefix: str) -> Iterator[SnakepitSaver]:
    with SnakepitSaver(cluster.endpoints, prefix=prefix) as saver:
        yield saver


@pytest.fixture
def other(cluster: LocalCluster, prefix: str) -> Iterator[SnakepitSaver]:
    """The checkpointer of a second process."""
    with SnakepitSaver(cluster.endpoints[::-1], prefix=prefix) as saver:
        yield saver


def chat(saver: Any, node: Any = lambda state: {"messages": [AIMessage(str(len(state["messages"])))]}) -> Any:
    return StateGraph(MessagesState).add_node("answer", node).add_edge(START, "answer").compile(saver)


def say(graph: Any, text: str, config: Any = THREAD) -> list[str]:
    return [message.text for message in graph.invoke({"messages": [HumanMessage(text)]}, config)["messages"]]


def put(saver: SnakepitSaver, thread_id: str = "chat", namespace: str = "", **values: Any) -> Any:
    checkpoint = generate_checkpoint(channel_values=values)
    return saver.put(generate_config(thread_id, checkpoint_ns=namespace), checkpoint, {}, {})


def values_of(saver: SnakepitSaver, config: Any = THREAD) -> dict[str, Any]:
    checkpoint = saver.get(config)
    assert checkpoint is not None
    return checkpoint["channel_values"]


@in_loop
async def test_conformance(cluster: LocalCluster) -> None:
    @checkpointer_test(name="snakepit")
    async def create() -> AsyncIterator[SnakepitSaver]:
        async with SnakepitSaver(cluster.endpoints, prefix=new_prefix()) as saver:
            yield saver

    results = (await validate(create)).results
    assert [failure for result in results.values() for failure in result.failures] == []
    assert {name: result.tests_passed for name, result in results.items()} == {
        "put": 17,
        "put_writes": 10,
        "get_tuple": 10,
        "list": 16,
        "delete_thread": 5,
        "delete_for_runs": 7,
        "copy_thread": 8,
        "prune": 8,
    }


def test_history_equals_that_of_the_saver_in_memory(saver: SnakepitSaver, other: SnakepitSaver) -> None:
    def ask(state: MessagesState) -> Any:
        return {"messages": [AIMessage(interrupt("what shall I say?"))]}

    def history(first: Any, second: Any) -> list[Any]:
        one, two = (chat(each, chat(None, ask)) for each in (first, second))
        for text in "abc":
            say(one, text)
            assert two.get_state(THREAD, subgraphs=True).tasks[0].state.next == ("answer",)
            two.invoke(Command(resume=text.upper()), THREAD)
        now = one.get_state(THREAD)
        oldest, edited, *_ = now.values["messages"]
        one.update_state(THREAD, {"messages": [RemoveMessage(oldest.id), AIMessage("edited", id=edited.id)]})
        # A branch from an earlier checkpoint.
        say(two, "d", now.config)
        return [
            (state.metadata["step"], state.next, [message.text for message in state.values["messages"]])
            for state in one.get_state_history(THREAD)
        ]

    memory = InMemorySaver()
    assert history(saver, other) == history(memory, memory)


def test_subgraphs_share_messages(cluster: LocalCluster, prefix: str, saver: SnakepitSaver) -> None:
    graph = chat(saver, chat(None))
    for turn in range(15):
        say(graph, text_of(turn, 20_000))
    # Inputs and writes have at most four more copies of a message. A copy of the chat in each turn is 3.2 MB.
    assert log_bytes(cluster, prefix) < 2_400_000
    with cluster.connect() as client:
        session = client.session(f"{prefix}langgraph/chat")
        # A few messages may be stored twice, because a writer waits only briefly for another one.
        assert 30 <= len(session[f"a/{list_of_channel('messages')}"]) < 36


def test_encrypted_messages_are_shared(cluster: LocalCluster, prefix: str) -> None:
    key = AESGCM(AESGCM.generate_key(128))

    class Cipher:
        def encrypt(self, plaintext: bytes) -> tuple[str, bytes]:
            nonce = os.urandom(12)
            return "aes", nonce + key.encrypt(nonce, plaintext, None)

        def decrypt(self, ciphername: str, ciphertext: bytes) -> bytes:
            return key.decrypt(ciphertext[:12], ciphertext[12:], None)

    for turn in range(8):
        with SnakepitSaver(cluster.endpoints, prefix=prefix, serde=EncryptedSerializer(Cipher())) as saver:
            said = say(chat(saver), text_of(turn, 20_000))
    assert said[::2] == [text_of(turn, 20_000) for turn in range(8)]
    assert log_bytes(cluster, prefix) < 800_000
    with cluster.connect() as client:
        items = client.session(f"{prefix}langgraph/chat").items()
        stored = str(dict(items))
    assert "msgpack+aes:" in stored
    assert "msgpack:" not in stored


def test_state_is_larger_than_a_request(
    cluster: LocalCluster, prefix: str, saver: SnakepitSaver, other: SnakepitSaver
) -> None:
    state = {"file": os.urandom(5_000_000), "lines": [text_of(line, 40) for line in range(7000)]}
    put(saver, **state)
    config = put(other, **state, vector=[0.5] * 2000)
    other.put_writes(config, [("file", state["file"])], "task")
    found = saver.get_tuple(THREAD)
    assert found is not None
    assert found.checkpoint["channel_values"] == {**state, "vector": [0.5] * 2000}
    assert found.pending_writes == [("task", "file", state["file"])]
    assert log_bytes(cluster, prefix) < 8_000_000


def test_namespaces_need_no_variables(cluster: LocalCluster, prefix: str, saver: SnakepitSaver) -> None:
    configs = [put(saver, namespace=f"child:{number}", number=number) for number in range(70)]
    assert [found.config for found in saver.list(THREAD)] == configs[::-1]
    assert [found.config for found in saver.list(THREAD, before=configs[-1], limit=66)] == configs[68:2:-1]
    assert list(saver.list(THREAD, limit=0)) == []
    with cluster.connect() as client:
        assert len(client.session(f"{prefix}langgraph/chat")) == 3


def test_any_text_is_an_id(cluster: LocalCluster, prefix: str, saver: SnakepitSaver) -> None:
    for text in ODD_IDS:
        put(saver, text, text, **{text: [text]})
    with SnakepitSaver(cluster.endpoints, prefix=f"{prefix}langgraph/") as nested:
        put(nested, "a")
    found = [(each.config["configurable"], each.checkpoint["channel_values"]) for each in saver.list(None)]
    assert sorted((ids["thread_id"], ids["checkpoint_ns"], values) for ids, values in found) == sorted(
        (text, text, {text: [text]}) for text in ODD_IDS
    )


def test_writes_may_arrive_before_their_checkpoint(saver: SnakepitSaver) -> None:
    put(saver), put(saver)
    checkpoint = generate_checkpoint()
    saver.put_writes(generate_config("chat", checkpoint_id=checkpoint["id"]), [("a", 1)], "task")
    saver.prune(["chat"])
    saver.put(THREAD, checkpoint, {}, {})
    assert next(saver.list(THREAD)).pending_writes == [("task", "a", 1)]


def test_other_process_prunes_copies_and_deletes(
    cluster: LocalCluster, prefix: str, saver: SnakepitSaver, other: SnakepitSaver
) -> None:
    graph = chat(saver)
    say(graph, "a")
    oldest = graph.get_state(THREAD).values["messages"][0]
    graph.update_state(THREAD, {"messages": [RemoveMessage(oldest.id)]})
    other.prune(["chat"])
    assert say(graph, "b") == ["1", "b", "2"]
    # After two rewrites, the lists have their old names, but other items.
    other.prune(["chat"])
    chat(other).update_state(THREAD, {"messages": [HumanMessage("c")]})
    other.prune(["chat"])
    assert len(list(saver.list(THREAD))) == 1
    with cluster.connect() as client:
        lists = [value for value in client.session(f"{prefix}langgraph/chat").values() if type(value) is list]
    assert sorted(len(items) for items in lists if items) == [1, 1, 4]

    copy = {"configurable": {"thread_id": "copy"}}
    say(graph, "own", copy)
    say(graph, "d")
    other.copy_thread("chat", "copy")
    other.delete_thread("chat")
    assert say(graph, "e", copy) == ["1", "b", "2", "c", "d", "5", "e", "7"]
    assert [message.text for message in list(graph.get_state_history(copy))[-3].values["messages"]] == ["own"]
    assert say(graph, "f") == ["f", "1"]
    with pytest.raises(errors.Invalid, match="use keep_latest or delete"):
        saver.prune(["chat"], strategy="oldest")


def test_interrupted_prune_changes_nothing(saver: SnakepitSaver, monkeypatch: pytest.MonkeyPatch) -> None:
    graph = chat(saver)
    say(graph, "a")
    with monkeypatch.context() as patch:
        patch.setattr(rewrite, "_finish", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            saver.prune(["chat"])
    assert len(list(saver.list(THREAD))) == 3
    say(graph, "b")
    saver.prune(["chat"])
    assert len(list(saver.list(THREAD))) == 1
    assert say(graph, "c") == ["a", "1", "b", "3", "c", "5"]


def concatenate(state: list[int], writes: Sequence[list[int]]) -> list[int]:
    return [*state, *(item for write in writes for item in write)]


def test_prune_keeps_what_a_delta_channel_needs(saver: SnakepitSaver) -> None:
    from langgraph.channels.delta import DeltaChannel

    channel = Annotated[list[int], DeltaChannel(concatenate, snapshot_frequency=3)]
    graph = (
        StateGraph(TypedDict("Numbers", {"numbers": channel}))
        .add_node("idle", lambda _: {})
        .add_edge(START, "idle")
        .compile(saver)
    )
    for number in range(5):
        graph.invoke({"numbers": [number]}, THREAD)
    saver.prune(["chat"])
    assert 1 < len(list(saver.list(THREAD))) < 15
    assert graph.get_state(THREAD).values == {"numbers": [0, 1, 2, 3, 4]}


def test_two_writers_and_a_pruner_lose_nothing(saver: SnakepitSaver, other: SnakepitSaver) -> None:
    is_done = threading.Event()

    def lines(writer: int, count: int) -> list[str]:
        return [text_of(100 * writer + line, 50) for line in range(count)]

    def write(writer: int) -> None:
        own = (saver, other)[writer]
        for count in range(1, 13):
            config = put(own, namespace=f"{writer}:{count}", lines=lines(writer, count))
            assert values_of(own, config) == {"lines": lines(writer, count)}

    def prune() -> None:
        while not is_done.is_set():
            put(other)
            # On a slow machine, the writers can be faster in each attempt.
            with contextlib.suppress(errors.Conflict):
                other.prune(["chat"])

    with ThreadPoolExecutor(3) as pool:
        pruner = pool.submit(prune)
        try:
            list(pool.map(write, range(2)))
        finally:
            is_done.set()
        pruner.result()
    found = {each.config["configurable"]["checkpoint_ns"]: each.checkpoint for each in saver.list(THREAD)}
    for writer in range(2):
        for count in range(1, 13):
            assert found[f"{writer}:{count}"]["channel_values"] == {"lines": lines(writer, count)}


def test_two_runs_at_once_become_branches(saver: SnakepitSaver, other: SnakepitSaver) -> None:
    both_have_read = threading.Barrier(2, timeout=60)

    def answer(state: MessagesState) -> Any:
        both_have_read.wait()
        return {"messages": [AIMessage(state["messages"][-1].text.upper())]}

    say(chat(saver), "a")
    with ThreadPoolExecutor(2) as pool:
        results = list(pool.map(say, (chat(saver, answer), chat(other, answer)), "bc"))
    states = chat(saver).get_state_history(THREAD)
    history = [[message.text for message in state.values["messages"]] for state in states]
    assert [result[-2:] for result in results] == [["b", "B"], ["c", "C"]]
    assert all(result in history for result in results)
