"""Runs the same random operations on each integration and on the framework's own store.

SNAKEPIT_SEED repeats a run, and SNAKEPIT_ROUNDS sets the number of operations.
"""

from __future__ import annotations

import asyncio
import copy
import datetime
import itertools
import os
import random
import time
from collections.abc import Awaitable, Iterator
from typing import Any

import pytest
from agents import SQLiteSession
from google.adk.errors import StaleSessionError
from google.adk.errors.already_exists_error import AlreadyExistsError
from google.adk.errors.session_not_found_error import SessionNotFoundError
from google.adk.events import Event, EventActions
from google.adk.sessions import InMemorySessionService
from google.adk.sessions.base_session_service import GetSessionConfig
from google.adk.sessions.sqlite_session_service import SqliteSessionService
from google.genai.types import Content, Part
from key_value.aio.stores.memory import MemoryStore
from langchain_core.messages import AIMessage
from langgraph.checkpoint.conformance.test_utils import generate_checkpoint, generate_config
from langgraph.checkpoint.sqlite import SqliteSaver
from langgraph.store.base import GetOp, PutOp
from langgraph.store.memory import InMemoryStore
from pydantic import BaseModel

from snakepit import Node
from snakepit.integrations import fastmcp
from snakepit.integrations.google_adk import SnakepitSessionService
from snakepit.integrations.langgraph import SnakepitSaver, SnakepitStore
from snakepit.integrations.openai_agents import SnakepitSession
from tests.frameworks.common import in_loop, names_in, new_prefix, node_with, text_of

ROUNDS = int(os.environ.get("SNAKEPIT_ROUNDS", "60"))
TEXTS = ("", "hi", "Zoë 🐍", 'a "quote" \\ \n\0', "NaN", "cut \ud83d", "caf\udce9")
KEYS = ("z", "a", "m", "größe", "__snakepit_stored__", "__snakepit_bytes__", "__snakepit_content__")


@pytest.fixture(scope="module")
def small_node() -> Iterator[Node]:
    """Its limit is so low that the values of these tests often need parts."""
    with node_with(value_bytes_max=100_000) as node:
        yield node


@pytest.fixture
def rng() -> random.Random:
    seed = int(os.environ.get("SNAKEPIT_SEED") or random.randrange(2**32))
    print(f"SNAKEPIT_SEED={seed}")
    return random.Random(seed)


def json_value(rng: random.Random, texts: tuple[str, ...] = TEXTS, depth: int = 2) -> Any:
    kind = rng.randrange(8 if depth else 5)
    if kind < 2:
        return rng.choice([None, True, 0, -7, 2**62, 1.0, 0.1 + 0.2, -1e300])
    if kind < 4:
        return rng.choice(texts)
    if kind == 4:
        return rng.choice(texts) + rng.choice('x"🐍') * rng.choice([10, 1000, 30_000, 110_000])
    if kind == 5:
        return [json_value(rng, texts, depth - 1) for _ in range(rng.randrange(4))]
    return {key: json_value(rng, texts, depth - 1) for key in rng.sample(KEYS, rng.randrange(3))}


def assert_same(ours: Any, theirs: Any, step: object) -> None:
    """Also compares types and the order of keys. A difference of long texts would take pytest too long."""
    one, other = ascii(ours), ascii(theirs)
    if one != other:
        pairs = enumerate(itertools.zip_longest(one, other))
        at = max(0, next(index for index, (left, right) in pairs if left != right) - 100)
        pytest.fail(f"{step}: the answers differ:\n{one[at : at + 300]}\n{other[at : at + 300]}")


@in_loop
async def test_agents_sdk(small_node: Node, rng: random.Random) -> None:
    prefix, theirs = new_prefix(), SQLiteSession("chat")
    deep: Any = 1
    for _ in range(150):
        deep = [deep]
    odd = [float("nan"), float("-inf"), 10**30, deep, {1: (2,)}, {"__snakepit_content__": []}]
    async with small_node.connect_async() as client:
        for step in range(ROUNDS):
            ours = SnakepitSession("chat", client, prefix=prefix)
            name = rng.choices(["add_items", "get_items", "pop_item", "clear_session"], [8, 8, 12, 1])[0]
            arguments: list[Any] = []
            if name == "add_items":
                values = (json_value(rng) if rng.randrange(9) else rng.choice(odd) for _ in range(9))
                arguments = [[{rng.choice(KEYS): value} for value in values][: rng.randrange(9)]]
            elif name == "get_items":
                arguments = [rng.choice([None, -1, 0, 1, 2, 5, 1000])]
            answers = [await getattr(session, name)(*arguments) for session in (ours, theirs)]
            assert_same(*answers, (step, name))
        while (item := await theirs.pop_item()) is not None:
            assert_same(await ours.pop_item(), item, "the end")
    theirs.close()
    assert set(names_in(small_node, prefix, "*")) <= {"items", "has_parts"}


class Order(BaseModel):
    coupon: str | None = None
    day: datetime.date = datetime.date(2030, 1, 2)


def adk_delta(rng: random.Random) -> dict[str, Any]:
    odd = [Order(), b"text", b"\xfb\xff", (1, 2), datetime.date(2030, 1, 2)]
    keys = (
        rng.choice(["", "", "user:", "app:", "temp:"]) + key for key in rng.sample(KEYS, rng.randrange(4))
    )
    # SQLite's JSON functions damage the other texts.
    return {key: json_value(rng, TEXTS[:3]) if rng.randrange(4) else rng.choice(odd) for key in keys}


async def outcome(call: Awaitable[Any]) -> Any:
    try:
        return await call
    except (AlreadyExistsError, SessionNotFoundError, StaleSessionError) as error:
        return type(error)


def adk_view(answer: Any) -> Any:
    """An answer without the time of creation. SQLite moves changed keys, so their order is left out."""
    if hasattr(answer, "sessions"):
        return [adk_view(session) for session in answer.sessions]
    if hasattr(answer, "events"):
        return answer.id, answer.user_id, sorted(answer.state.items()), adk_view(answer.events)
    if isinstance(answer, list):
        return [event.model_dump() for event in answer]
    return sorted(answer.items()) if isinstance(answer, dict) else answer


@in_loop
async def test_adk(small_node: Node, rng: random.Random) -> None:
    prefix = new_prefix()
    services = SnakepitSessionService(small_node.endpoint, prefix=prefix), SqliteSessionService(":memory:")
    # Pairs of objects that were read, some of which become stale.
    held: list[list[Any]] = []
    for step in range(ROUNDS):
        names = ["create_session", "get_session", "append_events", "list_sessions", "delete_session", "user"]
        name = rng.choices(names, [3, 6, 8 if held else 0, 2, 1, 1])[0]
        ids: dict[str, Any] = {"app_name": "shop", "user_id": rng.choice(["ann", " bob"])}
        if name == "append_events":
            events = [
                Event(
                    author="user",
                    content=Content(parts=[Part.from_bytes(data=rng.randbytes(size), mime_type="image/png")]),
                    actions=EventActions(state_delta=adk_delta(rng)),
                    partial=rng.randrange(9) == 0,
                    # Both services must find these times later than those of their own last writes.
                    timestamp=time.time(),
                )
                for size in rng.choices([3, 3, 30_000, 90_000], k=rng.randrange(1, 4))
            ]
            pair = rng.choice(held[-3:])
            calls = [
                service.append_events(session, copy.deepcopy(events))
                for service, session in zip(services, pair, strict=True)
            ]
        elif name == "user":
            calls = [service.get_user_state(**ids) for service in services]
        else:
            if name == "list_sessions":
                ids["user_id"] = rng.choice([ids["user_id"], None])
            else:
                ids["session_id"] = rng.choice(["a", "a ", "b/c"])
            if name == "create_session":
                ids["state"] = adk_delta(rng)
            elif name == "get_session":
                after = rng.choice([None, None, time.time() - rng.random()])
                count = rng.choice([None, None, 0, 1, 3])
                ids["config"] = GetSessionConfig(num_recent_events=count, after_timestamp=after)
            calls = [getattr(service, name)(**ids) for service in services]
        answers = [await outcome(call) for call in calls]
        assert_same(*map(adk_view, answers), (step, name))
        if hasattr(answers[0], "events"):
            held.append(answers)
    for service in services:
        await service.close()
    assert names_in(small_node, prefix, "upload/*") == []


@in_loop
async def test_adk_keeps_the_order_of_keys(small_node: Node, rng: random.Random) -> None:
    ours = SnakepitSessionService(small_node.endpoint, prefix=new_prefix())
    ids = {"app_name": "shop", "user_id": "ann", "session_id": "s"}
    keys = [scope + key for scope in ("", "user:", "app:") for key in KEYS]
    # The large value in the middle changes how the state is stored.
    deltas = [dict.fromkeys(rng.sample(keys, 4), "x" * size) for size in (1, 2, 3, 110_000, 5, 6)]
    states = []
    for service in (ours, InMemorySessionService()):
        session = await service.create_session(**ids)
        states.append([])
        for delta in deltas:
            await service.append_event(session, Event(author="user", actions=EventActions(state_delta=delta)))
            states[-1].append((await service.get_session(**ids)).state)
    await ours.close()
    assert_same(*states, "states")


@in_loop
async def test_fastmcp(small_node: Node, rng: random.Random) -> None:
    prefix = new_prefix()
    theirs = MemoryStore()
    async with fastmcp.SnakepitStore(small_node.endpoint, prefix=prefix) as ours:
        for step in range(ROUNDS):
            name = rng.choice(["put", "put", "put_many", "get", "get_many", "delete", "delete_many"])
            keys = rng.sample(KEYS[:4], 2)
            values = [{"value": json_value(rng)} for _ in keys]
            arguments = [keys, values] if name.endswith("many") else [keys[0], values[0]]
            options: dict[str, Any] = {"collection": rng.choice([None, "carts"])}
            if name.startswith("put"):
                options["ttl"] = rng.choice([None, 3600])
            else:
                del arguments[1]
            answers = [await getattr(store, name)(*arguments, **options) for store in (ours, theirs)]
            assert_same(*answers, (step, name))
        for collection in (None, "carts"):
            await ours.delete_many(KEYS, collection=collection)
    assert names_in(small_node, prefix, "*") == []


def channel_value(rng: random.Random, old: Any) -> Any:
    """Mostly the old value with a small change, so that checkpoints share much."""
    item = rng.choice([1, "ok", text_of(rng.randrange(4), 200), AIMessage(text_of(rng.randrange(4), 5000))])
    if isinstance(old, list) and old and rng.randrange(5):
        return rng.choice([[*old, item], [*old, item, item], old[1:], old[::-1]])
    if isinstance(old, dict) and rng.randrange(5):
        return {**old, rng.choice([*KEYS, 1, 2]): item}
    numbers = range(rng.choice([3, 700]))
    return rng.choice([item, [item], [], {"a": item}, list(numbers), {str(n): n for n in numbers}])


def test_langgraph_saver(small_node: Node, rng: random.Random) -> None:
    prefix = new_prefix()
    with (
        SnakepitSaver(small_node.endpoint, prefix=prefix) as first,
        SnakepitSaver(small_node.endpoint, prefix=prefix) as second,
        SqliteSaver.from_conn_string(":memory:") as theirs,
    ):
        stored: list[tuple[Any, dict[str, Any]]] = []
        for step in range(2 * ROUNDS):
            names = ["put", "put_writes", "get_tuple", "list", "get_delta_channel_history", "delete_thread"]
            name = rng.choices(names, [20, 10, 8, 8, 6, 1])[0] if stored else "put"
            thread_id = rng.choice("zam")
            newest = generate_config(thread_id, checkpoint_ns=rng.choice(["", "child"]))
            config, state = rng.choice(stored[-6:]) if stored and rng.randrange(5) else (newest, {})
            arguments, options = [config], {}
            if name == "put":
                state = {key: channel_value(rng, state.get(key)) for key in "abc" if rng.randrange(4)}
                versions = dict.fromkeys(state, step + 1)
                checkpoint = generate_checkpoint(channel_values=state, channel_versions=versions)
                note = "x" * rng.choice([1] * 9 + [70_000])
                arguments += [checkpoint, {"user": rng.choice("ab"), "step": step, "note": note}, versions]
            elif name == "put_writes":
                config, state = rng.choice(stored[-6:])
                writes = [(key, channel_value(rng, state.get(key))) for key in rng.choices("abc", k=2)]
                task = rng.choice("tu")
                arguments = [config, rng.choice([writes, [("__error__", step)]]), task, f"path {task}"]
            elif name == "list":
                arguments = [rng.choice([None, None, newest, {"configurable": {"thread_id": thread_id}}])]
                options = {
                    "filter": rng.choice([None, {"user": "a"}]),
                    "before": rng.choice([None, rng.choice(stored)[0]]),
                    "limit": rng.choice([1, 3, 8]),
                }
            elif name == "get_delta_channel_history":
                arguments, options = [], {"config": config, "channels": rng.sample("abc", 2)}
            elif name == "delete_thread":
                arguments = [thread_id]
            answers = []
            for saver in (rng.choice([first, second]), theirs):
                answer = getattr(saver, name)(*arguments, **options)
                answers.append(list(answer) if name == "list" else answer)
            assert_same(*map(saver_view, answers), (step, name))
            if name == "put":
                stored.append((answers[0], state))
        assert_same(*(saver_view(list(saver.list(None))) for saver in (first, theirs)), "the end")


def saver_view(answer: Any) -> Any:
    """An answer without the order of the fields of a checkpoint, and of its channels."""
    if isinstance(answer, list):
        return [saver_view(each) for each in answer]
    if hasattr(answer, "checkpoint"):
        checkpoint = {
            **answer.checkpoint,
            "channel_values": sorted(answer.checkpoint["channel_values"].items()),
        }
        return answer._replace(checkpoint=sorted(checkpoint.items()), config=answer.config["configurable"])
    return answer


def test_langgraph_store(small_node: Node, rng: random.Random, monkeypatch: pytest.MonkeyPatch) -> None:
    # Otherwise keys would hardly ever share a variable.
    monkeypatch.setattr("snakepit.integrations._memories._BUCKETS", 2)
    prefix, theirs = new_prefix(), InMemoryStore()
    spaces = [("a",), ("ab",), ("a", "b"), ("a", "b/ë"), ("a", "b", "c", "d"), ("a", "b", "c", "e", "b")]
    filters = [
        None,
        {"n": 1},
        {"n": {"$gte": 1, "$lt": 3}},
        {"n": {"$ne": 2}, "tags": ["x"]},
        {"in": {"n": 0}},
    ]

    def value() -> dict[str, Any]:
        tags = rng.sample("xy", rng.randrange(2))
        return {"n": rng.randrange(4), "tags": tags, "in": {"n": rng.randrange(2)}, "any": json_value(rng)}

    def view(answer: Any) -> Any:
        if isinstance(answer, list):
            return [view(each) for each in answer]
        return (answer.namespace, answer.key, answer.value) if hasattr(answer, "key") else answer

    with asyncio.Runner() as runner, SnakepitStore(small_node.endpoint, prefix=prefix) as ours:
        for step in range(ROUNDS):
            name = rng.choice(["put", "put", "get", "delete", "batch", "search", "list_namespaces"])
            namespace, key = rng.choice(spaces), rng.choice(TEXTS[:3] + TEXTS[-1:])
            start = namespace[: rng.randrange(6)]
            arguments: list[Any] = [namespace, key, value()] if name == "put" else [namespace, key]
            options: dict[str, Any] = {}
            if name == "batch":
                puts = [PutOp(namespace, key, rng.choice([None, value()])) for _ in range(2)]
                arguments = [[*puts, GetOp(namespace, key), PutOp(rng.choice(spaces), "other", value())]]
            elif name == "search":
                arguments, options = [start], {"filter": rng.choice(filters), "limit": 100, "query": "unused"}
            elif name == "list_namespaces":
                arguments = []
                options = {
                    "prefix": tuple(rng.choice([label, label, "*"]) for label in start),
                    "suffix": rng.choice([None, ("b",), ("c", "*")]),
                    "max_depth": rng.choice([None, 1, 3]),
                    "limit": rng.choice([2, 100]),
                    "offset": rng.randrange(2),
                }
                # Unlike LangGraph's databases, this store lists namespaces without items.
                for empty in [each for each, items in theirs._data.items() if not items]:
                    del theirs._data[empty]
            expected = getattr(theirs, name)(*arguments, **options)
            if rng.randrange(2):
                answer = getattr(ours, name)(*arguments, **options)
            else:
                answer = runner.run(getattr(ours, f"a{name}")(*arguments, **options))
            if name == "search":
                # LangGraph's databases return the newest first, but this store has no order.
                assert answer == sorted(answer, key=lambda item: item.updated_at, reverse=True)
                assert ours.search(start, filter=options["filter"], limit=2, offset=1) == answer[1:3]
                answer, expected = (
                    sorted(each, key=lambda i: (i.namespace, i.key)) for each in (answer, expected)
                )
            assert_same(view(answer), view(expected), (step, name))
        ours.batch([PutOp(item.namespace, item.key, None) for item in ours.search((), limit=100)])
        runner.run(ours.aclose())
    assert names_in(small_node, prefix, "*") == []
