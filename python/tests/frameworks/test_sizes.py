"""Tests that the integrations store values of any size, write them in one step, and remove their parts."""

from __future__ import annotations

import asyncio
import base64
import random
from collections.abc import Iterator
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from agents.memory import OpenAIResponsesCompactionSession
from google.adk.errors import StaleSessionError
from google.adk.events import Event, EventActions
from google.genai.types import Content, Part
from langgraph.checkpoint.conformance.test_utils import generate_checkpoint, generate_config

from snakepit import Node, errors
from snakepit._client._sender import AsyncSender
from snakepit.integrations import _parts, fastmcp
from snakepit.integrations.google_adk import SnakepitSessionService
from snakepit.integrations.langgraph import SnakepitSaver, SnakepitStore
from snakepit.integrations.openai_agents import SnakepitSession
from tests.frameworks.common import in_loop, names_in, new_prefix, node_with, text_of

PHOTO = random.Random(1).randbytes(20_000_000)
IDS: dict[str, Any] = {"app_name": "shop", "user_id": "ann", "session_id": "s"}


@pytest.fixture(scope="module")
def single_node() -> Iterator[Node]:
    with node_with() as node:
        yield node


@pytest.fixture
def little_room(monkeypatch: pytest.MonkeyPatch) -> None:
    """Values of a few kilobytes need parts."""
    monkeypatch.setattr(_parts, "ROOM_BYTES", 4000)


def image(data: bytes) -> Any:
    url = f"data:image/png;base64,{base64.b64encode(data).decode()}"
    return {"type": "message", "role": "user", "content": [{"type": "input_image", "image_url": url}]}


def said(*texts: str) -> list[Any]:
    return [{"role": "user", "content": text} for text in texts]


def change(delta: dict[str, Any]) -> Event:
    return Event(author="user", actions=EventActions(state_delta=delta))


def same(one: Any, other: Any) -> bool:
    """Keeps pytest from showing the difference of large values."""
    return bool(one == other)


@in_loop
async def test_photo_in_the_agents_sdk(single_node: Node) -> None:
    prefix, items = new_prefix(), [*said("before"), image(PHOTO), *said("after")]
    async with single_node.connect_async() as client:
        session = SnakepitSession("chat", client, prefix=prefix)
        await session.add_items(items)
        assert await session.pop_item() == items[2]
        assert same(await session.pop_item(), items[1])
        assert await session.get_items() == items[:1]
    assert sorted(names_in(single_node, prefix, "*")) == ["has_parts", "items"]


@in_loop
async def test_photo_in_adk(single_node: Node) -> None:
    service = SnakepitSessionService(single_node.endpoint, prefix=new_prefix())
    session = await service.create_session(**IDS)
    photo = Content(parts=[Part.from_bytes(data=PHOTO, mime_type="image/png")])
    await service.append_event(session, Event(author="user", content=photo))
    assert same(await service.get_session(**IDS), session)
    await service.close()


@in_loop
async def test_photo_in_fastmcp(single_node: Node) -> None:
    prefix = new_prefix()
    async with fastmcp.SnakepitStore(single_node.endpoint, prefix=prefix) as store:
        await store.put("key", image(PHOTO), ttl=3600)
        assert same(await store.get("key"), image(PHOTO))
        with single_node.connect() as client:
            assert [3000 < info.ttl_s <= 3600 for info in client.sessions(f"{prefix}*")] == [True]
            await store.put("key", {})
            assert names_in(single_node, prefix, "*") == ["value"]


def test_photo_in_langgraph(single_node: Node) -> None:
    prefix = new_prefix()
    with SnakepitSaver(single_node.endpoint, prefix=prefix) as saver:
        checkpoint = generate_checkpoint(channel_values={"messages": ["hi", PHOTO]})
        assert same(saver.get(saver.put(generate_config("chat"), checkpoint, {}, {})), checkpoint)
    with SnakepitStore(single_node.endpoint, prefix=prefix) as store:
        store.put(("photos",), "key", {"data": PHOTO})
        assert same(store.get(("photos",), "key").value, {"data": PHOTO})
        store.put(("photos",), "key", {})
    assert names_in(single_node, prefix, "parts/*") == []


@in_loop
async def test_compaction_keeps_the_chat(single_node: Node) -> None:
    images = [image(random.Random(number).randbytes(1_600_000)) for number in range(4)]
    summary = {"type": "compaction", "encrypted_content": "summary"}

    async def compact(**_: Any) -> Any:
        return SimpleNamespace(output=[*images, summary], usage=None)

    model: Any = SimpleNamespace(responses=SimpleNamespace(compact=compact))
    async with single_node.connect_async() as client:
        stored = SnakepitSession("chat", client, prefix=new_prefix())
        for item in images:
            await stored.add_items([item])
        session = OpenAIResponsesCompactionSession("chat", stored, client=model, compaction_mode="input")
        await session.run_compaction({"force": True})
        assert same(await stored.get_items(), [*images, summary])


@in_loop
async def test_long_chat_is_read_while_others_append(
    single_node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    items, send = said(*(str(number) * 2_500_000 for number in range(5))), AsyncSender.send

    async def send_and_append(sender: AsyncSender, call: Any) -> Any:
        response = await send(sender, call)
        if call.method.name == "ReadList":
            await session.add_items(said("later"))
        return response

    async with single_node.connect_async() as client:
        session = SnakepitSession("chat", client, prefix=new_prefix())
        for item in items:
            await session.add_items([item])
        monkeypatch.setattr(AsyncSender, "send", send_and_append)
        assert same(await session.get_items(), items)


@pytest.mark.usefixtures("little_room")
@in_loop
async def test_others_see_all_items_of_a_call_or_none(single_node: Node) -> None:
    prefix = new_prefix()
    calls = [said(*(text_of(100 * call + number, 300) for number in range(30))) for call in range(3)]
    async with single_node.connect_async() as client:
        session = SnakepitSession("chat", client, prefix=prefix)
        writing = asyncio.gather(*map(session.add_items, calls))
        while not writing.done():
            assert len(await session.get_items()) % 30 == 0
        await writing
        items = await session.get_items()
        assert sorted(calls.index(items[start : start + 30]) for start in (0, 30, 60)) == [0, 1, 2]
        assert await session.get_items(31) == items[-31:]

        async def pop() -> list[Any]:
            return [await session.pop_item() for _ in range(30)]

        popped = [item for group in await asyncio.gather(pop(), pop(), pop()) for item in group]
    assert sorted(map(str, popped)) == sorted(map(str, items))
    assert names_in(single_node, prefix, "*/*") == []


@pytest.mark.usefixtures("little_room")
@in_loop
async def test_parts_of_a_dead_writer_are_removed(single_node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    prefix, large = new_prefix(), said("x" * 9000)
    async with single_node.connect_async() as client:
        session, store = (
            SnakepitSession("chat", client, prefix=prefix),
            fastmcp.SnakepitStore(client, prefix=prefix),
        )

        async def write() -> list[Any]:
            return await asyncio.gather(
                session.add_items(large), store.put("key", large[0]), return_exceptions=True
            )

        with monkeypatch.context() as patch:
            patch.setattr(_parts.Upload, "publish", lambda *_: 1 / 0)
            assert [type(error) for error in await write()] == [ZeroDivisionError] * 2
        assert (await session.get_items(), await store.get("key")) == ([], None)
        # Their writers could still be alive.
        assert await write() == [None, None]
        assert len(names_in(single_node, prefix, "upload/*")) == 2
        monkeypatch.setattr(_parts, "ABANDONED_AFTER", timedelta(0))
        assert await write() == [None, None]
        assert (await session.get_items(), await store.get("key")) == (large * 2, large[0])
    assert [len(names_in(single_node, prefix, pattern)) for pattern in ("upload/*", "parts/*")] == [0, 3]


@pytest.mark.usefixtures("little_room")
@in_loop
async def test_parts_of_a_refused_write_are_removed() -> None:
    with node_with(list_items_max=20) as node:
        async with node.connect_async() as client:
            session = SnakepitSession("chat", client)
            await session.add_items(said("x") * 20)
            with pytest.raises(errors.Exhausted, match="list_items_max"):
                await session.add_items(said("x" * 9000))
            assert await session.get_items() == said("x") * 20
        assert names_in(node, "", "*") == ["items"]


@in_loop
async def test_adk_state_has_any_number_of_keys(single_node: Node) -> None:
    service = SnakepitSessionService(single_node.endpoint, prefix=new_prefix())
    session = await service.create_session(**IDS, state={"7": "old", "user:7": "old", "first": 1})
    for scope in ("", "user:"):
        await service.append_event(session, change({f"{scope}{number}": number for number in range(7000)}))
    await service.append_event(session, change({"first": 2, "user:8": None}))
    assert same(await service.get_session(**IDS), session)
    await service.close()


@pytest.mark.usefixtures("little_room")
@in_loop
async def test_replaced_values_of_adk_are_removed(single_node: Node) -> None:
    prefix = new_prefix()
    service = SnakepitSessionService(single_node.endpoint, prefix=prefix)

    async def write(user_id: str) -> None:
        session = await service.create_session(app_name="shop", user_id=user_id)
        for number in range(4):
            delta = {f"app:{user_id}": text_of(number, 20_000), f"app:{user_id}{number}": number}
            await service.append_event(session, change(delta))

    await asyncio.gather(write("ann"), write("bob"))
    state = (await service.create_session(**IDS)).state
    assert (state["app:ann"], state["app:bob"], len(state)) == (text_of(3, 20_000), text_of(3, 20_000), 10)
    with single_node.connect() as client:
        names = list(client.session(f"{prefix}adk/shop"))
    assert sum(name.startswith("changes/") for name in names) == 1
    assert sum(name.startswith("parts/") for name in names) < 8

    # Of two writers with the same object, one is refused after its upload.
    sessions = [await service.get_session(**IDS) for _ in range(2)]
    results = await asyncio.gather(
        *(service.append_event(session, change({"a": "x" * 9000})) for session in sessions),
        return_exceptions=True,
    )
    assert {type(result) for result in results} == {Event, StaleSessionError}
    assert len(names_in(single_node, f"{prefix}adk/shop/ann/s", "parts/*")) == 2
    await service.close()
