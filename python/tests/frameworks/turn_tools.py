"""One scripted agent in LangGraph and in the Agents SDK. It calls two tools at once, and then answers."""

import asyncio
import contextvars
import uuid
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import agents
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessageChunk
from langchain_core.outputs import ChatGenerationChunk
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from openai.types import responses

from snakepit import AsyncTransaction, RetryLater, durable, step
from snakepit.integrations.langgraph import SnakepitSaver, SnakepitStore, astream_turn
from snakepit.integrations.openai_agents import SnakepitSession, stream_turn
from tests.frameworks import agent_tools, common  # noqa: F401
from tests.jobs.outside import Outside

folder: contextvars.ContextVar[str] = contextvars.ContextVar("folder")


async def reach(point: str) -> None:
    """Note the point. The test's files `fail-POINT` and `hold-POINT` make it fail once, or wait."""
    files = Path(folder.get())
    Outside(files).note(point)
    if (fail := files / f"fail-{point}").exists():
        message = fail.read_text()
        fail.unlink()
        raise ValueError(message) if message else RetryLater(0)
    while (files / f"hold-{point}").exists():  # noqa: ASYNC110
        await asyncio.sleep(0.02)


async def quick() -> str:
    """A tool."""
    await reach("quick")
    return "quick result"


async def slow() -> str:
    """Another tool."""
    # Let the other tool finish first.
    for _ in range(200):
        await asyncio.sleep(0)
    await reach("slow")
    return "slow result"


async def tokens(*, has_results: bool) -> AsyncIterator[str]:
    await reach("second" if has_results else "first")
    yield "It is" if has_results else "One moment. "
    if has_results:
        await reach("token")
        yield " sunny."


class ChatModel(BaseChatModel):
    @property
    def _llm_type(self) -> str:
        return "scripted"

    def _generate(self, *_: Any, **__: Any) -> Any:
        raise NotImplementedError

    async def _astream(self, messages: Any, *_: Any, **__: Any) -> AsyncIterator[ChatGenerationChunk]:
        has_results = messages[-1].type == "tool"
        async for token in tokens(has_results=has_results):
            yield ChatGenerationChunk(message=AIMessageChunk(token))
        if not has_results:
            calls = [{"name": name, "args": {}, "id": name} for name in ("quick", "slow")]
            yield ChatGenerationChunk(message=AIMessageChunk("", tool_calls=calls))


async def model(state: MessagesState) -> Any:
    return {"messages": [await ChatModel().ainvoke(state["messages"])]}


builder = StateGraph(MessagesState).add_node(model).add_node("tools", ToolNode([quick, slow]))
builder.add_edge(START, "model").add_conditional_edges("model", tools_condition).add_edge("tools", "model")
outer = StateGraph(MessagesState).add_node("agent", builder.compile()).add_edge(START, "agent")
GRAPHS = {"graph": builder.compile(SnakepitSaver()), "subgraph": outer.compile(SnakepitSaver())}


class ResponsesModel(agents.Model):
    """With `handoff`, it only hands off."""

    def __init__(self, handoff: str = "") -> None:
        self.handoff = handoff

    async def get_response(self, *_: Any, **__: Any) -> Any:
        raise NotImplementedError

    async def stream_response(self, _: Any, items: Any, *__: Any, **___: Any) -> AsyncIterator[Any]:
        output: list[Any] = []
        if self.handoff:
            await reach("handoff")
            names = [self.handoff]
        else:
            has_results = "output" in items[-1] and "assistant" not in items[-1]["output"]
            names, text = [] if has_results else ["quick", "slow"], ""
            async for token in tokens(has_results=has_results):
                text += token
                yield responses.ResponseTextDeltaEvent.construct(
                    type="response.output_text.delta", delta=token
                )
            part = responses.ResponseOutputText(type="output_text", text=text, annotations=[])
            message: Any = {"type": "message", "role": "assistant", "status": "completed", "content": [part]}
            output.append(responses.ResponseOutputMessage(id=uuid.uuid4().hex, **message))
        for name in names:
            call: Any = {"type": "function_call", "name": name, "arguments": "{}"}
            output.append(responses.ResponseFunctionToolCall(call_id=uuid.uuid4().hex, **call))
        response = responses.Response.construct(id="response", output=output)
        yield responses.ResponseCompletedEvent.construct(type="response.completed", response=response)


class Hooks(agents.RunHooks[None]):
    async def on_tool_start(self, *_: Any) -> None:
        await reach("hook")

    async def on_tool_end(self, *_: Any) -> None:
        await reach("hook")


@agents.input_guardrail(run_in_parallel=False)
async def guard(_: Any, __: Any, items: Any) -> agents.GuardrailFunctionOutput:
    return agents.GuardrailFunctionOutput(None, tripwire_triggered="forbidden" in str(items))


agent = agents.Agent("agent", model=ResponsesModel(), tools=[*map(agents.function_tool, (quick, slow))])
AGENTS = {
    "agent": agent.clone(input_guardrails=[guard]),
    "handoff": agents.Agent(
        "triage", model=ResponsesModel("transfer_to_agent"), handoffs=[agents.handoff(agent)]
    ),
    "tool answers": agent.clone(tool_use_behavior="stop_on_first_tool"),
    "approval": agent.clone(
        tools=[agents.function_tool(tool, needs_approval=True) for tool in (quick, slow)]
    ),
}


@durable(serial=True)
async def chat(session: AsyncTransaction, kind: str, outside: str, text: str) -> AsyncIterator[str]:
    folder.set(outside)
    await session.get("topic", "")
    if kind in GRAPHS:
        turn = astream_turn(GRAPHS[kind], {"configurable": {"thread_id": outside}}, text)
    else:
        turn = stream_turn(AGENTS[kind], SnakepitSession(outside), text, hooks=Hooks())
    async for token in turn:
        yield token
    await reach("end")
    session["topic"] = text


@step
async def pay() -> None:
    await reach("pay")


async def deposit(_state: MessagesState) -> None:
    await pay()


async def balance(_state: MessagesState) -> None:
    await reach("balance")
    await pay()


payments = StateGraph(MessagesState).add_sequence([deposit, balance]).add_edge(START, "deposit")


@durable(serial=True, retries=1, retry_delay_s=0)
async def pay_twice(outside: str) -> None:
    folder.set(outside)
    config = {"configurable": {"thread_id": outside}}
    async for _ in astream_turn(payments.compile(SnakepitSaver()), config, "Go"):
        pass


@durable
async def remember(user: str, text: str) -> None:
    from snakepit.integrations.google_adk import SnakepitSessionService

    async with SnakepitStore() as store:
        await store.aput(("users", user), "note", {"text": text})
    state = {"own": text, "user:note": text, "app:open": True}
    await SnakepitSessionService().create_session(app_name="app", user_id=user, session_id="s", state=state)
