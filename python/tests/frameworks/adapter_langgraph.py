"""LangGraph in `test_framework_laws.py`: a plain chat model and a `ToolNode`, with default settings."""

import functools
from collections.abc import AsyncIterator
from typing import Any

from langchain_anthropic import ChatAnthropic
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import interrupt

from snakepit import AsyncSession, AsyncTransaction, durable, step
from snakepit._running import workflow_body
from snakepit.integrations.langgraph import SnakepitSaver, astream_turn, aturn_input, run_turn
from tests.frameworks.adapter import APPROVERS, DEADLINE_S, BaseAdapter
from tests.frameworks.provider import APIS, KEY


def chat_model(api, url, name="lead", **options):
    options = {"model": name, "api_key": KEY, "max_retries": 0} | options
    if api == "anthropic":
        return ChatAnthropic(base_url=url, **options)
    return ChatOpenAI(
        base_url=f"{url}/v1", use_responses_api=api == "responses", stream_usage=True, **options
    )


def react(model, tools, **node_options):
    """`model` is a chat model, or else a node."""

    async def ask(state):
        return {"messages": [await model.bind_tools(tools).ainvoke(state["messages"])]}

    builder = StateGraph(MessagesState).add_node("tools", ToolNode(tools))
    builder.add_node("model", ask if hasattr(model, "bind_tools") else model, **node_options)
    builder.add_edge(START, "model").add_edge("tools", "model")
    return builder.add_conditional_edges("model", tools_condition)


def config_of(session):
    return {"configurable": {"thread_id": session.id}}


def with_approval(tool):
    @functools.wraps(tool)
    async def ask_first(**arguments):
        return await tool(**arguments) if interrupt(arguments) else "rejected"

    return ask_first


class Adapter(BaseAdapter):
    apis = APIS
    exempt = {  # noqa: RUF012
        "law_1 history": "a turn is given no history, but continues its thread",
        "law_1 workflow": "the turn is a child job, so other arguments block. See test_langgraph_laws.py",
        "stop workflow": "in memory, a workflow can't run beside its child. See test_langgraph_laws.py",
        "no_delta": "langchain-openai drops a chunk without a delta, along with its finish reason",
        "mcp": "a graph's tools are fixed, in a plain call too",
    }
    accept_option = "require_finish_signal=False"
    deps_name = "turn"

    def __init__(self, setup):
        super().__init__(setup)
        options = {"require_finish_signal": False} if setup.accepts_cut else {}
        tools = [with_approval(it) if setup.needs_approval else it for it in setup.tools]
        if setup.helper_tools is not None:
            helper = react(chat_model(setup.api, setup.url, "helper"), setup.helper_tools).compile()

            async def delegate(input: str) -> str:  # noqa: A002
                """Ask the helper."""
                if setup.before_helper:
                    setup.before_helper()
                return (await helper.ainvoke({"messages": [input]}))["messages"][-1].text

            tools.append(delegate)
        self.graph = react(chat_model(setup.api, setup.url, **options), tools).compile(SnakepitSaver())

        @durable(name="child", serial=True, retries=2)
        async def child(
            session: AsyncTransaction, content: Any, interrupt_id: str | None = None
        ) -> AsyncIterator[str]:
            async for token in self.turn(session, content, interrupt_id):
                yield token

        self.tools = [child]

    def turn(self, session, text, interrupt_id=None):
        return astream_turn(self.graph, config_of(session), text, interrupt_id=interrupt_id)

    async def stored(self, session):
        return (await self.graph.aget_state(config_of(session))).values["messages"]

    async def run(self, session: AsyncSession, text, *, customer="", ignore=()):
        config = {"configurable": {"thread_id": session.id, "customer": customer}}
        if workflow_body.get() is None:
            graph_input = await aturn_input(self.graph, config, text, ignore=ignore)
            state = await self.graph.ainvoke(graph_input, config, durability="sync")
            answer = state["messages"][-1].text
        else:
            [child] = self.tools
            answer = await run_turn(session, child, text, by=APPROVERS, timeout_s=DEADLINE_S, default=False)

        @step
        async def count_tokens() -> int:
            await session.put("chat", [{"text": answer}])
            messages = (await self.graph.aget_state(config)).values["messages"]
            return sum(
                it.usage_metadata["total_tokens"] for it in messages if getattr(it, "usage_metadata", None)
            )

        return {"text": answer, "tokens": await count_tokens()}
