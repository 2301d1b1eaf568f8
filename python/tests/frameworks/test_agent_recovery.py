"""A chat goes on after a provider has rejected its input, or an answer has broken off."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pydantic_ai as ai
import pytest
from pydantic_ai.capabilities import ProcessHistory
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from snakepit import AsyncTransaction, current_job, durable, errors, testing
from snakepit.integrations.pydantic_ai import chat_turn, ui_messages
from tests.frameworks.common import in_loop
from tests.frameworks.test_pydantic_ai import question, texts
from tests.support.waiting import WAIT_S

ARCHIVE = ai.BinaryContent(b"PK", media_type="application/zip")
RESULTS = {
    "long": "x" * 20_000,
    "huge": "found " + "y" * 100_000,
    "file": ["found", ARCHIVE],
    "extra": ai.ToolReturn("found", content=[ARCHIVE]),
    "pay": "paid",
}


@durable(serial=True, retries=1, retry_delay_s=0)
async def chat(session: AsyncTransaction, request: dict[str, Any], summarizes: bool = False) -> None:
    """The model calls the tools that a question names. The variable `seen` has its last input."""
    stop = ai.CancellationToken()
    seen = ""

    async def respond(messages: list[ai.ModelMessage], _: Any) -> AsyncIterator[Any]:
        nonlocal seen
        seen = str(messages)
        if len(seen) > 50_000 or ARCHIVE.media_type in seen:
            raise ai.ModelHTTPError(400, "model")
        if getattr(messages[-1].parts[-1], "content", "") == "early":
            stop.cancel()
            await asyncio.sleep(WAIT_S)
        yield "Well."
        for index, word in enumerate(str(getattr(messages[-1].parts[-1], "content", "")).split()):
            if word in RESULTS:
                yield {index: DeltaToolCall(word, "{}")}
            elif word == "stop":
                stop.cancel()
                await asyncio.sleep(WAIT_S)
            elif word == "overload" and current_job().attempt == 1:
                raise ai.ModelHTTPError(200, "model")

    def tool(ctx: ai.RunContext[Any]) -> Any:
        return RESULTS[ctx.tool_name or ""]

    async def summarize(messages: list[ai.ModelMessage]) -> list[ai.ModelMessage]:
        if len(str(messages)) > 50_000:
            raise ai.ModelHTTPError(400, "summarizer")
        return messages

    agent = ai.Agent(
        FunctionModel(stream_function=respond),
        tools=[ai.Tool(tool, name=name, requires_approval=name == "pay") for name in RESULTS],
        output_type=[str, ai.DeferredToolRequests],
        capabilities=[ProcessHistory(summarize)] if summarizes else [],
    )
    async for _ in chat_turn(agent, session, request, cancellation_token=stop):
        pass
    session["seen"] = seen


def upload() -> dict[str, Any]:
    request = question("upload", "found")
    file = {"type": "file", "mediaType": ARCHIVE.media_type, "url": ARCHIVE.data_uri}
    request["messages"][0]["parts"].append(file)
    return request


@pytest.mark.parametrize(
    ("before", "rejected"),
    [
        ("hi", question("huge")),
        ("hi", question("file")),
        ("hi", question("extra")),
        ("pay", upload()),
        ("huge pay", question("no")),
    ],
)
@in_loop
async def test_rejected_input_fails_only_one_turn(before: str, rejected: dict[str, Any]) -> None:
    async with testing.connect_async([chat]) as client:
        session = await client.create_session("s")
        for name in ("long", before):
            await client.call("chat", session, request=question(name))
        # A result that is older than the turn fails none.
        fails = pytest.raises(errors.ToolError, match="ModelHTTPError")
        with contextlib.nullcontext() if "huge" in before else fails:
            await client.call("chat", session, request=rejected)
        for name in "ab":
            await client.call("chat", session, request=question(name))
            seen = await session.get("seen")
            assert all(text in seen for text in (RESULTS["long"], "found", "omitted"))
        assert "omitted" not in str(await session.get("chat"))
        assert "failed" not in str(await ui_messages(session))


@in_loop
async def test_input_that_fails_a_history_processor_fails_only_one_turn() -> None:
    async with testing.connect_async([chat]) as client:
        session = await client.create_session("s")
        with pytest.raises(errors.ToolError, match="summarizer"):
            await client.call("chat", session, request=question("huge"), summarizes=True)
        await client.call("chat", session, request=question("a"), summarizes=True)
        assert "found" in await session.get("seen")


@in_loop
async def test_an_error_inside_a_successful_response_is_retried() -> None:
    async with testing.connect_async([chat]) as client:
        session = await client.create_session("s")
        await client.call("chat", session, request=question("overload"))
        assert texts(await ui_messages(session)) == ["overload", "Well."]


@in_loop
async def test_a_call_that_is_stopped_while_the_model_writes_it_has_not_run() -> None:
    async with testing.connect_async([chat]) as client:
        session = await client.create_session("s")
        await client.call("chat", session, request=question("pay stop"))
        assert "before this call ran" in (await ui_messages(session))[-1]["parts"][-1]["output"]


@in_loop
async def test_stopped_turns_stay_marked() -> None:
    async with testing.connect_async([chat]) as client:
        session = await client.create_session("s")
        for text in ("early", "stop", "pay stop", "hello"):
            await client.call("chat", session, request=question(text))
        marks = [message.get("metadata", {}).get("stopped") for message in await ui_messages(session)]
        assert marks == [None, True] * 3 + [None, None]


@in_loop
async def test_a_failed_question_and_its_edit_have_different_ids() -> None:
    async with testing.connect_async([chat]) as client:
        session = await client.create_session("s")
        with pytest.raises(errors.ToolError, match="ModelHTTPError"):
            await client.call("chat", session, request=question("q", "huge"))
        assert (await ui_messages(session))[0]["id"] == "q"
        await client.call("chat", session, request=question("q", "edited", messageId="q"))
        failed, _, edited, _ = await ui_messages(session)
        assert failed["id"] != edited["id"] == "q"
