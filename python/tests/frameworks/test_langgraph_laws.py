"""What only LangGraph needs for the laws in `test_framework_laws.py`.

Law 4 is in `test_langgraph_retries.py`.
"""

import asyncio
import contextlib
import re
import threading
import uuid
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

import httpx
import pytest
from google.genai.errors import APIError
from langchain.agents import create_agent
from langchain.agents.middleware import ModelFallbackMiddleware
from langchain_core.caches import InMemoryCache
from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.language_models import ParrotFakeChatModel
from langchain_core.messages import AIMessage, AIMessageChunk, HumanMessage, RemoveMessage
from langchain_core.outputs import ChatGenerationChunk
from langchain_core.prompts import ChatPromptTemplate
from langchain_core.runnables import ConfigurableField
from langchain_core.tools import tool as as_tool
from langgraph.func import task
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.graph.message import REMOVE_ALL_MESSAGES
from langgraph.types import RetryPolicy, Send, interrupt
from openai import LengthFinishReasonError, RateLimitError
from pydantic import BaseModel, ValidationError

from snakepit import (
    AsyncSession,
    AsyncTransaction,
    JobOptions,
    RetryLater,
    Session,
    durable,
    errors,
    step,
    testing,
    workflow,
)
from snakepit._client._scope import CLUSTER_SCOPE
from snakepit._proto.session_v1_pb2 import GetJobRequest
from snakepit._transport import _methods
from snakepit.integrations.langgraph import (
    SnakepitSaver,
    astream_turn,
    run_turn,
    turn_input,
)
from tests.frameworks import graph_stop_tools
from tests.frameworks.adapter_langgraph import chat_model, config_of, react
from tests.frameworks.graph_stage import BUSY, BUSY_FOR_LONG, serving, sync_and_async, sync_react
from tests.frameworks.provider import ANSWER, APIS, Cut, Hang, Limit, Provider, Refuse
from tests.jobs.nodes import running
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import FOREVER_MS, WAIT_S, wait_until

WAITS = "waits for the model provider, which answered 429: Busy"
UNANSWERED = [HumanMessage("My contract", id="turn:1/"), HumanMessage("Check it", id="turn:2/")]


@pytest.fixture
def provider():
    with Provider() as provider:
        yield provider


def step_names(job):
    name, _, session_id = job.id.partition("@")
    request = GetJobRequest(session_id=session_id, name=name, with_history=True, with_steps=True)

    def read():
        return (yield CLUSTER_SCOPE.call(_methods.GET_JOB, request, lambda it: it))

    return [it.name for it in job._checked_sender().run(read()).steps]


def test_a_retry_does_not_get_past_the_recursion_limit(provider):
    def look() -> str:
        """Look."""
        return "nothing"

    provider.scripts["lead"] = [[("look", {})]] * 30
    graph = sync_react(chat_model("chat", provider.url, "lead"), [look]).with_config(recursion_limit=6)
    with serving(graph, retries=2) as (client, session):
        job = session.submit("turn", content="Go")
        client.run_jobs(advance_s=60)
        with pytest.raises(errors.ToolError, match="Recursion limit"):
            job.result()
    assert len(provider.requests) == 3


@sync_and_async
def test_a_breakpoint_is_refused_because_a_retry_would_pass_it(provider, tool):
    graph = create_agent(
        chat_model("chat", provider.url), interrupt_after=["model"], checkpointer=SnakepitSaver()
    )
    with serving(graph, retries=2) as (_, session), pytest.raises(errors.ToolError, match=r"interrupt\(\)"):
        session.submit(tool, content="Go").result()
    assert not provider.requests


# --- 1. A stored answer is replayed only for the request that got it ---


@pytest.mark.parametrize("part", ["content", "context", "customer"])
def test_a_retry_with_another_request_is_blocked_until_its_part_is_ignored(provider, part):
    graph = sync_react(chat_model("chat", provider.url), [])
    code = {"content": "ann", "context": "ann", "customer": "ann", "ignore": []}

    @durable(name="reply")
    async def reply(session: AsyncSession) -> str:
        config = {"configurable": {"thread_id": session.id, "customer": code["customer"]}}
        turn = astream_turn(graph, config, code["content"], context=code["context"], ignore=code["ignore"])
        text = "".join([token async for token in turn])
        if code[part] == "ann":
            code[part] = "bob"
            raise RetryLater(0)
        return text

    with serving(graph, reply) as (_, session):
        job = session.submit("reply")
        with pytest.raises(errors.Refused, match=f"blocked.*turn.{part}"):
            job.result()
        code["ignore"] = [f"turn.{part}"]
        assert (job.retry().result(), provider.names) == (ANSWER, ["lead 0"])


@pytest.mark.parametrize(("is_second_turn", "second"), [(False, "bob"), (True, "bob"), (True, "ann")])
def test_a_chat_may_change_its_prompt_in_a_retry_but_not_run_a_second_turn(provider, is_second_turn, second):
    graph = sync_react(chat_model("chat", provider.url), [])
    prompts = [second, "ann"]

    @durable(name="reply", serial=True)
    def reply(session: Session) -> str:
        config = config_of(session)
        while prompts:
            state = graph.invoke(turn_input(graph, config, prompts.pop()), config)
            if prompts and not is_second_turn:
                raise RetryLater(0)
        return state["messages"][-1].text

    outcome = (
        pytest.raises(errors.Refused, match="second turn") if is_second_turn else contextlib.nullcontext()
    )
    with serving(graph, reply) as (_, session), outcome:
        assert session.submit("reply").result() == ANSWER


def test_a_workflow_that_replays_a_turn_for_another_customer_is_blocked(provider):
    graph, customers = sync_react(chat_model("chat", provider.url), []), ["ann"]

    @durable(name="child", serial=True)
    async def child(session: AsyncTransaction, content: str) -> AsyncIterator[str]:
        async for token in astream_turn(graph, config_of(session), content):
            yield token

    @workflow(name="reply")
    async def reply(session: AsyncSession) -> None:
        await run_turn(session, child, f"Write to {customers[-1]}", by="*", timeout_s=60)
        await session.wait_for("go", timeout_s=60, default=None)

    with serving(graph, child, reply) as (client, session):
        session.submit("reply")
        client.run_jobs()
        customers.append("bob")
        with pytest.raises(errors.Refused, match=r"blocked.*other arguments"):
            client.run_jobs(advance_s=61)
    assert provider.names == ["lead 0"]


# --- 2. Only a whole answer is saved as whole ---


@sync_and_async
@pytest.mark.parametrize("api", ["chat", "anthropic"])
def test_structured_output_at_its_token_limit_is_not_retried(provider, tool, api):
    @dataclass
    class Dose:
        tablets: int

    provider.scripts["lead"] = ['{"tablets": ']
    provider.fail("lead 0", *[Limit()] * 9)
    model = chat_model(api, provider.url, profile={"structured_output": True})
    graph = create_agent(model, response_format=Dose, checkpointer=SnakepitSaver())
    with serving(graph, retries=2) as (client, session):
        job = session.submit(tool, content="Go")
        client.run_jobs(advance_s=60)
        assert (job.status().state, provider.names) == ("failed", ["lead 0"])


@pytest.mark.parametrize("remedy", ["fallback", "retry policy", "node fails"])
def test_text_that_the_graph_replaces_is_shown_once(provider, remedy):
    model = chat_model("chat", provider.url)
    failures = [ConnectionError()] if remedy == "node fails" else []

    async def ask(state):
        runnable = model.with_fallbacks([model]) if remedy == "fallback" else model
        answer = await runnable.ainvoke(state["messages"])
        if failures:
            raise failures.pop()
        return {"messages": [answer]}

    policy = RetryPolicy(initial_interval=0.05, jitter=False, retry_on=Exception)
    provider.fail("lead 0", *([] if failures else [Cut()]))
    with serving(react(ask, [], retry_policy=policy).compile(SnakepitSaver())) as (_, session):
        job = session.submit("turn", content="Go")
        assert (job.result(), "".join(job.stream())) == (ANSWER, ANSWER)
    assert provider.names == ["lead 0"] * 2


@pytest.mark.parametrize("edit", ["replace", "remove", "discard", "extend", "footer", "erase"])
def test_the_result_is_the_answer_that_the_graph_saves(provider, edit):
    model = chat_model("chat", provider.url)
    saved = f"{ANSWER} Ask a doctor." if edit in ("extend", "footer") else "Ask a doctor." * (edit != "erase")

    async def ask(state):
        answer = await model.ainvoke(state["messages"])
        return {"messages": [AIMessage(saved) if edit in ("discard", "extend") else answer]}

    def guard(state):
        name = state["messages"][-1].id
        edits = {"replace": [AIMessage(saved, id=name)], "remove": [RemoveMessage(id=name), AIMessage(saved)]}
        edits["erase"] = [RemoveMessage(id=name)]
        return {"messages": edits.get("replace" if edit == "footer" else edit, [])}

    builder = StateGraph(MessagesState).add_sequence([ask, guard]).add_edge(START, "ask")
    with serving(builder.compile(SnakepitSaver())) as (_, session):
        job = session.submit("turn", content="Go")
        assert job.result() == saved
        assert "".join(job.stream()) == ANSWER + saved.removeprefix(ANSWER)
    assert provider.names == ["lead 0"]


@pytest.mark.parametrize("are_drafts", [False, True])
def test_parallel_requests_do_not_mix_their_words(are_drafts):
    class Slow(ParrotFakeChatModel):
        async def _astream(self, messages, *_, **__):
            for number in range(3):
                await barrier.wait()
                yield ChatGenerationChunk(message=AIMessageChunk(f"{messages[0].text}{number} "))

    async def expert(name):
        answer = await Slow().ainvoke(name)
        return {"messages": [] if are_drafts else [answer]}

    barrier, builder = asyncio.Barrier(2), StateGraph(MessagesState).add_node(expert)
    builder.add_conditional_edges(START, lambda _: [Send("expert", it) for it in "ab"])
    builder.add_node("report", lambda _: {"messages": [AIMessage("Done")]}).add_edge("expert", "report")
    with serving(builder.compile(SnakepitSaver())) as (_, session):
        job = session.submit("turn", content="Go")
        assert job.result() == ("Done" if are_drafts else "a0 a1 a2 b0 b1 b2 Done")
        assert re.fullmatch("(a0 a1 a2 |b0 b1 b2 )+Done", "".join(job.stream()))


@pytest.mark.parametrize("update", [[], [RemoveMessage(id=REMOVE_ALL_MESSAGES), HumanMessage("A summary")]])
def test_a_graph_that_keeps_no_answer_has_the_streamed_text_as_its_result(provider, update):
    agent = create_agent(chat_model("chat", provider.url))

    async def ask(state):
        answered = await agent.ainvoke(state)
        return answered if update else {}

    builder = StateGraph(MessagesState).add_sequence([ask, ("compact", lambda _: {"messages": update})])
    with serving(builder.add_edge(START, "ask").compile(SnakepitSaver())) as (_, session):
        assert session.submit("turn", content="Go").result() == ANSWER


def test_a_cut_stream_is_not_cached(provider):
    provider.fail("lead 0", Cut())
    graph = react(chat_model("chat", provider.url, cache=InMemoryCache()), []).compile(SnakepitSaver())
    with serving(graph, retries=1) as (client, session):
        job = session.submit("turn", content="Go")
        client.run_jobs(advance_s=10)
        assert job.result() == ANSWER


def test_a_cut_stream_fails_without_astream_turn_too(provider):
    provider.fail("lead 0", Cut())
    with serving(sync_react(chat_model("chat", provider.url, streaming=True), []), retries=1) as (
        client,
        session,
    ):
        job = session.submit("invoke", content="Go")
        client.run_jobs(advance_s=10)
        assert (job.result(), provider.names) == (ANSWER, ["lead 0"] * 2)


@sync_and_async
def test_a_refused_file_in_a_prompt_template_does_not_fail_later_turns(provider, tool):
    prompt = ChatPromptTemplate([("system", "Help"), ("placeholder", "{messages}"), ("user", "Be brief")])
    chain = prompt | chat_model("chat", provider.url)
    image = {"type": "image_url", "image_url": {"url": "data:image/png;base64,YnJva2Vu"}}
    provider.refused["YnJva2Vu"] = Refuse(400, message="Invalid image")
    graph = react(lambda state: {"messages": [chain.invoke(state)]}, []).compile(SnakepitSaver())
    with serving(graph) as (_, session):
        with pytest.raises(errors.ToolError, match="Invalid image"):
            session.submit(tool, content=[{"type": "text", "text": "Look at this"}, image]).result()
        assert session.submit(tool, content="Go").result() == ANSWER
    assert "Look at this" in provider.requests[-1].text


def test_only_the_model_that_has_refused_an_input_gets_less_of_it(provider):
    router, lead = (chat_model("chat", provider.url, name) for name in ("router", "lead"))

    def ask(_state):
        return {"messages": [it.invoke(UNANSWERED) for it in (router, lead, router)]}

    provider.fail("router 0", Refuse(400))
    with serving(react(ask, []).compile(SnakepitSaver())) as (_, session):
        session.submit("invoke", content="Go").result()
    assert ["My contract" in it.text for it in provider.requests] == [True, False, True, False]


class Dose(BaseModel):
    tablets: int


class Moderator(BaseCallbackHandler):
    raise_error = True

    def on_llm_end(self, *_, **__):
        raise LookupError


@pytest.mark.parametrize("streaming", [False, True])
@pytest.mark.parametrize("kind", [LengthFinishReasonError, ValidationError, LookupError])
def test_an_error_about_a_response_does_not_repeat_its_request(provider, kind, streaming):
    provider.scripts["lead"] = ['{"tablets": "two"}']
    provider.fail("lead 0", Limit() if kind is LengthFinishReasonError else None)
    model = chat_model("chat", provider.url, streaming=streaming, callbacks=[Moderator()])
    with pytest.raises(kind):
        (model if kind is LookupError else model.with_structured_output(Dose)).invoke(UNANSWERED)
    assert provider.names == ["lead 0"]


def wrapped(cause):
    error = RuntimeError("The request has failed")
    error.__cause__ = cause
    return error


@pytest.mark.parametrize("status", [400, 429, 503])
@pytest.mark.parametrize(
    "error_with",
    [
        lambda status: httpx.HTTPStatusError("", request=None, response=httpx.Response(status)),
        lambda status: wrapped(APIError(status, {})),
        # `ChatOpenAI` raises this for an error that a gateway sends with the status 200.
        lambda status: ValueError({"code": status, "message": "Failed"}),
    ],
)
def test_an_outage_is_no_refusal_with_any_client(error_with, status):
    class Failing(ParrotFakeChatModel):
        def _generate(self, messages, *rest, **options):
            if messages == UNANSWERED:
                raise error_with(status)
            return super()._generate(messages, *rest, **options)

    with contextlib.nullcontext() if status == 400 else pytest.raises(type(error_with(status))):
        Failing().invoke(UNANSWERED)


# --- 3. A provider's error gets the right wait ---


@pytest.mark.parametrize("method", ["invoke", "ainvoke", "stream", "astream"])
def test_a_model_waits_inside_its_node(provider, method):
    model, runs = chat_model("chat", provider.url).bind_tools([]), []

    def ask(state):
        runs.append(method)
        answer = getattr(model, method)(state["messages"])
        return {"messages": [answer if method == "invoke" else sum(answer, next(answer))]}

    async def ask_async(state):
        runs.append(method)
        answer = getattr(model, method)(state["messages"])
        chunks = [await answer] if method == "ainvoke" else [it async for it in answer]
        return {"messages": [sum(chunks[1:], chunks[0])]}

    provider.fail("lead 0", *[BUSY] * 10)
    graph = react(ask_async if method.startswith("a") else ask, []).compile(SnakepitSaver())
    with serving(graph) as (_, session):
        job = session.submit("turn", content="Go")
        assert job.result() == ANSWER
        assert step_names(job) == [WAITS]
    assert (len(runs), len(provider.requests)) == (1, 11)


@pytest.mark.parametrize(("options", "requests"), [({}, 16), ({"idle_timeout_s": 100}, 3)])
def test_a_long_wait_suspends_the_job(provider, options, requests):
    provider.fail("lead 0", *[BUSY] * requests)
    graph = sync_react(chat_model("chat", provider.url), [])
    with serving(graph, **options) as (client, session):
        job = session.submit("turn", content="Go")
        client.run_jobs()
        assert (len(provider.requests), "429: Busy" in job.status().reason) == (requests, True)
        client.run_jobs(advance_s=21)
        assert job.result() == ANSWER


@sync_and_async
@pytest.mark.parametrize("case", ["step", "task", "plain", "fallback", "sub-agent"])
def test_a_node_can_keep_a_wait_from_repeating_its_tool(provider, tool, case):
    paid, model = [], chat_model("chat", provider.url)

    @as_tool
    def pay(to: str) -> None:
        """Pay somebody."""
        paid.append(to)

    def pay_ann():
        pay.invoke({"to": "ann"})

    def ask(state):
        {"task": lambda: task(pay_ann)().result(), "step": step(pay_ann)}.get(case, pay_ann)()
        if case == "sub-agent":
            return create_agent(model).invoke(state)
        runnable = model.with_fallbacks([model]) if case == "fallback" else model
        return {"messages": [runnable.invoke(state["messages"])]}

    provider.fail("lead 0", *[BUSY_FOR_LONG if case in ("step", "task") else BUSY] * 2)
    with serving(react(ask, []).compile(SnakepitSaver()), retries=2) as (client, session):
        job = session.submit(tool, content="Go")
        client.run_jobs(advance_s=7200)
        assert job.result() == ANSWER
    assert paid == ["ann"]


@sync_and_async
def test_create_agent_waits_without_a_slot_and_repeats_no_tool(provider, tool):
    paid = []

    def pay(to: str) -> None:
        """Pay somebody."""
        paid.append(to)

    provider.scripts["lead"] = [[("pay", {"to": "ann"})], [("pay", {"to": it}) for it in ("bob", "cy")]]
    provider.fail("lead 1", BUSY)
    provider.fail("lead 2", BUSY)
    graph = create_agent(chat_model("chat", provider.url), [pay], checkpointer=SnakepitSaver())
    with serving(graph) as (client, session):
        job = session.submit(tool, content="Go")
        client.run_jobs()
        assert "429: Busy" in job.status().reason
        client.run_jobs(advance_s=60)
        assert (job.result(), sorted(paid)) == (ANSWER, ["ann", "bob", "cy"])


@pytest.mark.parametrize("is_caught", [False, True])
def test_a_graph_without_a_checkpointer_waits_unless_its_caller_catches_the_error(provider, is_caught):
    paid = []

    @step
    def transfer() -> None:
        paid.append("ann")

    def pay() -> None:
        """Pay somebody."""
        transfer()

    @durable(name="unsaved")
    def unsaved() -> str:
        graph = create_agent(chat_model("chat", provider.url), [pay])
        with contextlib.suppress(*[RateLimitError] * is_caught):
            return graph.invoke({"messages": ["Go"]})["messages"][-1].text
        return "busy"

    provider.scripts["lead"] = [[("pay", {})]]
    provider.fail("lead 1", BUSY_FOR_LONG)
    with testing.connect([unsaved]) as client:
        job = client.submit("unsaved")
        client.run_jobs(advance_s=600)
        assert (job.result(), paid) == ("busy" if is_caught else ANSWER, ["ann"])


def test_a_model_in_the_step_of_a_workflow_waits_without_a_retry(provider):
    @step
    async def ask() -> str:
        return (await chat_model("chat", provider.url).ainvoke("Go")).text

    @workflow(name="asks", retries=0)
    async def asks() -> str:
        return await ask()

    provider.fail("lead 0", BUSY, BUSY_FOR_LONG)
    with testing.connect([asks]) as client:
        job = client.submit("asks")
        client.run_jobs()
        assert (len(provider.requests), "429: Busy" in job.status().reason) == (2, True)
        client.run_jobs(advance_s=401)
        assert job.result() == ANSWER


@pytest.mark.parametrize("kind", ["with_fallbacks", "middleware", "own"])
def test_a_fallback_takes_over_without_a_wait(provider, kind):
    first, second = (chat_model("chat", provider.url, name) for name in ("lead", "spare"))

    async def ask(state, config):
        if kind == "middleware":
            return await create_agent(first, middleware=[ModelFallbackMiddleware(second)]).ainvoke(state)
        if kind == "with_fallbacks":
            return {"messages": [await first.with_fallbacks([second]).ainvoke(state["messages"], config)]}
        try:
            return {"messages": [await first.ainvoke(state["messages"], {"tags": ["nowait"]})]}
        except RateLimitError:
            return {"messages": [await second.ainvoke(state["messages"])]}

    provider.fail("lead 0", BUSY)
    with serving(react(ask, []).compile(SnakepitSaver())) as (_, session):
        assert session.submit("turn", content="Go").result() == ANSWER
    assert provider.names == ["lead 0", "spare 0"]


@sync_and_async
def test_a_model_with_fallbacks_keeps_its_configuration(provider, tool):
    model = chat_model("chat", provider.url)
    hidden = model.with_config(tags=["nostream"]).with_fallbacks([model])
    configurable = model.configurable_fields(model_name=ConfigurableField("name"))
    judge = configurable.with_config(configurable={"name": "judge"}).with_fallbacks([model])

    def ask(state):
        hidden.invoke(state["messages"])
        return {"messages": [judge.invoke(state["messages"])]}

    provider.scripts["lead"] = ["A private note"]
    with serving(react(ask, []).compile(SnakepitSaver())) as (_, session):
        assert session.submit(tool, content="Go").result() == ANSWER
    assert provider.names == ["lead 0", "judge 0"]


def test_a_sync_request_does_not_pause_the_event_loop(provider):
    async def ask(state):
        return {"messages": [chat_model("chat", provider.url).invoke(state["messages"])]}

    provider.fail("lead 0", BUSY)
    with serving(react(ask, []).compile(SnakepitSaver())) as (client, session):
        job = session.submit("turn", content="Go")
        client.run_jobs()
        assert "429: Busy" in job.status().reason


# --- 5. A stop ends the provider's request ---


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    environment = {"HOME": str(tmp_path_factory.mktemp("home"))}
    with running(1, graph_stop_tools, 1, slots=4, cancel_grace_ms=FOREVER_MS, env=environment) as nodes:
        yield nodes


@needs_nodes
@pytest.mark.parametrize("tool", ["sync_stream", "on_main_thread", "async_turn"])
def test_a_stop_ends_the_request_of_a_sync_node(nodes, provider, tool):
    provider.fail("lead 0", Hang(lambda: None))
    job = nodes.client.create_session(uuid.uuid4().hex).submit(tool, url=provider.url)
    shown = ""
    for token in job.stream():
        shown += token
        if token == "tablets, ":
            job.stop()
    assert provider.hung_up.wait(WAIT_S)
    assert (shown, job.status().state, provider.names) == ("Take two tablets, ", "succeeded", ["lead 0"])


@pytest.mark.parametrize("api", APIS)
def test_a_stop_ends_a_request_that_is_not_streamed(provider, api):
    model, has_ended = chat_model(api, provider.url, max_retries=2), threading.Event()

    def ask(state):
        try:
            return {"messages": [model.with_fallbacks([model]).invoke(state["messages"])]}
        finally:
            has_ended.set()

    provider.fail("lead 0", Hang(lambda: job.stop()))  # noqa: PLW0108
    with serving(react(ask, []).compile(SnakepitSaver())) as (client, session):
        client.pause_jobs()
        job = session.submit("invoke", content="Go")
        client.resume_jobs()
        assert job.result() == "stopped"
        assert provider.hung_up.wait(WAIT_S)
        assert has_ended.wait(WAIT_S)
        assert provider.names == ["lead 0"]
        session.submit("invoke", content="Again").result()
    assert '"Go"' in provider.requests[-1].text


@needs_nodes
@pytest.mark.parametrize("tool", ["sync_stream", "async_turn"])
def test_a_waiting_request_shows_its_answer_and_ends_at_a_stop(nodes, provider, tool):
    provider.refused["Go"] = Refuse(429, {"Retry-After": "290", "x-should-retry": "false"})
    job = nodes.client.create_session(uuid.uuid4().hex).submit(tool, url=provider.url)
    wait_until(lambda: WAITS in step_names(job))
    job.stop()
    assert ("".join(job.stream()), job.status().state, provider.names) == (
        "",
        "succeeded",
        ["lead 0", "spare 0"],
    )


@needs_nodes
def test_a_stop_of_a_workflow_ends_the_request_of_its_turn(nodes, provider):
    session = nodes.client.create_session(uuid.uuid4().hex)
    provider.fail("lead 0", Hang(session.job("parent").stop))
    session.submit("parent", url=provider.url, options=JobOptions(job_name="parent"))
    assert provider.hung_up.wait(WAIT_S)


# --- 6. An approval is a question ---


def approvals(provider, paid):
    """A graph with three calls in one node. Only Ann's needs no approval."""

    def pay(to: str) -> str:
        """Pay somebody."""
        if to == "ann" or interrupt({"to": to}):
            paid.append(to)
        return "done"

    provider.scripts["lead"] = [[("pay", {"to": it}) for it in ("ann", "bob", "cy")]]
    return sync_react(chat_model("chat", provider.url), [pay])


@sync_and_async
def test_each_call_gets_its_own_approval(provider, tool):
    paid = []
    graph = approvals(provider, paid)
    with serving(graph) as (_, session):
        session.submit(tool, content="Go").result()
        pending = session.submit("pending").result()
        session.submit(tool, content=True, interrupt_id=pending["cy"]).result()
        assert paid == ["ann", "cy"]
        assert session.submit(tool, content=False, interrupt_id=pending["bob"]).result() == ANSWER
    assert paid == ["ann", "cy"]


@sync_and_async
def test_a_retried_approval_does_not_get_the_answer_of_a_later_turn(provider, tool):
    def pay(to: str) -> None:
        """Pay somebody."""
        interrupt({"to": to})
        raise ConnectionError

    provider.scripts["lead"] = [[("pay", {"to": "ann"})]]
    with serving(sync_react(chat_model("chat", provider.url), [pay])) as (_, session):
        session.submit(tool, content="Go").result()
        job = session.submit(tool, content=True, interrupt_id=session.submit("pending").result()["ann"])
        with pytest.raises(errors.ToolError, match="ConnectionError"):
            job.result()
        provider.scripts.clear()
        session.submit(tool, content="When do you open?").result()
        with pytest.raises(errors.ToolError, match="no longer pending"):
            job.retry(force=True).result()


def test_a_workflow_refuses_a_turn_that_may_not_be_atomic():
    @workflow(name="support")
    async def support(session: AsyncSession) -> str:
        return await run_turn(session, "turn", "Go", by="*", timeout_s=60)

    with serving(None, support) as (_, session), pytest.raises(errors.ToolError, match="atomic tool"):
        session.submit("support").result()


def test_a_workflow_asks_for_each_interrupt(provider):
    paid = []
    graph = approvals(provider, paid)

    @durable(name="child", serial=True)
    async def child(
        session: AsyncTransaction, content: Any, interrupt_id: str | None = None
    ) -> AsyncIterator[str]:
        async for token in astream_turn(graph, config_of(session), content, interrupt_id=interrupt_id):
            yield token

    @workflow(name="support")
    async def support(session: AsyncSession) -> str:
        return await run_turn(session, child, "Go", by="*", timeout_s=60)

    with serving(graph, child, support) as (client, session):
        assert not list(client.stream(child, client.create_session("typed"), content="Go"))
        paid.clear()
        job = session.submit("support")
        for name in ("bob", "cy"):
            client.run_jobs()
            [question] = job.status().questions
            assert question.value == {"to": name}
            session.with_options(principal="staff").job(job.name).answer(question.id, name == "cy")
        assert (job.result(), paid) == (ANSWER, ["ann", "cy"])


def test_an_interrupt_from_before_the_node_was_split_can_be_answered(provider):
    def pay(to: str) -> str:
        """Pay somebody."""
        return "paid" if to == "ann" or interrupt(to) else "rejected"

    provider.scripts["lead"] = [[("pay", {"to": it}) for it in ("ann", "bob")]]
    graph = sync_react(chat_model("chat", provider.url), [pay])

    @durable(name="unsplit")
    def unsplit(session: Session) -> str:
        return graph.invoke({"messages": ["Go"]}, config_of(session))["__interrupt__"][0].id

    with serving(graph, unsplit) as (_, session):
        pending = session.submit("unsplit").result()
        assert session.submit("turn", content=True, interrupt_id=pending).result() == ANSWER
    assert provider.requests[-1].results == ["paid", "paid"]
