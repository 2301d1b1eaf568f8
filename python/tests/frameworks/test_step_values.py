"""Steps and sessions take and return the objects of the real model SDKs."""

from __future__ import annotations

import asyncio
import hashlib
import json
import sys
from collections.abc import Callable
from typing import Any

import anthropic
import httpx2
import openai
import pytest
from langchain_core.language_models import GenericFakeChatModel
from langchain_core.messages import AIMessage, BaseMessage, HumanMessage
from openai.types import CompletionUsage
from openai.types.chat import ChatCompletion, ChatCompletionMessage
from pydantic import BaseModel, Field, computed_field, create_model
from pydantic_ai import Agent, BinaryContent, ModelMessage, ModelRequest, UserPromptPart
from pydantic_ai.models.test import TestModel as ScriptedModel

from snakepit import RetryLater, current_job, errors, step, testing
from snakepit._values import _encoding
from snakepit.worker._jobs._step_results import StepResults
from snakepit.worker._jobs._step_values import StepValues
from tests.tools import test_steps

marks = test_steps.marks

TEXT = {"type": "output_text", "text": '{"city": "Oslo"}', "annotations": []}
CALL = {"id": "c", "type": "function", "function": {"name": "book", "arguments": "{}"}}
# Compatible providers send values that the SDK's annotations don't allow.
CHAT = {"id": "1", "created": 1, "model": "m", "service_tier": "on_demand", "vendor": {"x": None}}
REPLIES = {
    "/v1/chat/completions": CHAT
    | {
        "object": "chat.completion",
        "choices": [
            {
                "index": 0,
                "finish_reason": "eos",
                "message": {"role": "assistant", "content": None, "tool_calls": [CALL]},
            }
        ],
    },
    "/v1/responses": {
        "id": "1",
        "object": "response",
        "output": [
            {"id": "r", "type": "reasoning", "summary": []},
            {"id": "m", "type": "message", "role": "assistant", "status": "completed", "content": [TEXT]},
        ],
    },
    "/v1/messages": {
        "id": "1",
        "type": "message",
        "role": "assistant",
        "stop_reason": "novel",
        "content": [
            {"type": "text", "text": "Hi"},
            {"type": "tool_use", "id": "c", "name": "book", "input": {}},
        ],
    },
}
QUESTION: Any = [{"role": "user", "content": "Hi"}]


class Place(BaseModel):
    city: str


class Provider:
    """Real clients, whose requests are recorded and answered in this process."""

    def __init__(self) -> None:
        self.requests: list[Any] = []
        options: Any = {"api_key": "none", "max_retries": 0}
        transport = httpx2.MockTransport(self.answer)
        self.openai = openai.OpenAI(http_client=httpx2.Client(transport=transport), **options)
        self.async_openai = openai.AsyncOpenAI(http_client=httpx2.AsyncClient(transport=transport), **options)
        self.anthropic = anthropic.Anthropic(http_client=httpx2.Client(transport=transport), **options)

    def answer(self, request: httpx2.Request) -> httpx2.Response:
        self.requests.append(body := json.loads(request.content))
        if not body.get("stream"):
            return httpx2.Response(200, json=REPLIES[request.url.path])
        chunks = (CHAT | {"choices": [{"index": 0, "delta": {"content": f"{n} "}}]} for n in range(200))
        return httpx2.Response(200, text="".join(f"data: {json.dumps(chunk)}\n\n" for chunk in chunks))


def replayed(call: Callable[[], Any]) -> Any:
    """The value in a job's second attempt, which must equal that in the first."""
    values = []

    async def run() -> None:
        value = call()
        values.append(await value if hasattr(value, "__await__") else value)
        if current_job().attempt == 1:
            raise RetryLater(0)

    with testing.connect([run]) as client:
        client.submit("run").result()
    assert values[0] == values[1]
    return values[1]


@pytest.mark.parametrize("each_call", [None, True])
def test_openai_chat(each_call: bool | None) -> None:
    provider = Provider()
    ask = step(provider.async_openai.chat.completions.create, name="gpt", each_call=each_call)
    reply = replayed(lambda: ask(model="m", messages=QUESTION, seed=openai.omit, timeout=openai.Timeout(5)))
    assert (reply.choices[0].finish_reason, len(provider.requests)) == ("eos", 1)
    replayed(lambda: ask(model="m", messages=[reply.choices[0].message]))
    assert provider.requests[1]["messages"] == [REPLIES["/v1/chat/completions"]["choices"][0]["message"]]


def test_a_stream_that_an_sdk_returns() -> None:
    provider = Provider()
    ask = step(provider.openai.chat.completions.create, name="gpt")
    chunks = replayed(lambda: list(ask(model="m", messages=QUESTION, stream=True)))
    assert (chunks[-1].choices[0].delta.content, len(provider.requests)) == ("199 ", 1)


def test_openai_responses_and_structured_output() -> None:
    provider = Provider()

    @step
    def ask(client: openai.OpenAI) -> openai.types.responses.Response:
        return client.responses.create(model="m", input="Hi")

    assert replayed(lambda: ask(provider.openai)).output_text == TEXT["text"]
    parse = step(provider.openai.responses.parse, name="parse")
    reply = replayed(lambda: parse(model="m", input="Hi", text_format=Place))
    assert (reply.output_parsed, len(provider.requests)) == (Place(city="Oslo"), 2)
    provider.openai.responses.create(model="m", input=reply.output)
    assert provider.requests[-1]["input"] == REPLIES["/v1/responses"]["output"]


def test_anthropic() -> None:
    provider = Provider()
    ask = step(provider.anthropic.messages.create, name="claude")
    reply = replayed(lambda: ask(model="m", max_tokens=1, messages=QUESTION))
    replayed(lambda: ask(model="m", max_tokens=1, messages=[{"role": "assistant", "content": reply.content}]))
    assert [request["messages"][0]["content"] for request in provider.requests] == [
        "Hi",
        REPLIES["/v1/messages"]["content"],
    ]


def test_a_step_returns_what_the_sdk_returned() -> None:
    provider = Provider()
    originals = [
        provider.openai.chat.completions.create(model="m", messages=QUESTION),
        provider.openai.responses.parse(model="m", input="Hi", text_format=Place),
        provider.anthropic.messages.create(model="m", max_tokens=1, messages=QUESTION),
        AIMessage("", tool_calls=[{"name": "book", "args": {}, "id": "c"}], vendor="x"),
        *asyncio.run(Agent(ScriptedModel(), output_type=Place).run("Where?")).all_messages(),
    ]
    copies = replayed(step(lambda: originals, name="all"))
    assert copies == originals
    assert copies[0].to_dict(warnings=False) == REPLIES["/v1/chat/completions"]
    assert copies[0]._request_id == originals[0]._request_id


def test_a_session_stores_what_the_sdk_would_send() -> None:
    provider = Provider()
    completion = provider.openai.chat.completions.create(model="m", messages=QUESTION)
    with testing.connect([replayed]) as client:
        session = client.create_session("s")
        session.extend("responses", provider.openai.responses.create(model="m", input="Hi").output)
        session["chat"] = completion.choices
        session["claude"] = provider.anthropic.messages.create(model="m", max_tokens=1, messages=[]).content
        session["other"] = HumanMessage("Hi")
        assert session["responses"] == REPLIES["/v1/responses"]["output"]
        assert session["chat"] == REPLIES["/v1/chat/completions"]["choices"]
        assert session["claude"] == REPLIES["/v1/messages"]["content"]
        assert session["other"]["name"] is None


class Reply(ChatCompletionMessage):
    api_key: str = Field("secret", exclude=True)
    user_name: str | None = Field(None, alias="userName")

    @computed_field
    def length(self) -> int:
        return len(self.content or "")


def test_a_subclass_of_an_sdk_model_keeps_its_own_rules() -> None:
    sent = json.loads(_encoding.encode_json(Reply(role="assistant", content="Hi", refusal=None)))
    assert sent == {"role": "assistant", "content": "Hi", "refusal": None, "user_name": None, "length": 2}


class Rated(BaseModel):
    reply: ChatCompletion
    stars: int = Field(le=5)


def test_only_the_objects_of_an_sdk_may_violate_the_return_type() -> None:
    reply = Provider().openai.chat.completions.create(model="m", messages=QUESTION)

    @step
    def rate(stars: int) -> Rated:
        return Rated.model_construct(reply=reply, stars=stars)

    assert rate(5).reply.choices[0].finish_reason == "eos"
    with pytest.raises(errors.Invalid, match="stars"):
        rate(6)


def test_pydantic_ai() -> None:
    agent = Agent(ScriptedModel(), output_type=Place)

    @step
    async def ask(history: list[ModelMessage]) -> list[ModelMessage]:
        return (await agent.run("And?", message_history=history)).all_messages()

    image = BinaryContent(b"\xff", media_type="image/png")
    # Each attempt's question has another timestamp.
    messages = replayed(lambda: ask([ModelRequest([UserPromptPart(["Where?", image])])]))
    assert messages[0].parts[0].content[1] == image
    result = replayed(lambda: step(agent.run, name="agent")("Where?", message_history=messages))
    assert (type(result.output), result.new_messages()[0].parts[0].content) == (Place, "Where?")


def test_langchain() -> None:
    replies = [AIMessage("", tool_calls=[{"name": "book", "args": {}, "id": "c"}]), AIMessage("It is booked")]
    model = GenericFakeChatModel(messages=iter(replies))

    @step
    def ask(messages: list[BaseMessage]) -> BaseMessage:
        return model.invoke(messages)

    reply = replayed(lambda: ask([HumanMessage("Book")]))
    assert (type(reply), reply.tool_calls[0]["id"]) == (AIMessage, "c")
    chunks = replayed(lambda: list(step(model.stream, name="stream")([reply])))
    assert sum(chunks[1:], chunks[0]).content == "It is booked"


@pytest.mark.parametrize("change", ["add", "remove"])
def test_an_update_of_an_sdk_blocks_nothing(change: str, monkeypatch: pytest.MonkeyPatch) -> None:
    module = sys.modules[CompletionUsage.__module__]
    fields: Any = {"total_tokens": (int, ...)}
    if change == "add":
        fields |= {"prompt_tokens": (int, ...), "completion_tokens": (int, ...), "cost": (int, ...)}
    updated = create_model("CompletionUsage", __base__=openai.BaseModel, __module__=module.__name__, **fields)
    results = StepResults(lambda: None, "ask", converts=True)
    stored, _ = results.encode(CompletionUsage(prompt_tokens=1, completion_tokens=2, total_tokens=3))
    monkeypatch.setattr(module, "CompletionUsage", updated)
    usage = results.read(stored)
    assert (type(usage), usage.total_tokens, getattr(usage, "cost", None)) == (updated, 3, None)


def test_steps_that_0_4_0_has_stored_or_must_read(
    monkeypatch: pytest.MonkeyPatch, marks: dict[int, bool]
) -> None:
    marks.update({1: False, 2: False})
    messages = [HumanMessage("Hi", id="1"), ModelRequest([UserPromptPart("Hi")], run_id="1")]
    key = json.dumps(["ask", {"history": json.loads(_encoding.encode_json(messages))}], sort_keys=True)
    replies = [AIMessage("Hello", id="2")]

    def ask(history: list[Any]) -> AIMessage:
        assert history
        return replies.pop()

    def call() -> AIMessage:
        with monkeypatch.context() as patch:
            if current_job().attempt == 1:
                patch.setattr(StepValues, "digest", lambda *_, **__: hashlib.sha256(key.encode()).digest())
            reply = step(ask, name="ask")(messages)
        stored, _ = StepResults(ask, "ask", converts=True).encode(reply)
        assert _encoding.decode(stored.value) == reply.model_dump()
        return reply

    replayed(call)
