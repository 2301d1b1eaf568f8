"""The ways to run a LangGraph turn whose node is sync, and so runs on a thread that nothing cancels."""

from collections.abc import AsyncIterator, Iterator

from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph

from snakepit import AsyncSession, AsyncTransaction, Session, durable, until_stopped, workflow
from snakepit.integrations.langgraph import SnakepitSaver, astream_turn, run_turn, turn_input
from tests.frameworks import agent_tools, common  # noqa: F401


def ask(state, config):
    url = config["configurable"]["url"]
    first, second = (ChatOpenAI(model=it, base_url=url, api_key="k") for it in ("lead", "spare"))
    return {"messages": [first.with_fallbacks([second]).invoke(state["messages"])]}


graph = StateGraph(MessagesState).add_node(ask).add_edge(START, "ask").compile(SnakepitSaver())


def tokens(session, url):
    config = {"configurable": {"thread_id": session.id, "url": url}}
    for chunk, _ in until_stopped(
        graph.stream(turn_input(graph, config, "Go"), config, stream_mode="messages")
    ):
        yield chunk.text


@durable
def sync_stream(session: Session, url: str) -> Iterator[str]:
    yield from tokens(session, url)


@durable(thread_sensitive=True)
def on_main_thread(session: Session, url: str) -> Iterator[str]:
    yield from tokens(session, url)


@durable(serial=True)
async def async_turn(session: AsyncTransaction, url: str, content: str = "Go") -> AsyncIterator[str]:
    async for token in astream_turn(graph, {"configurable": {"thread_id": session.id, "url": url}}, content):
        yield token


@workflow
async def parent(session: AsyncSession, url: str) -> str:
    return await run_turn(session, async_turn, "Go", by="*", timeout_s=60, url=url)
