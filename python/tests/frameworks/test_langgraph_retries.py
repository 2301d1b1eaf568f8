"""What a retry or the next turn of a LangGraph chat keeps: finished calls, their keys, and no secrets."""

import json
import threading

import pytest
from langchain.agents import create_agent
from langchain.agents.middleware import ToolRetryMiddleware, before_model
from langchain_core.messages import RemoveMessage
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import RetryPolicy

from snakepit import (
    Session,
    current_job,
    durable,
    errors,
    step,
)
from snakepit.integrations._job_turn import INTERRUPTED
from snakepit.integrations.langgraph import (
    SnakepitSaver,
)
from tests.frameworks.adapter_langgraph import chat_model, config_of, react
from tests.frameworks.graph_stage import BUSY_FOR_LONG, serving, sync_and_async, sync_react
from tests.frameworks.provider import ANSWER, Provider, Refuse
from tests.support.waiting import WAIT_S

# LangGraph crashes if a subgraph without a checkpointer inherits `durability="sync"`.
overrides_durability = pytest.mark.filterwarnings("ignore:`durability` has no effect")


@pytest.fixture
def provider():
    with Provider() as provider:
        yield provider


@sync_and_async
@pytest.mark.parametrize("place", ["graph", "sub-agent"])
def test_a_failed_call_does_not_repeat_the_others_of_its_node(provider, tool, place):
    calls, has_failed = [], threading.Event()

    def pay(to: str) -> str:
        """Pay somebody. Cy's payment is still running when Bob's fails."""
        calls.append(to)
        if to == "bob" and not has_failed.is_set():
            has_failed.set()
            raise ConnectionError
        assert to == "ann" or has_failed.wait(WAIT_S)
        return f"paid {to}"

    helper_model = chat_model("chat", provider.url, "helper")
    helper = react(lambda state: {"messages": [helper_model.invoke(state["messages"])]}, [pay]).compile()

    def delegate() -> str:
        """Ask the helper."""
        return helper.invoke({"messages": ["Pay"]})["messages"][-1].text

    payments = [[("pay", {"to": it}) for it in ("ann", "bob", "cy")]]
    provider.scripts = {"lead": payments if place == "graph" else [[("delegate", {})]], "helper": payments}
    with serving(sync_react(chat_model("chat", provider.url), [pay, delegate]), retries=1) as (
        client,
        session,
    ):
        job = session.submit(tool, content="Go")
        client.run_jobs(advance_s=10)
        assert (job.result(), sorted(calls)) == (ANSWER, ["ann", "bob", "bob", "cy"])
    assert ["paid ann", "paid bob", "paid cy"] in [it.results for it in provider.requests]


@sync_and_async
@pytest.mark.parametrize("removed", [slice(-2), slice(-3, -2)], ids=["all but the call", "the question"])
def test_a_turn_continues_after_the_graph_has_removed_its_question(provider, tool, removed):
    paid = []

    def pay(to: str) -> None:
        """Pay somebody."""
        paid.append(to)

    @before_model
    def trim(state, _runtime):
        return {"messages": [RemoveMessage(id=it.id) for it in state["messages"][removed] if paid]}

    def reply(request):
        if "Pay Ann" in request.text:
            provider.refused["ann"] = BUSY_FOR_LONG
            return [("pay", {"to": "ann"})]
        return "Paid." if paid else "Hello."

    provider.scripts["lead"] = [reply] * 3
    model = chat_model("chat", provider.url)
    with serving(create_agent(model, [pay], middleware=[trim], checkpointer=SnakepitSaver())) as (
        client,
        session,
    ):
        session.submit(tool, content="Hi").result()
        job = session.submit(tool, content="Pay Ann")
        client.run_jobs()
        assert "429" in job.status().reason
        provider.refused.clear()
        client.run_jobs(advance_s=401)
        assert (job.result(), paid) == ("Paid.", ["ann"])


@sync_and_async
@pytest.mark.parametrize("depth", [0, 1, 2])
def test_the_next_turn_sees_the_finished_calls_of_a_failed_one(provider, tool, depth):
    def pay(to: str) -> str:
        """Pay somebody."""
        if to == "cy":
            raise ConnectionError
        return f"paid {to}"

    model = chat_model("chat", provider.url)
    builder = react(lambda state: {"messages": [model.invoke(state["messages"])]}, [pay])
    for _ in range(depth):
        builder = StateGraph(MessagesState).add_node("agent", builder.compile()).add_edge(START, "agent")
    provider.scripts["lead"] = [[("pay", {"to": "ann"})], [("pay", {"to": it}) for it in ("bob", "cy")]]
    with serving(builder.compile(SnakepitSaver())) as (_, session):
        with pytest.raises(errors.ToolError, match="ConnectionError"):
            session.submit(tool, content="Go").result()
        provider.scripts.clear()
        assert session.submit(tool, content="Did it work?").result() == ANSWER
    sent = json.loads(provider.requests[-1].text)["messages"]
    assert [it["role"][0] for it in sent] == list("uatattu")
    assert [it["content"] for it in sent if it["role"] == "tool"] == ["paid ann", "paid bob", INTERRUPTED]


@overrides_durability
@pytest.mark.parametrize("place", ["sub-agent", "no turn"])
def test_a_graph_that_starts_over_keeps_its_keys_and_steps(provider, place):
    keys, paid = [], []

    @step
    def transfer() -> None:
        paid.append("ann")

    def pay() -> None:
        """Pay the fee."""
        keys.append(current_job().idempotency_key)
        transfer()

    helper = create_agent(chat_model("chat", provider.url, "helper"), [pay], checkpointer=False)

    def delegate() -> str:
        """Ask the helper."""
        return helper.invoke({"messages": ["Pay"]}, durability="async")["messages"][-1].text

    provider.scripts = {"lead": [[("delegate", {})]], "helper": [[("pay", {})]]}
    graph = sync_react(chat_model("chat", provider.url), [delegate])
    with serving(graph, durable(name="no turn")(lambda: delegate())) as (client, session):  # noqa: PLW0108
        if place == "no turn":
            session.submit("turn", content="Go").result()
            keys.clear(), paid.clear()
        provider.fail("helper 1", BUSY_FOR_LONG)
        job = session.submit("no turn") if place == "no turn" else session.submit("turn", content="Go")
        client.run_jobs(advance_s=410)
        job.result()
    assert (len(keys), len(set(keys)), paid) == (2, 1, ["ann"])


def test_the_prompts_of_a_failed_subgraph_stay_out_of_the_chat(provider):
    inner = react(chat_model("chat", provider.url), []).compile()

    async def agent(state):
        prompt = [("system", "Private"), *state["messages"], ("user", "Private")]
        return {"messages": (await inner.ainvoke({"messages": prompt}))["messages"][-1:]}

    provider.fail("lead 0", Refuse(401))
    graph = StateGraph(MessagesState).add_node(agent).add_edge(START, "agent").compile(SnakepitSaver())
    with serving(graph) as (_, session):
        with pytest.raises(errors.ToolError):
            session.submit("turn", content="Go").result()
        session.submit("turn", content="Again").result()
    assert provider.requests[-1].text.count("Private") == 2


@pytest.mark.parametrize("cause", ["retry policy", "later turn"])
def test_a_call_keeps_its_key_if_its_agent_starts_over(provider, cause):
    keys = []

    def pay() -> None:
        """Pay the fee."""
        keys.append(current_job().idempotency_key)

    provider.scripts["lead"] = [[("pay", {})]]
    provider.fail("lead 1", Refuse(401))
    policy = RetryPolicy(initial_interval=0.01, retry_on=Exception) if cause == "retry policy" else None
    builder = StateGraph(MessagesState).add_edge(START, "agent")
    builder.add_node("agent", create_agent(chat_model("chat", provider.url), [pay]), retry_policy=policy)
    with serving(builder.compile(SnakepitSaver())) as (client, session):
        job = session.submit("turn", content="Go")
        client.run_jobs()
        if cause == "later turn":
            session.submit("turn", content="Hello").result()
            job.retry(force=True)
        job.result()
    assert keys[0] == keys[-1]
    assert len(keys) == len(set(keys)) + 1


@sync_and_async
@pytest.mark.parametrize("is_retried_by", ["job", "model"])
def test_a_failed_call_keeps_its_idempotency_key(provider, tool, is_retried_by):
    keys = []

    def pay(to: str) -> str:
        """Pay somebody."""
        keys.append(current_job().idempotency_key)
        if len(keys) == 1:
            raise ConnectionError
        return f"paid {to}"

    provider.scripts["lead"] = [[("pay", {"to": "ann"})]] * 3
    middleware = [ToolRetryMiddleware(max_retries=0)] if is_retried_by == "model" else []
    model = chat_model("chat", provider.url)
    graph = create_agent(model, [pay], middleware=middleware, checkpointer=SnakepitSaver())
    with serving(graph, retries=1) as (client, session):
        job = session.submit(tool, content="Go")
        client.run_jobs(advance_s=10)
        job.result()
    assert keys[0] == keys[1]
    assert len(set(keys)) == len(keys) - 1


def test_checkpoints_have_no_credentials_of_the_configuration(provider):
    graph = sync_react(chat_model("chat", provider.url), [])
    held = {"user": "ann", "api_key": "s3cret", "database": "postgres://app:s3cret@db/shop"}

    @durable(name="metadata")
    def metadata(session: Session) -> list:
        graph.invoke({"messages": ["Go"]}, {"configurable": {"thread_id": session.id, **held}})
        return [it.metadata for it in graph.checkpointer.list(config_of(session), filter={"user": "ann"})]

    with serving(graph, metadata) as (_, session):
        stored = session.submit("metadata").result()
    assert (len(stored), "s3cret" in str(stored)) == (3, False)
