"""Runs the model requests of a workflow's agent as steps, whose keys never name a model.

Usually, a step waits out a provider's 429s and retries its other transient errors. But an agent with error
hooks, such as those of `ModelFallback`, must get its turn first. Then each model's step fails at once. If the
agent gives up, one more step tries those models in turn, and does all the waiting and retrying.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final, NamedTuple

import pydantic_ai as ai
from pydantic_ai import models
from pydantic_ai.models.wrapper import WrapperModel

from snakepit._running import workflow_step
from snakepit._tools._durable import mark_final
from snakepit.integrations._providers import is_transient, planning_retries
from snakepit.integrations._pydantic_ai import internals, runs
from snakepit.integrations._pydantic_ai.run import Handler, Run, position_of
from snakepit.integrations._result_parts import run_in_parts

Send = Callable[[], Awaitable[Any]]

_MODEL_ERRORS: Final = (ai.ModelAPIError, ai.FallbackExceptionGroup)
# The attribute of an error that a step has left to the agent: whether to wait for that model later.
# Stored failures without it have used up their retries instead.
_IS_TRANSIENT: Final = "snakepit_is_transient"
# A hook may never give up.
_DEFERRALS_MAX: Final = 32


class _Failure(NamedTuple):
    model: models.Model
    send: Send
    error: Exception


class Request:
    """One request of a run, with its attempts on any number of models."""

    def __init__(self, ctx: ai.RunContext[Any], run: Run, *, has_error_hooks: bool) -> None:
        self._run, handler = run, run.options.event_stream_handler
        self._position = position_of(ctx)
        self._listen = (
            None if handler is None else functools.partial(_stream, handler, internals.isolated(ctx))
        )
        self._deferrals_left = _DEFERRALS_MAX if has_error_hooks else 0
        # The latest transient failure of each model, by its identity.
        self._failures: dict[int, _Failure] = {}
        # The model that has answered, which must also continue a suspended response.
        self._author: models.Model | None = None
        self._has_run = False

    @property
    def may_recover(self) -> bool:
        """Whether some model has failed for a reason that may pass."""
        return bool(self._failures)

    def stop_deferring(self) -> None:
        """Note that the agent has given up, so that its next attempt waits."""
        self._deferrals_left = 0

    async def ask(self, model: models.Model, arguments: tuple[Any, ...]) -> Any:
        """Get a response for one attempt of the agent."""
        is_continuation = getattr(arguments[0][-1], "state", None) == "suspended"
        if is_continuation:
            model = self._author or model
        self._author = model
        send: Send = functools.partial(model.request, *arguments)
        if self._listen is not None:
            send = functools.partial(self._listen, model, arguments)
        # Another attempt would lose the beginning of a continued response.
        if not is_continuation and self._deferrals_left:
            self._deferrals_left -= 1
            return await self._try_once(model, send)
        if not is_continuation and self._failures:
            return await self.wait_for_any()
        return await self._respond(_with_retries, send)

    async def wait_for_any(self) -> Any:
        """Get a response from the first model that recovers. It no longer counts as failed."""
        failures, self._failures = list(self._failures.values()), {}
        # If the models have only just failed, the first try just reports that, and so begins the pause.
        recent = [it.error for it in failures] if self._has_run else []

        async def ask_each() -> Any:
            errors = recent.copy()
            recent.clear()
            for index, failure in enumerate(() if errors else failures):
                try:
                    return [index, [self._run.dump_response(await failure.send())]]
                except _MODEL_ERRORS as error:
                    errors.append(error)
                if (step := workflow_step.get()) is not None:
                    step.discard_parts()
                if runs.is_ending():
                    break
            # The model that recovers first decides on the pause.
            errors.sort(key=lambda error: getattr(error, "retry_after", None) or 0)
            raise errors[0] if len(errors) == 1 else ai.FallbackExceptionGroup("All models failed", errors)

        answered, [stored] = await self.step("model", functools.partial(_with_retries, ask_each))
        for index, failure in enumerate(failures):
            if index == answered:
                self._author = failure.model
            else:
                self._failures[id(_unwrapped(failure.model))] = failure
        response = self._run.load_response(stored, has_run=self._has_run)
        self._has_run = False
        return response

    async def step(self, name: str, send: Send) -> Any:
        """Run a step that a stop interrupts."""
        self._has_run = False

        async def request(agent: object, prompt: object, number: object) -> Any:  # noqa: ARG001
            self._has_run = True
            return await send()

        run = functools.partial(runs.call_step, on_stop="interrupt")
        if name != "model":
            return await run(request, name, *self._position)
        return await run_in_parts(request, name, *self._position, run=run)

    async def _respond(self, policy: Callable[[Send], Awaitable[Any]], send: Send) -> ai.ModelResponse:
        async def dump() -> Any:
            return [self._run.dump_response(await policy(send))]

        [stored] = await self.step("model", dump)
        return self._run.load_response(stored, has_run=self._has_run)

    async def _try_once(self, model: models.Model, send: Send) -> Any:
        self._failures.pop(id(_unwrapped(model)), None)
        try:
            return await self._respond(_without_retries, send)
        except Exception as error:
            may_pass = vars(error).pop(_IS_TRANSIENT, None)
            if may_pass is None:
                self._failures.clear()
            elif may_pass:
                del vars(error)["retry"]
                self._failures[id(_unwrapped(model))] = _Failure(model, send, error)
            raise


class RecordedModel(WrapperModel):
    """The model of one attempt of a request."""

    def __init__(self, wrapped: models.Model, request: Request) -> None:
        super().__init__(wrapped)
        self._request = request

    async def request(self, messages: Any, model_settings: Any, model_request_parameters: Any) -> Any:
        """Run or replay the step `model`."""
        return await self._request.ask(self.wrapped, (messages, model_settings, model_request_parameters))

    @contextlib.asynccontextmanager
    async def request_stream(
        self,
        messages: Any,
        model_settings: Any,
        model_request_parameters: Any,
        run_context: Any = None,  # noqa: ARG002
    ) -> AsyncIterator[Any]:
        """Only the handler inside the step sees the live stream. The run gets the stored response."""
        response = await self.request(messages, model_settings, model_request_parameters)
        yield models.CompletedStreamedResponse(
            response, model_request_parameters=model_request_parameters, replay_events=True
        )

    async def count_tokens(self, *positional: Any, **named: Any) -> Any:
        """Run or replay the step `count tokens`."""
        count = functools.partial(self.wrapped.count_tokens, *positional, **named)
        return await self._request.step("count tokens", functools.partial(_with_retries, count))


def _unwrapped(model: models.Model) -> models.Model:
    return _unwrapped(model.wrapped) if isinstance(model, WrapperModel) else model


async def _without_retries(send: Send) -> Any:
    try:
        return await send()
    except Exception as error:
        is_from_model = isinstance(error, _MODEL_ERRORS)
        vars(error)[_IS_TRANSIENT] = is_from_model and is_transient(error)
        if is_from_model:
            mark_final(error)
        raise


async def _with_retries(send: Send) -> Any:
    with planning_retries():
        return await send()


async def _stream(handler: Handler, ctx: ai.RunContext[Any], model: Any, arguments: tuple[Any, ...]) -> Any:
    """The same response that `request` would return."""
    async with model.request_stream(*arguments, ctx) as stream:
        await handler(ctx, stream)
        async for _ in stream:
            pass
    return stream.get()
