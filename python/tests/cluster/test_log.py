"""Tests of the event log with the Python client."""

from __future__ import annotations

import asyncio
import uuid
from datetime import UTC, datetime, timedelta

import pytest

import snakepit
from snakepit import LocalCluster, errors


def test_filters(cluster: LocalCluster) -> None:
    with snakepit.connect(cluster.endpoints, principal="ada") as ada:
        session = ada.create_session(_new_id())
        start = datetime.now(UTC) - timedelta(minutes=5)
        for value in range(3):
            session["x"] = value
        session["y"] = "text"
        events = list(ada.log(session=session))
        assert [event.kind for event in events] == [
            "SessionCreated",
            "VariableRegistered",
            "VariableSet",
            "VariableSet",
            "VariableRegistered",
        ]
        assert [event.revision for event in events] == [1, 2, 3, 4, 5]
        assert all(event.cause.principal == "ada" and event.time > start for event in events)
        sets = list(ada.log(session=session.id, events=["VariableSet"], variable="x", principal="ada"))
        assert [(event.fields["value"], event.fields["version"]) for event in sets] == [(1, 2), (2, 3)]
        assert list(ada.log(session=session, principal="eve")) == []
        assert list(ada.log(session=session, until=start)) == []
        assert len(list(ada.log(session=session, limit=2))) == 2
        last = events[-1].position
        assert [event.position for event in ada.log(start=last, end=last)] == [last]
        with pytest.raises(errors.Invalid, match="there is no event Set"):
            list(ada.log(events=["Set"]))
        with pytest.raises(errors.Invalid, match="time zone"):
            ada.log(since=datetime.now())


def test_follow(cluster: LocalCluster) -> None:
    with snakepit.connect(cluster.endpoints) as client:
        session = client.create_session(_new_id())
        with client.log(session=session, follow=True) as log:
            assert next(log).kind == "SessionCreated"
            session["x"] = 1
            assert next(log).change["name"] == "x"
            assert log.position > 0


def test_asyncio(cluster: LocalCluster) -> None:
    async def main() -> None:
        async with snakepit.connect_async(cluster.endpoints) as client:
            session = await client.create_session(_new_id())
            await session.put("x", 1)
            kinds = [event.kind async for event in client.log(session=session)]
            assert kinds == ["SessionCreated", "VariableRegistered"]

    asyncio.run(main())


def _new_id() -> str:
    return f"s-{uuid.uuid4().hex}"
