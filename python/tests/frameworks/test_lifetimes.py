"""Tests that `ttl_s` applies to chats that exist already, and that searches do not keep them alive."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from google.adk.events import Event
from langgraph.checkpoint.conformance.test_utils import generate_checkpoint, generate_config

from snakepit import LocalCluster
from snakepit.integrations.google_adk import SnakepitSessionService
from snakepit.integrations.langgraph import SnakepitSaver
from snakepit.integrations.openai_agents import SnakepitSession
from tests.frameworks.common import in_loop, new_prefix
from tests.support.waiting import WAIT_S

IDS: dict[str, Any] = {"app_name": "shop", "user_id": "ann", "session_id": "s"}


@in_loop
async def test_ttl_applies_with_the_next_write(
    cluster: LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    prefix = new_prefix()
    async with cluster.connect_async() as client:
        session = await SnakepitSessionService(client, prefix=prefix).create_session(
            **IDS, state={"user:a": 1}
        )
        # A writer without a time to live changes none.
        for ttl_s in (None, 600, 600, None):
            await SnakepitSession("chat", client, prefix=prefix, ttl_s=ttl_s).add_items([{"role": "user"}])
            service = SnakepitSessionService(client, prefix=prefix, ttl_s=ttl_s)
            await service.append_event(session, Event(author="user"))
            async with SnakepitSaver(cluster.endpoints, prefix=prefix, ttl_s=ttl_s) as saver:
                await saver.aput(generate_config("chat"), generate_checkpoint(), {}, {})
        ttls = {info.id.removeprefix(prefix): info.ttl_s async for info in client.sessions(f"{prefix}*")}
    assert ttls.pop("adk/shop/ann") > 99 * 365 * 86400
    assert ttls == {"adk/shop/ann/s": 600, "langgraph/chat": 600, "openai-agents/chat": 600}
    assert caplog.text.count("ttl_s has shortened the TTL") == len(ttls)


@in_loop
async def test_searches_keep_no_chat_alive(cluster: LocalCluster) -> None:
    prefix = new_prefix()
    async with (
        cluster.connect_async() as client,
        SnakepitSaver(cluster.endpoints, prefix=prefix, ttl_s=2) as saver,
        asyncio.timeout(WAIT_S),
    ):
        service = SnakepitSessionService(client, prefix=prefix, ttl_s=2)
        await service.create_session(**IDS)
        await saver.aput(generate_config("chat"), generate_checkpoint(), {"run_id": "one"}, {})
        while [found async for found in saver.alist(None)] + (
            await service.list_sessions(app_name="shop")
        ).sessions:
            await saver.adelete_for_runs(["other"])
            await asyncio.sleep(0.05)
        assert await saver.aget_tuple(generate_config("chat")) is None
        assert await service.get_session(**IDS) is None
