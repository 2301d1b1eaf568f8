"""Tests of whole chats with each framework's runner, and of the examples."""

from __future__ import annotations

import asyncio
import contextlib
import operator
import os
import runpy
import subprocess
import sys
import uuid
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Annotated, Any, TypedDict

import agents
import pytest
from agents.testing import ScriptedModel, assistant_message
from google import adk
from google.adk.agents import RunConfig
from google.adk.models import BaseLlm, LlmRequest, LlmResponse
from google.adk.sessions.base_session_service import GetSessionConfig
from google.genai.types import ModelContent, Part, UserContent
from langchain_core.messages import AIMessage, HumanMessage
from langgraph.graph import START, MessagesState, StateGraph

from snakepit import LocalCluster, Node, connect_async, errors
from snakepit.integrations.fastmcp import SnakepitStore
from snakepit.integrations.google_adk import SnakepitSessionService
from snakepit.integrations.langgraph import SnakepitSaver
from snakepit.integrations.openai_agents import SnakepitSession
from tests.frameworks.common import in_loop, log_bytes, new_prefix, text_of
from tests.support.real_nodes import needs_nodes

ROOT = Path(__file__).parents[3]
# Runs one turn, and returns the number of messages that the model has got.
Say = Callable[[str], Awaitable[int]]
Endpoints = str | Sequence[str]


def answer_to(count: int) -> str:
    """An answer of 500 bytes, which begins with the number of messages."""
    return f"{count} {text_of(-count)}"[:500]


def count_in(answer: str) -> int:
    return int(answer.split(maxsplit=1)[0])


@contextlib.asynccontextmanager
async def langgraph_chat(endpoints: Endpoints, prefix: str, limit: int | None = None) -> AsyncIterator[Say]:
    async def answer(state: MessagesState) -> Any:
        return {"messages": [AIMessage(answer_to(len(state["messages"])))]}

    async def say(text: str) -> int:
        state = await graph.ainvoke({"messages": [HumanMessage(text)]}, {"configurable": {"thread_id": "t"}})
        return count_in(state["messages"][-1].text)

    async with SnakepitSaver(endpoints, prefix=prefix) as saver:
        graph = StateGraph(MessagesState).add_node(answer).add_edge(START, "answer").compile(saver)
        yield say


class PlainMessages(TypedDict):
    messages: Annotated[list[dict[str, str]], operator.add]


@contextlib.asynccontextmanager
async def langgraph_plain_chat(
    endpoints: Endpoints, prefix: str, limit: int | None = None
) -> AsyncIterator[Say]:
    async def answer(state: PlainMessages) -> Any:
        return {"messages": [{"role": "assistant", "content": answer_to(len(state["messages"]))}]}

    async def say(text: str) -> int:
        messages = [{"role": "user", "content": text}]
        state = await graph.ainvoke({"messages": messages}, {"configurable": {"thread_id": "t"}})
        return count_in(state["messages"][-1]["content"])

    async with SnakepitSaver(endpoints, prefix=prefix) as saver:
        graph = StateGraph(PlainMessages).add_node(answer).add_edge(START, "answer").compile(saver)
        yield say


@contextlib.asynccontextmanager
async def agents_chat(endpoints: Endpoints, prefix: str, limit: int | None = None) -> AsyncIterator[Say]:
    def answer(call: Any) -> Any:
        return [assistant_message(answer_to(len(call.input)), item_id=f"msg_{uuid.uuid4().hex}")]

    async def say(text: str) -> int:
        agent = agents.Agent(name="assistant", model=ScriptedModel([{"responder": answer}]))
        config = agents.RunConfig(tracing_disabled=True)
        return count_in(
            (await agents.Runner.run(agent, text, session=session, run_config=config)).final_output
        )

    session = SnakepitSession("t", endpoints, prefix=prefix, session_settings={"limit": limit})
    yield say
    await session.close()


class Counter(BaseLlm):
    async def generate_content_async(
        self, llm_request: LlmRequest, stream: bool = False
    ) -> AsyncGenerator[LlmResponse, None]:
        yield LlmResponse(content=ModelContent(answer_to(len(llm_request.contents))))


@contextlib.asynccontextmanager
async def adk_chat(endpoints: Endpoints, prefix: str, limit: int | None = None) -> AsyncIterator[Say]:
    async def say(text: str) -> int:
        config = RunConfig(get_session_config=GetSessionConfig(num_recent_events=limit))
        events = runner.run_async(
            user_id="ann", session_id="t", new_message=UserContent(text), run_config=config
        )
        return count_in([event async for event in events][-1].content.parts[0].text)

    service = SnakepitSessionService(endpoints, prefix=prefix)
    agent = adk.Agent(name="assistant", model=Counter(model="counter"))
    runner = adk.Runner(app_name="chat", agent=agent, session_service=service, auto_create_session=True)
    yield say
    await service.close()


CHATS = (langgraph_chat, agents_chat, adk_chat)


@needs_nodes
@pytest.mark.parametrize("chat", [*CHATS, langgraph_plain_chat])
@in_loop
async def test_300_turns_of_1_kb(cluster: LocalCluster, chat: Any) -> None:
    prefix = new_prefix()
    for first in range(0, 300, 100):
        # A limit for reads saves time in the frameworks that have one, and does not change what they write.
        async with chat(cluster.endpoints, prefix, limit=4) as say:
            for turn in range(first, first + 99):
                await say(text_of(1000 + turn, 500) if turn else "hi")
        async with chat(cluster.endpoints, prefix) as say:
            assert await say(text_of(1099 + first, 500)) == 2 * (first + 99) + 1
    size = log_bytes(cluster, prefix)
    print(f"{chat.__name__}: {size} bytes of events")
    assert size < 3_000_000


@in_loop
async def test_leader_dies_between_two_turns(three_nodes: LocalCluster) -> None:
    prefix, leader = new_prefix(), three_nodes.leader()
    endpoints = three_nodes.endpoints
    # Clients use their first endpoint until it fails.
    endpoints.insert(0, endpoints.pop(leader - 1))
    async with contextlib.AsyncExitStack() as stack:
        chats = [await stack.enter_async_context(chat(endpoints, prefix)) for chat in CHATS]
        store = await stack.enter_async_context(SnakepitStore(endpoints, prefix=prefix))
        await store.put("key", {"a": 1})
        assert [await say("before") for say in chats] == [1, 1, 1]
        three_nodes.kill(leader)
        stack.callback(three_nodes.start, leader)
        assert await asyncio.gather(*(say("after") for say in chats)) == [3, 3, 3]
        assert await store.get("key") == {"a": 1}


@pytest.mark.parametrize("name", ["langgraph_chat.py", "openai_agents_chat.py", "google_adk_chat.py"])
def test_example(
    cluster: LocalCluster, name: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("SNAKEPIT_ENDPOINTS", ",".join(cluster.endpoints))
    for text in ("My name is Ann.", "Who am I?"):
        monkeypatch.setattr(sys, "argv", [name, text])
        runpy.run_path(str(ROOT / "python/examples" / name), run_name="__main__")
    assert capsys.readouterr().out == "You began with: My name is Ann.\n" * 2


@in_loop
async def test_the_adk_example_resumes_a_turn(cluster: LocalCluster) -> None:
    ran: list[str] = []

    def book() -> str:
        """Book a table."""
        ran.append("book")
        return "booked"

    class Flaky(BaseLlm):
        async def generate_content_async(self, *_: Any, **__: Any) -> AsyncGenerator[LlmResponse, None]:
            ran.append("model")
            if ran.count("model") == 2:
                raise ConnectionError
            part = Part(text="Done.") if "book" in ran else Part.from_function_call(name="book", args={})
            yield LlmResponse(content=ModelContent([part]))

    answer = runpy.run_path(str(ROOT / "python/examples/google_adk_chat.py"))["answer"]
    service = SnakepitSessionService(cluster.endpoints, prefix=new_prefix())
    agent = adk.Agent(name="assistant", model=Flaky(model="flaky"), tools=[book])
    runner = adk.Runner(app_name="chat", agent=agent, session_service=service, auto_create_session=True)
    with pytest.raises(ConnectionError):
        await answer(runner, "key", "A table?")
    assert [await answer(runner, "key", "A table?") for _ in range(2)] == ["Done.", "Done."]
    assert ran == ["model", "book", "model", "model"]
    session = await service.get_session(app_name="chat", user_id="ann", session_id="first")
    assert [event.author for event in session.events if event.content] == ["user", *["assistant"] * 3]
    await service.close()


@pytest.fixture
def limited_user(tmp_path: Path) -> Iterator[str]:
    """The connection string of a user of the sessions `team/*`, on a node that allows short lives only."""
    binary, key = os.environ["SNAKEPIT_BIN"], str(tmp_path / "node.key")
    subprocess.run([binary, "cluster", "keygen", key], check=True, capture_output=True)
    settings = {"SNAKEPIT_NODE__KEY": key, "SNAKEPIT_LIMITS__TTL_MAX_MS": "86400000"}
    with Node(environment=settings) as node:
        add = [binary, "user", "add", "ann", "--sessions", "team/*", "--node-key", key]
        printed = subprocess.run([*add, "--endpoints", node.endpoint], check=True, capture_output=True)
        yield printed.stdout.decode().split()[-1]


@needs_nodes
@in_loop
async def test_user_with_a_pattern(limited_user: str) -> None:
    for chat in CHATS:
        async with chat(limited_user, "team/") as say:
            assert [await say("a"), await say("b")] == [1, 3]
        async with chat(limited_user, "others/") as say:
            with pytest.raises(errors.Denied):
                await say("a")
    async with connect_async(limited_user) as client, SnakepitSaver(limited_user, prefix="team/") as saver:
        service = SnakepitSessionService(client, prefix="team/")
        await service.create_session(app_name="chat", user_id="bob", state={"app:a": 1, "user:b": 2})
        assert len((await service.list_sessions(app_name="chat")).sessions) == 2
        assert len([found async for found in saver.alist(None)]) == 6
        assert {info.ttl_s async for info in client.sessions()} == {86400}
        await SnakepitStore(client, prefix="team/").put("key", {})
        with pytest.raises(errors.Denied):
            await SnakepitStore(client).get("key")


def test_missing_framework_names_its_package() -> None:
    program = "import sys; sys.modules['agents'] = None; import snakepit.integrations.openai_agents"
    completed = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "pip install 'openai-agents>=" in completed.stderr
