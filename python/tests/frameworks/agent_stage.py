"""Scripted agents in the in-memory client, with a ledger of what they do to the outside world."""

import asyncio
import contextlib
import json

import pydantic_ai as ai
from pydantic_ai.exceptions import ModelRateLimitError, ModelUnavailableError
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from snakepit import current_job, testing
from snakepit.integrations.pydantic_ai import SnakepitSteps
from tests.workflows.test_patterns import Stage

DELEGATES = {"snakepit_delegates": True}


def refusal(status, retry_after=None):
    category = {429: ModelRateLimitError, 503: ModelUnavailableError}.get(status)
    headers = None if retry_after is None else {"Retry-After": str(retry_after)}
    return ai.ModelHTTPError.for_category(category, status_code=status, model_name="m", headers=headers)


class World:
    """`events` lists the requests and effects. An event's function in `hooks` may raise or wait."""

    def __init__(self):
        self.events = []
        self.hooks = {}

    async def happen(self, event):
        self.events.append(event)
        if (hook := self.hooks.get(event)) and (waiting := hook()) is not None:
            await waiting

    def fail(self, event, *errors):
        """The next occurrences of an event raise these."""
        remaining = list(errors)

        def hook():
            if remaining:
                raise remaining.pop(0)

        self.hooks[event] = hook

    def stop(self):
        self.client.job(current_job().id).stop()

    async def stop_and_hang(self):
        self.stop()
        await asyncio.Event().wait()

    def model(self, name, *rounds):
        """Each round is a text, or a list of calls. Then the model repeats the last results."""

        async def respond(messages, _):
            number = sum(message.kind == "response" for message in messages)
            await self.happen(f"{name} {number}")
            last = " ".join(str(it.content) for it in messages[-1].parts)
            answer = rounds[number] if number < len(rounds) else f"{name}: {last}"
            parts = (
                [ai.TextPart(answer)] if isinstance(answer, str) else [ai.ToolCallPart(*it) for it in answer]
            )
            return ai.ModelResponse(parts)

        return FunctionModel(respond, stream_function=self.streamed(respond), model_name=name)

    def streamed(self, respond):
        """The same responses, word by word."""

        async def stream(messages, info):
            for index, part in enumerate((await respond(messages, info)).parts):
                if isinstance(part, ai.ToolCallPart):
                    yield {index: DeltaToolCall(part.tool_name, json.dumps(part.args or {}))}
                    continue
                for word in part.content.split():
                    yield f"{word} "
                    if (hook := self.hooks.get(f"word {word}")) and (waiting := hook()) is not None:
                        await waiting

        return stream

    def agent(self, name, *rounds, handler=None, capabilities=(), **options):
        """An agent with the tool `send`."""
        steps = SnakepitSteps(event_stream_handler=handler)
        agent = ai.Agent(self.model(name, *rounds), name=name, capabilities=[steps, *capabilities], **options)

        @agent.tool_plain
        async def send(to: str) -> str:
            await self.happen(f"send {to}")
            return to

        return agent

    @contextlib.contextmanager
    def stage(self, *tools):
        with testing.connect(list(tools)) as self.client:
            yield Stage(self.client)

    def journal(self, job):
        """The names of the steps that have begun."""
        stored = self.client._jobs._find(job.id.partition("@")[2], job.name)
        return [it.operation for it in stored.journal.remaining() if (it.kind, it.phase) == ("step", "start")]


async def emit_text(ctx, events):
    async for event in events:
        if isinstance(event, ai.PartStartEvent) and isinstance(event.part, ai.TextPart):
            ctx.deps.emit("chat", event.part.content)
        elif isinstance(event, ai.PartDeltaEvent) and isinstance(event.delta, ai.TextPartDelta):
            ctx.deps.emit("chat", event.delta.content_delta)
        elif isinstance(event, ai.ToolCallEvent):
            ctx.deps.emit("chat", {"tool": event.part.tool_name})


def send(*recipients):
    return [("send", {"to": it}) for it in recipients]
