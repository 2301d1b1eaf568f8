"""pydantic-ai's steps and chat turns, without a node. manual/test_agent_example.py has them in a browser."""

from __future__ import annotations

import asyncio
import itertools
import json
import threading
import time
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import httpx
import pytest
from pydantic_ai import (
    Agent,
    BinaryContent,
    DeferredToolRequests,
    ModelHTTPError,
    ModelMessage,
    ModelResponse,
    ModelRetry,
    RunContext,
    TextPart,
    ToolCallPart,
    ToolReturn,
    ToolReturnPart,
    UserPromptPart,
)
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from snakepit import AsyncTransaction, RetryLater, current_job, durable, errors, testing
from snakepit.integrations._ui_stream import Answer
from snakepit.integrations.ai_sdk import chat_app
from snakepit.integrations.pydantic_ai import SnakepitSteps, chat_turn, ui_messages
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S


def caller(requests: list[Any], *tools: str) -> FunctionModel:
    """A model that calls all these tools, and then repeats their results."""
    ids = itertools.count()

    def respond(messages: list[ModelMessage], _: Any) -> ModelResponse:
        requests.append(messages)
        if len(messages) == 1:
            return ModelResponse([ToolCallPart(name, {}, f"call-{next(ids)}") for name in tools])
        return ModelResponse([TextPart(repr([part.content for part in messages[-1].parts]))])

    return FunctionModel(respond)


def twice(run: Callable[[AsyncTransaction], Any]) -> tuple[list[Any], dict[str, Any]]:
    """The results of two attempts, and the session after them."""
    results = []

    async def job(session: AsyncTransaction) -> None:
        results.append(await run(session))
        if current_job().attempt == 1:
            raise RetryLater(0)

    with testing.connect([job]) as client:
        session = client.create_session("s")
        session.submit("job").result()
        return results, dict(session)


def test_a_later_attempt_replays_every_kind_of_result() -> None:
    requests: list[Any] = []
    runs: list[str] = []
    tools = ("photo", "local", "refuse", "nested", "remember")
    agent = Agent(caller(requests, *tools), deps_type=AsyncTransaction, capabilities=[SnakepitSteps()])
    inner = Agent(caller(requests, "local"), capabilities=[SnakepitSteps()])

    @dataclass
    class Local:
        size: int

    @agent.tool_plain
    def photo() -> ToolReturn[str]:
        runs.append("photo")
        return ToolReturn("taken", content=[BinaryContent(b"\xff", media_type="image/png")])

    @agent.tool_plain
    @inner.tool_plain
    def local() -> Any:
        runs.append("local")
        return Local(1)

    @agent.tool_plain
    def refuse() -> None:
        runs.append("refuse")
        raise ModelRetry("not like that")

    @agent.tool_plain
    async def nested() -> str:
        return (await inner.run("Go")).output

    @agent.tool
    def remember(ctx: RunContext[AsyncTransaction]) -> None:
        runs.append("remember")
        ctx.deps.append("facts", "tea")

    async def run(session: AsyncTransaction) -> Any:
        return [part.content for part in (await agent.run("Go", deps=session)).all_messages()[2].parts]

    (first, second), session = twice(run)
    assert first == second
    assert (len(requests), session) == (4, {"facts": ["tea"]})
    assert sorted(runs) == ["local", "local", "photo", "refuse", "remember"]


def test_concurrent_runs_stay_apart_and_a_failing_tool_repeats_no_other() -> None:
    requests: list[Any] = []
    mails: list[str | None] = []
    agent = Agent(caller(requests, "mail", "search"), capabilities=[SnakepitSteps()])

    @agent.tool
    async def mail(ctx: RunContext) -> str | None:
        mails.append(ctx.tool_call_id)
        await asyncio.sleep(0.2)
        return ctx.tool_call_id

    @agent.tool_plain
    async def search() -> None:
        while len(mails) < 2:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        if current_job().attempt == 1:
            raise RetryLater(0)

    async def run(_: AsyncTransaction) -> list[str]:
        return [result.output for result in await asyncio.gather(agent.run("Go"), agent.run("Go"))]

    [outputs], _ = twice(run)
    assert (len(set(outputs)), len(mails), len(requests)) == (2, 2, 4)


def question(name: str, text: str = "", **request: Any) -> dict[str, Any]:
    message = {"id": name, "role": "user", "parts": [{"type": "text", "text": text or name}]}
    return {"id": "s", "trigger": "submit-message", "messages": [message], **request}


async def echo(messages: list[ModelMessage], _: Any) -> AsyncIterator[str]:
    for part in (part for message in messages for part in message.parts):
        if isinstance(part, UserPromptPart):
            yield str(part.content)


@durable(serial=True)
async def chat(session: AsyncTransaction, request: dict[str, Any]) -> AsyncIterator[dict[str, Any]]:
    agent = Agent(FunctionModel(stream_function=echo), system_prompt="Be brief.")
    async for chunk in chat_turn(agent, session, request, last=5):
        yield chunk


def texts(messages: list[dict[str, Any]]) -> list[str]:
    return [part["text"] for message in messages for part in message["parts"] if "text" in part]


def test_a_long_history_is_read_in_part_and_an_edit_cuts_it() -> None:
    async def main() -> None:
        async with testing.connect_async([chat]) as client:
            session = await client.create_session("s")
            for name in "abcd":
                await client.call("chat", session, request=question(name))
            assert texts(await ui_messages(session, last=3)) == ["d", "bcd"]
            await client.call("chat", session, request=question("b", "B", messageId="b"))
            assert texts(await ui_messages(session)) == ["a", "a", "B", "aB"]

    asyncio.run(main())


@pytest.mark.parametrize("needs_approval", [False, True])
def test_a_retried_turn_saves_the_same_history(needs_approval: bool) -> None:
    async def respond(messages: list[ModelMessage], _: Any) -> AsyncIterator[Any]:
        yield {0: DeltaToolCall("refund", "{}", tool_call_id="c")} if len(messages) == 1 else "Done"

    agent = Agent(FunctionModel(stream_function=respond), output_type=[str, DeferredToolRequests])

    @agent.tool_plain(requires_approval=needs_approval)
    async def refund() -> None:
        if current_job().attempt == 1:
            raise RetryLater(0)

    @durable(serial=True)
    async def turn(session: AsyncTransaction, request: dict[str, Any]) -> None:
        async for _ in chat_turn(agent, session, request):
            pass

    async def main() -> list[str]:
        async with testing.connect_async([turn]) as client:
            session = await client.create_session("s")
            await client.call("turn", session, request=question("q"))
            if needs_approval:
                answer = (await ui_messages(session))[-1]
                call = answer["parts"][-1]
                call |= {"state": "approval-responded", "approval": call["approval"] | {"approved": True}}
                await client.call("turn", session, request={"messages": [answer]})
            return [part["part_kind"] for message in await session.get("chat") for part in message["parts"]]

    assert asyncio.run(main()) == ["user-prompt", "tool-call", "tool-return", "text"]


def refunder(
    refund: Callable[..., Any], *, needs_approval: bool = True, silence_s: float = 0
) -> Agent[None, Any]:
    async def respond(messages: list[ModelMessage], _: Any) -> AsyncIterator[Any]:
        is_question = isinstance(messages[-1].parts[-1], UserPromptPart)
        await asyncio.sleep(0 if is_question else silence_s)
        yield {0: DeltaToolCall("refund", "{}", tool_call_id="c")} if is_question else "Done"

    agent = Agent(FunctionModel(stream_function=respond), output_type=[str, DeferredToolRequests])
    agent.tool_plain(name="refund", requires_approval=needs_approval)(refund)
    return agent


def test_a_slow_tool_is_not_idle_but_a_silent_model_is() -> None:
    refunds: list[int] = []

    def refund() -> None:
        time.sleep(2.5)
        refunds.append(current_job().attempt)

    @durable(serial=True, idle_timeout_s=1)
    async def chat(session: AsyncTransaction, request: dict[str, Any]) -> AsyncIterator[dict[str, Any]]:
        async for chunk in chat_turn(
            refunder(refund, needs_approval=False, silence_s=WAIT_S), session, request
        ):
            yield chunk

    with testing.connect([chat]) as client, pytest.raises(errors.ToolError, match="yielded nothing"):
        client.call("chat", client.create_session("s"), request=question("q"))
    assert refunds == [1]


@pytest.mark.parametrize("answer", ["approved", "denied", "pending", "not needed"])
def test_only_an_approver_may_replace_an_approved_call(answer: str) -> None:
    agent = refunder(lambda: "paid", needs_approval=answer != "not needed")

    @durable(serial=True)
    async def chat(session: AsyncTransaction, request: dict[str, Any], is_staff: bool) -> None:
        async for _ in chat_turn(agent, session, request, may_approve=is_staff):
            pass

    async def main() -> None:
        async with testing.connect_async([chat]) as client:
            session = await client.create_session("s")
            await client.call("chat", session, request=question("q"), is_staff=False)
            if answer in ("approved", "denied"):
                message = (await ui_messages(session))[-1]
                message["parts"][-1]["state"] = "approval-responded"
                message["parts"][-1]["approval"]["approved"] = answer == "approved"
                await client.call("chat", session, request={"messages": [message]}, is_staff=True)
            edit = question("q", "again", messageId="q")
            if answer == "approved":
                with pytest.raises(errors.ToolError, match="may not replace"):
                    await client.call("chat", session, request=edit, is_staff=False)
            await client.call("chat", session, request=edit, is_staff=answer == "approved")
            assert texts(await ui_messages(session))[0] == "again"

    asyncio.run(main())


def test_a_failed_regeneration_denies_the_pending_call() -> None:
    def fail() -> None:
        raise ConnectionError

    @durable(serial=True, retries=0)
    async def chat(session: AsyncTransaction, request: dict[str, Any], fails: bool) -> None:
        async for _ in chat_turn(
            refunder(fail, needs_approval=not fails), session, request, may_approve=False
        ):
            pass

    async def main() -> None:
        async with testing.connect_async([chat]) as client:
            session, again = await client.create_session("s"), question("q", messageId="q")
            await client.call("chat", session, request=question("q"), fails=False)
            with pytest.raises(errors.ToolError, match="ConnectionError"):
                await client.call("chat", session, request=again, fails=True)
            assert (await ui_messages(session))[1]["parts"][-1]["state"] == "output-denied"
            await client.call("chat", session, request=again, fails=False)

    asyncio.run(main())


@pytest.mark.parametrize("first", ["hi", "pay"])
def test_a_turn_that_is_retried_after_a_later_one_keeps_its_calls_together(first: str) -> None:
    ids, responses = itertools.count(), ["look", "", "look", "", "look", "", "look", ""]

    async def respond(messages: list[ModelMessage], _: Any) -> AsyncIterator[Any]:
        if (last := messages[-1].parts[-1].content) == "hi":
            yield "Hi"
        elif "omitted" not in str(messages) and (name := "pay" if last == "pay" else responses.pop(0)):
            yield {0: DeltaToolCall(name, "{}", tool_call_id=str(next(ids)))}
        else:
            raise ModelHTTPError(401, "model")

    agent = Agent(FunctionModel(stream_function=respond), output_type=[str, DeferredToolRequests])
    agent.tool_plain(name="look")(lambda: "ok")
    agent.tool_plain(name="pay", requires_approval=True)(lambda: "ok")

    @durable(serial=True, retries=0)
    async def chat(session: AsyncTransaction, request: dict[str, Any]) -> AsyncIterator[Any]:
        async for chunk in chat_turn(agent, session, request):
            yield chunk

    async def main() -> list[Any]:
        async with testing.connect_async([chat]) as client:
            session = await client.create_session("s")
            app = chat_app("chat", lambda *_: client.create_session("s"), ui_messages)
            async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app") as http:
                # The last retry comes after a turn has committed, which is too late.
                for request in (question("first", first), *map(question, ("a", "b", "a", "hi", "b"))):
                    await http.post("/", json=request)
            assert len(responses) == 2
            return await session.get("chat")

    parts = [part for message in asyncio.run(main()) for part in message["parts"]]
    calls = [(part["part_kind"], int(part["tool_call_id"])) for part in parts if "tool_call_id" in part]
    order = [0, 1, 3, 2] if first == "pay" else [0, 2, 1]
    assert calls == [(kind, number) for number in order for kind in ("tool-call", "tool-return")]


def test_the_model_learns_that_a_stopped_tool_may_have_taken_effect() -> None:
    started = threading.Event()

    async def refund() -> None:
        started.set()
        await asyncio.sleep(WAIT_S)

    @durable(serial=True)
    async def chat(session: AsyncTransaction, request: dict[str, Any]) -> AsyncIterator[dict[str, Any]]:
        async for chunk in chat_turn(refunder(refund, needs_approval=False), session, request):
            yield chunk

    with testing.connect([chat]) as client, ThreadPoolExecutor() as threads:
        session = client.create_session("s")
        job = session.submit("chat", request=question("q"))
        result = threads.submit(job.result)
        assert started.wait(WAIT_S)
        job.stop()
        result.result()
        assert "may have taken effect" in session["chat"][-1]["parts"][-1]["content"]


def test_a_turn_does_not_wait_for_a_variable() -> None:
    @durable(serial=True)
    async def turn(session: AsyncTransaction) -> None:
        async for _ in chat_turn(Agent(FunctionModel(stream_function=echo)), session, question("q")):
            await session.wait_for("approved", timeout_s=60)

    with testing.connect([turn]) as client, pytest.raises(errors.ToolError, match="chat turn can't wait"):
        client.call("turn", client.create_session("s"))


def test_an_approval_does_not_fit_a_later_call_with_the_same_id() -> None:
    refunds: list[int] = []

    async def model(messages: list[ModelMessage], _: Any) -> AsyncIterator[Any]:
        if isinstance(last := messages[-1].parts[-1], UserPromptPart):
            yield {0: DeltaToolCall("refund", f'{{"amount": {last.content}}}', tool_call_id="call_0")}
        else:
            yield "Done"

    agent = Agent(FunctionModel(stream_function=model), output_type=[str, DeferredToolRequests])

    @agent.tool_plain(requires_approval=True)
    def refund(amount: int) -> None:
        refunds.append(amount)

    streamed = []

    @durable(serial=True)
    async def chat(session: AsyncTransaction, request: dict[str, Any]) -> AsyncIterator[dict[str, Any]]:
        async for chunk in chat_turn(agent, session, request):
            streamed.append(chunk.get("approvalId"))
            yield chunk

    async def main() -> None:
        async with testing.connect_async([chat]) as client:
            session, answers = await client.create_session("s"), []
            for amount in ("40", "4000"):
                await client.call("chat", session, request=question("q", amount, messageId="q"))
                answers.append((await ui_messages(session))[-1])
                call = answers[-1]["parts"][-1]
                assert call["approval"]["id"] in streamed
                call |= {"state": "approval-responded", "approval": call["approval"] | {"approved": True}}
            with pytest.raises(errors.ToolError, match="no longer pending"):
                await client.call("chat", session, request={"messages": answers[:1]})
            assert not refunds
            await client.call("chat", session, request={"messages": answers[1:]})

    asyncio.run(main())
    assert refunds == [4000]


@pytest.mark.parametrize(
    ("needs_approval", "fault", "outcome"),
    [
        (True, 401, "success"),
        (False, 500, "success"),
        (True, "tool", "interrupted"),
        (False, "write", "interrupted"),
    ],
)
def test_a_failed_turn_keeps_its_tool_calls(needs_approval: bool, fault: Any, outcome: str) -> None:
    outcomes: list[str] = []

    async def model(messages: list[ModelMessage], _: Any) -> AsyncIterator[Any]:
        parts = [part for message in messages for part in message.parts]
        if parts[-1].content == "refund":
            yield {0: DeltaToolCall("refund", "{}")}
        elif isinstance(parts[-1], ToolReturnPart):
            raise ModelHTTPError(500 if fault == 500 else 401, "model")
        else:
            outcomes[:] = [part.outcome for part in parts if isinstance(part, ToolReturnPart)]
            yield "Hi"

    agent = Agent(FunctionModel(stream_function=model), output_type=[str, DeferredToolRequests])

    @agent.tool(requires_approval=needs_approval)
    async def refund(ctx: RunContext[Any]) -> str:
        if fault == "tool":
            raise ConnectionError
        if fault == "write":
            ctx.deps["refunded"] = True
        return "paid"

    @durable(serial=True, retries=1, retry_delay_s=0)
    async def chat(session: AsyncTransaction, request: dict[str, Any]) -> AsyncIterator[dict[str, Any]]:
        async for chunk in chat_turn(agent, session, request, deps=session):
            yield chunk

    async def main() -> None:
        async with testing.connect_async([chat]) as client:
            session, requests = await client.create_session("s"), [question("refund")]
            if needs_approval:
                await client.call("chat", session, request=requests.pop())
                answer = (await ui_messages(session))[-1]
                call = answer["parts"][-1] | {"state": "approval-responded"}
                # The denial comes too late.
                for approved in (True, False):
                    part = call | {"approval": call["approval"] | {"approved": approved}}
                    requests.append({"messages": [answer | {"parts": [part]}]})
            for request in requests:
                with pytest.raises(errors.ToolError):
                    await client.call("chat", session, request=request)
            failed = await ui_messages(session)
            assert ("paid" if outcome == "success" else "may have taken effect") in str(failed[-1])
            for name in "ab":
                await client.call("chat", session, request=question(name))
                assert outcomes == [outcome]
            shown = await ui_messages(session)
            assert texts(shown) == ["refund", "a", "Hi", "b", "Hi"]
            assert shown[:2] == failed

    asyncio.run(main())


@needs_nodes
def test_a_gap_is_filled_from_the_saved_answer() -> None:
    async def main(cluster: Any) -> list[str]:
        async with cluster.connect_async() as client:
            app = chat_app("chat", lambda _, name: client.create_session(name), lambda it: it.last("chat", 2))
            async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app") as http:
                return (await http.post("/", json=question("a"))).text.split("\n\n")

    limit = {"SNAKEPIT_JOBS__STREAM_BYTES_MAX": str(1 << 20)}
    with local_cluster(adapter="tests.frameworks.ui_tools", workers=1, environment=limit) as cluster:
        lines = asyncio.run(main(cluster))
    chunks = [json.loads(line.removeprefix("data: ")) for line in lines if line.startswith("data: {")]
    assert [chunk["type"] for chunk in chunks][-4:] == ["text-start", "text-delta", "text-end", "finish"]
    assert (chunks[0]["messageId"], [it["delta"] for it in chunks if "delta" in it]) == ("re-a", ["Whole"])


def test_the_saved_answer_continues_after_the_steps_that_the_page_has() -> None:
    step = {"type": "step-start"}
    call = {"type": "tool-refund", "toolCallId": "c", "state": "output-available", "output": 1}
    saved = {"parts": [step, call, step, {"type": "text", "text": "Done"}]}
    fresh, begun = Answer(), Answer()
    list(begun.add({"type": "start-step"}))
    text = ["text-start", "text-delta", "text-end"]
    assert [it["type"] for it in fresh.complete(saved, 1)] == ["tool-output-available", "start-step", *text]
    assert [it["type"] for it in begun.complete(saved, 1)] == ["reset-step", "tool-output-available", *text]
