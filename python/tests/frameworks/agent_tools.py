"""Agents that run as jobs. No integration is told where its cluster is."""

import os
from typing import Any

from langchain_core.messages import AIMessage, HumanMessage, ToolMessage
from langchain_core.runnables import RunnableConfig
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import Send

from snakepit import durable, errors
from snakepit._transport import _targets
from snakepit.integrations.langgraph import SnakepitSaver, SnakepitStore, aturn_input, turn_input
from tests.jobs.outside import Outside

if "SNAKEPIT_NODE_ID" in os.environ:
    # A request that escapes the worker's connection must fail, and not reach a cluster on this machine.
    vars(_targets)["_LOCAL_CLUSTER"] = f"unix:{os.environ['HOME']}/none.sock"


def model(state: MessagesState, config: RunnableConfig) -> dict[str, Any]:
    """Like a provider, it rejects a tool call without a result, and a result without a call."""
    waiting: set[str | None] = set()
    for message in state["messages"]:
        if isinstance(message, ToolMessage):
            waiting.remove(message.tool_call_id)
        else:
            assert not waiting, "a tool call has no result"
            waiting = {call["id"] for call in getattr(message, "tool_calls", [])}
    assert not waiting
    last = state["messages"][-1]
    Outside(config["configurable"]["outside"]).note("model")
    if isinstance(last, HumanMessage) and last.text.startswith("search"):
        calls = [{"name": name, "args": {}, "id": name} for name in ("quick", "slow")]
        return {"messages": [AIMessage("calls", tool_calls=calls)]}
    return {"messages": [AIMessage(f"about {last.text}")]}


def quick() -> str:
    """Returns at once."""
    return "quick"


def slow(config: RunnableConfig) -> str:
    """Waits for the test."""
    Outside(config["configurable"]["outside"]).hold("slow")
    return "slow"


def calls(state: MessagesState) -> list[Send]:
    """Each tool call is a task of its own, as in LangGraph's ReAct agent."""
    return [Send("tools", [call]) for call in getattr(state["messages"][-1], "tool_calls", [])]


builder = StateGraph(MessagesState).add_node(model).add_node("tools", ToolNode([quick, slow]))
builder.add_edge(START, "model").add_conditional_edges("model", calls).add_edge("tools", "model")
graph = builder.compile(checkpointer=SnakepitSaver())


def config_of(outside: str) -> RunnableConfig:
    return {"configurable": {"thread_id": outside, "outside": outside}}


@durable(retries=1)
def answer(outside: str, text: str) -> None:
    config = config_of(outside)
    try:
        graph.invoke(turn_input(graph, config, text), config, durability="sync")
    except errors.Refused:
        Outside(outside).note("fenced")


@durable
async def answer_async(outside: str, text: str, steps: int) -> None:
    config = config_of(outside)
    updates: Any = graph.astream(await aturn_input(graph, config, text), config, durability="sync")
    async for _ in updates:
        if not (steps := steps - 1):
            break
    await updates.aclose()


@durable
async def other_frameworks() -> list[Any]:
    from snakepit.integrations.google_adk import SnakepitSessionService
    from snakepit.integrations.openai_agents import SnakepitSession

    await SnakepitSession("job").add_items([{"role": "user", "content": "hi"}])
    service = SnakepitSessionService()
    await service.create_session(app_name="job", user_id="ann", session_id="s")
    return [session.id for session in (await service.list_sessions(app_name="job")).sessions]


@durable
async def write_chat(user: str) -> list[str]:
    """Returns the users whose chats it can list."""
    from snakepit.integrations.google_adk import SnakepitSessionService

    service = SnakepitSessionService()
    await service.create_session(app_name="teams", user_id=user, session_id="s")
    return [session.user_id for session in (await service.list_sessions(app_name="teams")).sessions]


@durable
def share_memory() -> None:
    with SnakepitStore() as store:
        store.put(("shared",), "key", {})
