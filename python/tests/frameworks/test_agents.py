"""Tests of the session for the OpenAI Agents SDK, with real nodes."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from agents import Agent, RunConfig, Runner, function_tool
from agents.memory import Session

from snakepit import LocalCluster, errors
from snakepit.integrations.openai_agents import SnakepitSession
from tests.frameworks.common import ODD_IDS, in_loop, new_prefix, text_of


def messages(*texts: object) -> list[Any]:
    return [{"role": "user", "content": str(text)} for text in texts]


@in_loop
async def test_runner_continues_after_a_tool_call(cluster: LocalCluster) -> None:
    from agents.testing import ScriptedModel, assistant_message, function_call

    @function_tool
    def double(number: int) -> int:
        return 2 * number

    model = ScriptedModel(
        [
            [function_call("double", {"number": 21}, call_id="call-1")],
            [assistant_message("42", item_id="first")],
            [assistant_message("still 42", item_id="second")],
        ]
    )
    agent, prefix = Agent(name="calculator", model=model, tools=[double]), new_prefix()
    for text in ("Double 21.", "Again?"):
        session = SnakepitSession("chat", cluster.endpoints, prefix=prefix)
        assert isinstance(session, Session)
        result = await Runner.run(agent, text, session=session, run_config=RunConfig(tracing_disabled=True))
        await session.close()
    assert result.final_output == "still 42"
    kinds = [item.get("role") or item["type"] for item in model.calls[-1].input]
    assert kinds == ["user", "function_call", "function_call_output", "assistant", "user"]


@in_loop
async def test_limits_pop_and_clear(cluster: LocalCluster) -> None:
    prefix = new_prefix()
    async with cluster.connect_async() as client:
        session = SnakepitSession("chat", client, prefix=prefix, ttl_s=600)
        await session.add_items([])
        await session.clear_session()
        assert (await session.get_items(), await session.pop_item()) == ([], None)
        assert [info async for info in client.sessions(f"{prefix}*")] == []

        await session.add_items(messages(1, 2, 3))
        assert (await client.session(f"{prefix}openai-agents/chat").info()).ttl_s == 600
        found = [await session.get_items(limit) for limit in (None, 9, 2, 0, -1)]
        assert found == [messages(1, 2, 3), messages(1, 2, 3), messages(2, 3), [], messages(1, 2, 3)]
        limited = SnakepitSession("chat", client, prefix=prefix, session_settings={"limit": 1})
        assert (await limited.get_items(), await limited.get_items(2)) == (messages(3), messages(2, 3))
        assert [await session.pop_item() for _ in range(4)] == [*messages(3, 2, 1), None]

        await session.add_items(messages(4))
        await session.clear_session()
        await limited.add_items(messages(5))
        assert await session.get_items() == messages(5)


@in_loop
async def test_any_text_is_an_id(cluster: LocalCluster) -> None:
    prefix = new_prefix()
    async with cluster.connect_async() as client:
        sessions = [SnakepitSession(text, client, prefix=prefix) for text in ODD_IDS]
        await asyncio.gather(*(session.add_items(messages(session.session_id)) for session in sessions))
        assert [await session.get_items() for session in sessions] == [messages(text) for text in ODD_IDS]


@in_loop
async def test_history_is_larger_than_a_value(cluster: LocalCluster) -> None:
    items = messages(*(text_of(number) for number in range(7000)))
    async with cluster.connect_async() as client:
        session = SnakepitSession("chat", client, prefix=new_prefix())
        await session.add_items(items[:3500])
        await session.add_items(items[3500:])
        with pytest.raises(errors.Invalid, match="an item of items"):
            await session.add_items([*messages("small"), {"content": object()}])
        assert await session.get_items() == items


@in_loop
async def test_two_writers_lose_nothing(three_nodes: LocalCluster) -> None:
    prefix = new_prefix()
    first, second = (SnakepitSession("chat", node, prefix=prefix) for node in three_nodes.endpoints[:2])
    await asyncio.gather(
        *((first, second)[number % 2].add_items(messages(number, number)) for number in range(30))
    )
    items = await first.get_items()
    assert items[::2] == items[1::2]
    popped = await asyncio.gather(*((first, second)[number % 2].pop_item() for number in range(60)))
    assert sorted(map(str, popped)) == sorted(map(str, messages(*range(30)) * 2))
    await first.close()
    await second.close()


@in_loop
async def test_cancelled_write_is_finished(cluster: LocalCluster) -> None:
    async with cluster.connect_async() as client:
        session = SnakepitSession("chat", client, prefix=new_prefix())
        task = asyncio.create_task(session.add_items(messages(1)))
        await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert await session.get_items() == messages(1)


@in_loop
async def test_close_closes_only_its_own_client(cluster: LocalCluster) -> None:
    async with cluster.connect_async() as client:
        own, shared = (SnakepitSession("chat", to, prefix=new_prefix()) for to in (cluster.endpoints, client))
        await own.close()
        await shared.close()
        assert await shared.get_items() == []
        with pytest.raises(errors.Invalid, match="closed"):
            await own.get_items()
