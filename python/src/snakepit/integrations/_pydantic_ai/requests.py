"""Runs the model requests of a workflow's agent as steps, whose keys never name a model.

Usually, a step waits out a provider's 429s and retries its other transient errors. But an agent with error
hooks, such as those of `ModelFallback`, must get its turn first. Then each model's step fails at once. If the
agent gives up, one more step tries those models in turn, and does all the waiting and retrying.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final, NamedTuple, cast

import pydantic_ai as ai
from pydantic_ai import models
from pydantic_ai.models.wrapper import WrapperModel

from snakepit._running import workflow_step
from snakepit._tools._durable import mark_final
from snakepit.integrations._pydantic_ai import effects, messages, outcomes, runs, telemetry
from snakepit.integrations._pydantic_ai.events import Handler
from snakepit.worker._workflows._step_session import StepSession

Send = Callable[[], Awaitable[Any]]

_MODEL_ERRORS: Final = (ai.ModelAPIError, ai.FallbackExceptionGroup)
# The attribute of an error that a step has left to the agent without retrying: whether it is transient.
# Steps of earlier releases have used up their retries instead.
_IS_TRANSIENT: Final = "snakepit_is_transient"


class _Failure(NamedTuple):
    send: Send
    error: Exception


class Request:
    """One request of a run, with its attempts on any number of models."""

    def __init__(self, ctx: ai.RunContext[Any], handler: Handler | None) -> None:
        # The messages can't identify it, because they have fresh timestamps in each replay.
        self._position = [ctx.agent and ctx.agent.name, ctx.prompt, ctx.run_step]
        self._listen = None if handler is None else functools.partial(_stream, handler, effects.isolated(ctx))
        self._defers_errors = effects.has_model_error_hooks(ctx)
        # By model name: the latest transient failures.
        self._failures: dict[str, _Failure] = {}
        self._has_just_failed = False
        self._has_run = False

    async def ask(self, model: models.Model, arguments: tuple[Any, ...]) -> Any:
        """Get a response from one model."""
        send: Send = functools.partial(model.request, *arguments)
        if self._listen is not None:
            send = functools.partial(self._listen, model, arguments)
        if self._defers_errors:
            return await self._try_once(f"{model.model_id} {model.base_url}", send)
        return await self._respond(functools.partial(_with_retries, send))

    def may_recover_from(self, error: Exception) -> bool:
        """Whether `wait_for_any` may help, after the agent has given up with this error."""
        is_from_models = self._has_just_failed or isinstance(error, ai.FallbackExceptionGroup)
        return is_from_models and bool(self._failures)

    async def wait_for_any(self) -> Any:
        """Get a response from the first model that recovers."""
        failures = list(self._failures.values())
        # If the models have only just failed, the first try just reports that, and so begins the pause.
        recent = [it.error for it in failures] if self._has_run else []

        async def ask_each() -> Any:
            errors = recent.copy()
            recent.clear()
            for failure in () if errors else failures:
                try:
                    return await failure.send()
                except _MODEL_ERRORS as error:
                    errors.append(error)
                    cast("StepSession", workflow_step.get()).discard_parts()
                if runs.is_ending():
                    break
            # The model that recovers first decides on the pause.
            errors.sort(key=lambda error: getattr(error, "retry_after", None) or 0)
            raise errors[0] if len(errors) == 1 else ai.FallbackExceptionGroup("All models failed", errors)

        return await self._respond(functools.partial(_with_retries, ask_each))

    async def step(self, name: str, send: Send) -> Any:
        """Run a step that a stop interrupts."""
        self._has_run = False

        async def request(agent: object, prompt: object, number: object) -> Any:  # noqa: ARG001
            self._has_run = True
            with effects.threads(are_allowed=True):
                return await send()

        try:
            return await runs.call_step(request, name, *self._position, on_stop="interrupt")
        finally:
            telemetry.report_step(has_run=self._has_run)

    async def _respond(self, send: Send) -> Any:
        async def dumped() -> Any:
            return messages.dump([await send()])

        [response] = messages.load(await self.step("model", dumped))
        if not self._has_run and isinstance(response, ai.ModelResponse):
            telemetry.discount(response)
        return response

    async def _try_once(self, model: str, send: Send) -> Any:
        async def once() -> Any:
            try:
                return await send()
            except _MODEL_ERRORS as error:
                vars(error)[_IS_TRANSIENT] = outcomes.is_transient(error)
                mark_final(error)
                raise

        self._has_just_failed = False
        try:
            return await self._respond(once)
        except Exception as error:
            self._has_just_failed = True
            is_transient = vars(error).pop(_IS_TRANSIENT, None)
            if is_transient is None:
                self._failures.clear()
            elif is_transient:
                del vars(error)["retry"]
                self._failures[model] = _Failure(send, error)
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


async def _with_retries(send: Send) -> Any:
    try:
        return await send()
    except Exception as error:
        outcomes.plan_retry(error)
        raise


async def _stream(handler: Handler, ctx: ai.RunContext[Any], model: Any, arguments: tuple[Any, ...]) -> Any:
    """The same response that `request` would return."""
    async with model.request_stream(*arguments, ctx) as stream:
        await handler(ctx, stream)
        async for _ in stream:
            pass
    return stream.get()
