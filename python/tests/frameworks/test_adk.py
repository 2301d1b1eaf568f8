"""Tests of the session service for Google's ADK, with real nodes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from google.adk.cli import service_registry
from google.adk.errors.already_exists_error import AlreadyExistsError
from google.adk.errors.session_not_found_error import SessionNotFoundError
from google.adk.events import Event, EventActions
from google.adk.sessions import Session
from google.adk.sessions.base_session_service import GetSessionConfig
from google.genai.types import Content, Part
from pydantic_core import PydanticSerializationError

from snakepit import LocalCluster, errors, testing, tool
from snakepit._client._sender import AsyncSender
from snakepit.integrations.google_adk import SnakepitSessionService, StaleSessionError
from tests.frameworks.common import ODD_IDS, in_loop, new_prefix
from tests.manual.examples import Block, examples_of

ANN: dict[str, Any] = {"app_name": "shop", "user_id": "ann"}


@contextlib.asynccontextmanager
async def new_service(cluster: LocalCluster) -> AsyncIterator[SnakepitSessionService]:
    async with cluster.connect_async() as client:
        yield SnakepitSessionService(client, prefix=new_prefix())


def event(text: str, delta: dict[str, Any] | None = None, **fields: Any) -> Event:
    content = Content(role="user", parts=[Part(text=text)])
    return Event(author="user", content=content, actions=EventActions(state_delta=delta or {}), **fields)


async def read(service: SnakepitSessionService, session: Session, **config: Any) -> Session:
    ids = {"app_name": session.app_name, "user_id": session.user_id, "session_id": session.id}
    found = await service.get_session(**ids, config=GetSessionConfig(**config))
    assert found is not None
    return found


def texts(session: Session) -> list[str]:
    return [event.content.parts[0].text for event in session.events]


@pytest.mark.filterwarnings("ignore:snakepit.testing ignores the header")
@in_loop
async def test_recent_events_in_memory() -> None:
    @tool
    def unused() -> None: ...

    async with testing.connect_async([unused]) as client:
        service = SnakepitSessionService(client)
        session = await service.create_session(**ANN, session_id="s")
        for text in "abcd":
            await service.append_event(session, event(text))
        assert texts(await read(service, session, num_recent_events=2)) == ["c", "d"]


@in_loop
async def test_create_read_and_delete(cluster: LocalCluster) -> None:
    async with new_service(cluster) as service:
        assert await service.get_session(**ANN, session_id="s") is None
        session = await service.create_session(**ANN, session_id="s", state={"a": None, "temp:b": 1})
        assert session.state == {"a": None}
        with pytest.raises(AlreadyExistsError):
            await service.create_session(**ANN, session_id="s", state={"a": 2, "user:c": 3})
        assert await read(service, session) == session

        image = Part.from_bytes(data=bytes(range(256)), mime_type="image/png")
        await service.append_event(session, Event(author="user", content=Content(parts=[image])))
        await service.append_event(session, event("part", {"a": 5}, partial=True))
        await service.append_event(session, event("whole", {"a": [1], "temp:b": 2}))
        assert session.state == {"a": [1], "temp:b": 2}
        found = await read(service, session)
        assert (found.state, found.events, len(found.events)) == ({"a": [1]}, session.events, 2)

        for _ in range(2):
            await service.delete_session(**ANN, session_id="s")
        with pytest.raises(SessionNotFoundError):
            await service.append_event(session, event("late"))
        again = await service.create_session(**ANN, session_id="s")
        assert (await read(service, again)).events == []
        with pytest.raises(StaleSessionError):
            await service.append_event(session, event("late"))


@in_loop
async def test_state_of_users_and_apps(cluster: LocalCluster) -> None:
    async with new_service(cluster) as service:
        first = await service.create_session(**ANN, state={"app:a": 1, "user:b": 2, "c": 3})
        second = await service.create_session(**ANN)
        of_bob = await service.create_session(app_name="shop", user_id="bob")
        elsewhere = await service.create_session(app_name="bank", user_id="ann")
        assert [second.state, of_bob.state, elsewhere.state] == [{"app:a": 1, "user:b": 2}, {"app:a": 1}, {}]
        await asyncio.gather(
            service.append_event(second, event("x", {"user:b": 4, "app:d": 5})),
            service.append_event(of_bob, event("y", {"user:b": 6, "app:e": 7})),
        )
        assert (await read(service, first)).state == {"app:a": 1, "app:d": 5, "app:e": 7, "user:b": 4, "c": 3}
        assert await service.get_user_state(**ANN) == {"b": 4}
        assert await service.get_user_state(app_name="shop", user_id="eve") == {}


@in_loop
async def test_recent_events(cluster: LocalCluster) -> None:
    async with new_service(cluster) as service:
        session = await service.create_session(**ANN)
        await service.append_events(session, [event(str(time), timestamp=time) for time in (1, 4, 2, 3)])
        for config, expected in (
            ({"num_recent_events": 2}, "23"),
            ({"num_recent_events": 9}, "1423"),
            ({"num_recent_events": 0}, ""),
            ({"after_timestamp": 3}, "43"),
            ({"after_timestamp": 3, "num_recent_events": 1}, "3"),
            ({"after_timestamp": 3, "num_recent_events": 0}, ""),
        ):
            assert texts(await read(service, session, **config)) == list(expected), config
        # A session that was read in part is not stale.
        await service.append_event(await read(service, session, num_recent_events=0), event("5"))


@in_loop
async def test_lists_with_any_text_as_ids(cluster: LocalCluster) -> None:
    async with new_service(cluster) as service:
        sessions = [
            await service.create_session(app_name="a*", user_id=text, session_id=text, state={text: text})
            for text in ODD_IDS
        ]
        await service.create_session(app_name="ab", user_id="a")
        await service.append_event(sessions[0], event("newest", {"user:x": 1}))
        listed = (await service.list_sessions(app_name="a*")).sessions
        assert [(session.id, session.user_id, session.state, session.events) for session in listed] == [
            (session.id, session.user_id, session.state, []) for session in (*sessions[1:], sessions[0])
        ]
        for user, expected in (("a*", ["a*"]), ("a", ["a"]), ("", []), ("eve", [])):
            listed = (await service.list_sessions(app_name="a*", user_id=user)).sessions
            assert [session.id for session in listed] == expected


@in_loop
async def test_refused_events_change_nothing(cluster: LocalCluster) -> None:
    async with new_service(cluster) as service:
        session = await service.create_session(**ANN)
        stale = await read(service, session)
        # The clock of this writer is behind.
        await service.append_event(session, event("first", timestamp=1))
        with pytest.raises(StaleSessionError):
            await service.append_event(stale, event("stale", {"a": 1, "user:b": 1}))
        with pytest.raises(PydanticSerializationError):
            await service.append_events(
                session, [event("small", {"a": 1}), event("odd", custom_metadata={"a": object()})]
            )
        assert await read(service, session) == session
        assert (texts(session), session.state, stale.events) == (["first"], {}, [])


@in_loop
async def test_two_writers_lose_nothing(three_nodes: LocalCluster) -> None:
    prefix = new_prefix()
    services = [SnakepitSessionService(node, prefix=prefix) for node in three_nodes.endpoints[:2]]
    created = await asyncio.gather(
        *(service.create_session(**ANN, session_id="s") for service in services), return_exceptions=True
    )
    assert {type(result) for result in created} == {Session, AlreadyExistsError}
    session = next(result for result in created if isinstance(result, Session))

    async def count(service: SnakepitSessionService) -> None:
        done = 0
        while done < 10:
            current = await read(service, session)
            number = current.state.get("count", 0) + 1
            with contextlib.suppress(StaleSessionError):
                await service.append_event(current, event(str(number), {"count": number}))
                done += 1

    await asyncio.gather(*map(count, services))
    shared = await read(services[0], session)
    await asyncio.gather(*(services[0].append_event(shared, event(str(number))) for number in (21, 22, 23)))
    found = await read(services[1], session)
    assert (texts(found), found.state) == ([str(number) for number in range(1, 24)], {"count": 20})
    for service in services:
        await service.close()


@in_loop
async def test_half_of_a_surrogate_pair(cluster: LocalCluster) -> None:
    async with new_service(cluster) as service:
        session = await service.create_session(**ANN, state={"user:file": "caf\udce9"})
        cut = event("cut \ud83d", {"last": ["\ud83d"]})
        cut.content.parts.append(Part.from_bytes(data=b"\xfb\xff", mime_type="image/png"))
        await service.append_event(session, cut)
        assert await read(service, session) == session


@in_loop
async def test_sessions_are_listed_at_the_same_time(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    send, running, most = AsyncSender.send, 0, 0

    async def counted(sender: AsyncSender, call: Any) -> Any:
        nonlocal running, most
        running += 1
        most = max(most, running)
        try:
            return await send(sender, call)
        finally:
            running -= 1

    async with new_service(cluster) as service:
        await asyncio.gather(*(service.create_session(**ANN, state={"n": n}) for n in range(40)))
        monkeypatch.setattr(AsyncSender, "send", counted)
        listed = (await service.list_sessions(**ANN)).sessions
    assert sorted(session.state["n"] for session in listed) == list(range(40))
    assert most == 32


@examples_of("docs/guides/frameworks.md", language="yaml")
def test_services_yaml(
    examples: list[Block], cluster: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "services.yaml").write_text(examples[0].text)
    monkeypatch.syspath_prepend(tmp_path)
    service_registry.load_services_module(str(tmp_path))
    registry, prefix = service_registry.get_service_registry(), new_prefix()

    async def create(uri: str, session_id: str) -> None:
        service = registry.create_session_service(uri, agents_dir=str(tmp_path))
        await service.create_session(**ANN, session_id=session_id)
        await service.close()

    asyncio.run(create(f"snakepit://{','.join(cluster.endpoints)}/?ttl_s=600&prefix={prefix}", "named"))
    monkeypatch.setenv("SNAKEPIT_ENDPOINTS", ",".join(cluster.endpoints))
    asyncio.run(create(f"snakepit://?prefix={prefix}&ttl_s=700", "default"))
    with cluster.connect() as client:
        ttls = {info.id.removeprefix(prefix): info.ttl_s for info in client.sessions(f"{prefix}*")}
    assert ttls == {"adk/shop/ann/named": 600, "adk/shop/ann/default": 700}
    with pytest.raises(errors.Invalid, match="whole seconds"):
        SnakepitSessionService(uri="snakepit://?ttl_s=soon")
