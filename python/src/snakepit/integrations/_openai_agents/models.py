"""Makes a model's requests steps, checks that its streams are whole, and classifies its errors."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import functools
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from typing import Any, Final

from agents import Model, ModelBehaviorError, ModelProvider, ModelResponse, OpenAIResponsesModel, Usage
from agents.usage import deserialize_usage, serialize_usage
from openai.types import responses

from snakepit._running import workflow_step
from snakepit.integrations._openai_agents.runs import Call, Run, Settings, current_run, record
from snakepit.integrations._providers import (
    IncompleteStream,
    StreamFailure,
    check_finish_reason,
    classify,
    planning_retries,
)
from snakepit.integrations._waits_in_place import Waits

_DECISION: Final = ("checkpoint_reason", "end_turn")
_DETAILS: Final = ("request_id", "raw_usage", *_DECISION)
# The Responses API can refuse a request after these events.
_OPENING: Final = ("response.created", "response.in_progress")
_ACCEPT: Final = "pass require_stream_end=False to SnakepitRunner or stream_turn"


def adapt(model: Any) -> Any:
    """A copy of a model, which keeps its class because the SDK looks at that. Names stay as they are."""
    if not isinstance(model, Model) or "stream_response" in vars(model):
        return model
    adapted = copy.copy(model)
    vars(adapted).update(
        get_response=functools.partial(_get_response, model),
        stream_response=functools.partial(_stream_response, model),
    )
    return adapted


class Provider(ModelProvider):
    """Adapts the models that agents refer to by name."""

    def __init__(self, provider: ModelProvider) -> None:
        self._provider = provider

    def __getattr__(self, name: str) -> Any:
        return getattr(vars(self).get("_provider"), name)

    def get_model(self, model_name: str | None) -> Any:
        """Look up a model."""
        return adapt(self._provider.get_model(model_name))


async def _get_response(model: Model, /, *positional: Any, **named: Any) -> ModelResponse:
    if (run := current_run.get()) is None:
        return await model.get_response(*positional, **named)
    request = _Request(run, model, positional, named)

    def on_event(event: Any) -> None:
        if event.type == "response.output_text.delta" and run.on_text is not None:
            run.on_text(event.delta)

    return await (request.record if run.is_recorded else request.send)(on_event if run.on_text else None)


def _stream_response(model: Model, /, *positional: Any, **named: Any) -> AsyncIterator[Any]:
    if (run := current_run.get()) is None:
        return model.stream_response(*positional, **named)
    return _Request(run, model, positional, named).events()


class _Request:
    """One request of a run."""

    def __init__(self, run: Run, model: Model, positional: tuple[Any, ...], named: dict[str, Any]) -> None:
        self._run = run
        self._model: Model = _with_finish_reason(model, run.settings)
        self._positional, self._named = positional, named
        self._waits = Waits()
        self._has_output = False
        run.settings.is_at_token_limit = False

    async def send(self, on_event: Callable[[Any], None] | None) -> ModelResponse:
        """Get the whole response. With `on_event`, the model streams."""
        self._has_output = False
        while True:
            try:
                if on_event is not None:
                    return await self._collect(on_event)
                with self._noting_errors():
                    return await self._model.get_response(*self._positional, **self._named)
            except Exception as error:
                if not self._plan_wait(error):
                    raise
            await self._waits.pause_async()

    async def events(self) -> AsyncIterator[Any]:
        """The events for the SDK. A replay has only the last one, which has the whole response."""
        run = self._run
        if run.resumed_calls:
            calls, run.resumed_calls = run.resumed_calls, []
            yield _completion(ModelResponse(_as_output(calls), Usage(), None))
        elif not run.is_recorded:
            items = self._input()
            if run.abridger is not None:
                run.abridger.address(getattr(self._model, "model", None))
            while True:
                if run.abridger is not None:
                    self._set_input(run.abridger.apply(items))
                try:
                    async with contextlib.aclosing(self._stream()) as events:
                        async for event in events:
                            yield event
                except Exception as error:
                    abridger = None if self._has_output else run.abridger
                    if not (abridger and abridger.shorten_after(error, items)) and not self._plan_wait(error):
                        raise
                else:
                    return
                await self._waits.pause_async()
        else:
            live: asyncio.Queue[Any] = asyncio.Queue()

            def on_event(event: Any) -> None:
                # A workflow's step runs on another loop, and may hand back only what it records.
                if workflow_step.get() is None and event.type != "response.completed":
                    live.put_nowait(event)

            task = asyncio.create_task(self.record(on_event))
            task.add_done_callback(lambda _: live.put_nowait(None))
            try:
                while (event := await live.get()) is not None:
                    yield event
            finally:
                task.cancel()
            yield _completion(task.result())

    async def record(self, on_event: Callable[[Any], None] | None) -> ModelResponse:
        """Run or replay the step `model`."""
        run = self._run

        async def request() -> list[Any]:
            response = await self.send(on_event)
            stored = {name: getattr(response, name, None) for name in _DETAILS}
            stored = {name: value for name, value in stored.items() if value is not None} | {
                "output": [item.to_dict(mode="json", warnings=False) for item in response.output],
                "usage": serialize_usage(response.usage),
                "response_id": response.response_id,
                "inputs": run.inputs and run.inputs.stored,
            }
            return [stored]

        if run.parent is not None and run.parent.run.on_sub_agent is not None:
            await run.parent.run.on_sub_agent(run.parent.id)
        # The messages are no key: if one differed, the model would answer again, with new tool call ids.
        items = self._input()
        last_call = items[-1].get("call_id") if items and isinstance(items, list) else None
        key = [run.agent_name, run.prompt, run.parent and run.parent.id, last_call]
        [stored] = await record("model", key, request, "interrupt")
        if run.inputs is not None:
            run.inputs.check(stored["inputs"])
        details = {name: stored[name] for name in _DETAILS if name in stored}
        usage = deserialize_usage(stored["usage"])
        return ModelResponse(_as_output(stored["output"]), usage, stored["response_id"], **details)

    def _caller(self) -> Call | None:
        """The tool call that fails with this request, unless the request is a workflow's step."""
        return None if self._run.is_recorded and workflow_step.get() is not None else self._run.parent

    def _plan_wait(self, error: Exception) -> bool:
        call = self._caller()
        return bool(call and call.has_effects and not self._has_output and self._waits.plan(error))

    def _input(self) -> Any:
        return self._named["input"] if "input" in self._named else self._positional[1]

    def _set_input(self, items: list[Any]) -> None:
        if "input" in self._named:
            self._named["input"] = items
        else:
            self._positional = (self._positional[0], items, *self._positional[2:])

    async def _collect(self, on_event: Callable[[Any], None]) -> ModelResponse:
        done = []
        async with contextlib.aclosing(self._stream()) as events:
            async for event in events:
                on_event(event)
                if event.type == "response.output_item.done":
                    done.append(event.item)
                elif event.type in ("response.completed", "response.incomplete"):
                    last = event
        counts = last.response.usage.to_dict() if last.response.usage else {}
        response = ModelResponse(
            last.response.output or done, deserialize_usage(counts | {"requests": 1}), last.response.id
        )
        # This is where `Model.with_turn_decision` puts its arguments.
        decision = getattr(last, "_agents_control", None)
        vars(response).update((name, getattr(decision, name)) for name in _DECISION if decision)
        # The SDK's own models have raised by now. For others, it checks only the streams that it reads.
        if last.type == "response.incomplete" and not (decision and decision.checkpoint_reason):
            raise ModelBehaviorError("the model's stream has ended with response.incomplete")
        return response

    async def _stream(self) -> AsyncGenerator[Any]:
        """The provider's events, which always include the end of the response."""
        requires_end = self._run.settings.require_stream_end
        events: Any = self._model.stream_response(*self._positional, **self._named)
        has_ended, text = False, ""
        done: list[Any] = []
        with self._noting_errors():
            try:
                async for event in events:
                    self._has_output |= event.type not in _OPENING
                    match event.type:
                        case "response.completed" | "response.incomplete":
                            has_ended = True
                            self._run.settings.is_at_token_limit |= event.type == "response.incomplete"
                        case "response.failed":
                            raise StreamFailure(event.response.error and event.response.error.to_dict())
                        case "error":
                            raise StreamFailure({"code": event.code, "message": event.message})
                        case "response.output_text.delta":
                            text += event.delta
                        case "response.output_item.done":
                            text, done = "", [*done, event.item]
                    yield event
            finally:
                if hasattr(events, "aclose"):
                    await events.aclose()
            if not has_ended and requires_end:
                raise IncompleteStream(_ACCEPT)
        if not has_ended:
            part = {"type": "output_text", "text": text, "annotations": []}
            rest = {"id": "__fake_id__", "type": "message", "role": "assistant", "status": "completed"}
            output = [*done, *_as_output([rest | {"content": [part]}] if text else [])]
            yield _completion(ModelResponse(output, Usage(requests=1), None))

    @contextlib.contextmanager
    def _noting_errors(self) -> Iterator[None]:
        """Classify a failure, and note it for the tool call."""
        if (call := self._caller()) is not None:
            call.failure = None
        try:
            with planning_retries():
                yield
        except Exception as error:
            verdict = classify(error)
            if call and (verdict.action != "fail" if verdict else isinstance(error, IncompleteStream)):
                call.failure = error
            raise


def _as_output(items: list[Any]) -> list[Any]:
    return responses.Response.model_construct(output=items).output


def _completion(response: ModelResponse) -> Any:
    """The last event of a stream with this response."""
    usage = response.usage
    names = ("input_tokens", "output_tokens", "total_tokens", "input_tokens_details", "output_tokens_details")
    counts = responses.ResponseUsage.model_construct(**{name: getattr(usage, name) for name in names})
    whole = responses.Response.model_construct(id=response.response_id)
    whole.output, whole.usage = response.output, counts if usage.requests else None
    event = responses.ResponseCompletedEvent(type="response.completed", response=whole, sequence_number=0)
    decision: Any = {name: it for name in _DECISION if (it := getattr(response, name, None)) is not None}
    return Model.with_turn_decision(event, **decision) if decision else event


def _with_finish_reason(model: Any, settings: Settings) -> Any:
    """The SDK completes any stream of Chat Completions, unless it comes straight from OpenAI.

    Only the private method that fetches the stream sees the provider's own chunks. Its adapters for LiteLLM
    and any-llm have the same method.
    """
    # Responses have no chunks, and a copy of their model would open another WebSocket.
    if isinstance(model, OpenAIResponsesModel) or not hasattr(model, "_fetch_response"):
        return model

    async def fetch(*positional: Any, **named: Any) -> Any:
        fetched = await model._fetch_response(*positional, **named)
        if isinstance(fetched, tuple):
            return fetched[0], _Chunks(fetched[1], settings)
        _finish_reason(fetched, settings)
        return fetched

    checked = copy.copy(model)
    checked._fetch_response = fetch
    return checked


def _finish_reason(completion: Any, settings: Settings) -> str | None:
    """The finish reason of a completion or a chunk. Raises StreamFailure if the provider has aborted it."""
    choices = getattr(completion, "choices", None)
    check_finish_reason(reason := choices[0].finish_reason if choices else None)
    settings.is_at_token_limit |= reason == "length"
    return reason


class _Chunks:
    """A stream of Chat Completions that fails if it has no finish reason."""

    def __init__(self, stream: Any, settings: Settings) -> None:
        self._stream, self._settings = stream, settings
        self._chunks = aiter(stream)
        self._may_end = not settings.require_stream_end

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def __aiter__(self) -> _Chunks:
        return self

    async def __anext__(self) -> Any:
        if (chunk := await anext(self._chunks, None)) is None:
            raise StopAsyncIteration if self._may_end else IncompleteStream(_ACCEPT)
        self._may_end |= bool(_finish_reason(chunk, self._settings))
        return chunk
