"""What `SnakepitSteps` does for one run, in every kind of job."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextvars import ContextVar
from typing import Any, Final, NoReturn, Protocol

import pydantic_ai as ai
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering
from pydantic_ai.exceptions import ToolFailed, ToolFailedError, ToolRetryError
from pydantic_ai.models import Model
from pydantic_ai.models.wrapper import WrapperModel

from snakepit._running import workflow_body
from snakepit.integrations._agent_steps import setting
from snakepit.integrations._providers import IncompleteStream, check_finish_reason, mark_retry, plan_retry
from snakepit.integrations._pydantic_ai import internals, messages
from snakepit.integrations._run_inputs import RunInputs
from snakepit.integrations._waits_in_place import Waits

Handler = Callable[[ai.RunContext[Any], AsyncIterable[Any]], Awaitable[None]]

# With these exceptions, user code answers the agent. So they are results, which a replay must repeat.
SIGNALS: Final = (
    ai.ModelRetry,
    ToolFailed,
    ToolRetryError,
    ToolFailedError,
    ai.ApprovalRequired,
    ai.CallDeferred,
)
_ACCEPT: Final = "pass SnakepitSteps(require_stream_end=False)"


class Options(Protocol):
    """The fields of `SnakepitSteps`."""

    event_stream_handler: Handler | None
    ignore: Collection[str]
    require_stream_end: bool


class Call:
    """A call of a tool or of output code, inside a step. Its outcome is stored as a name and a value."""

    def __init__(self, name: str, ctx: ai.RunContext[Any], function: Callable[[], Awaitable[Any]]) -> None:
        self.name, self._function = name, function
        outer, response = running_call.get(), last_response(ctx)
        # The `deps` that parallel tools may be changing while it runs.
        self.contended: tuple[object, ...] = outer.contended if outer else ()
        if response is not None and len(response.tool_calls) > 1:
            self.contended += (ctx.deps,)
        self.has_run = False
        self.value: Any = None
        self.signal: Exception | None = None
        # In a workflow: what is stored beside the outcome.
        self.extras: dict[str, Any] = {}
        # False if it began under an earlier release, which has left its sub-agents alone.
        self.follows_sub_agents = True
        # Ends a workflow's step, even if its code catches the error.
        self.refusal: Exception | None = None

    async def run(self, *, follows_sub_agents: bool) -> tuple[str, Any]:
        """Call the function."""
        self.has_run, self.follows_sub_agents = True, follows_sub_agents
        try:
            with setting(running_call, self):
                self.value = await self._function()
        except SIGNALS as signal:
            self.signal = signal
            return _outcome_of(signal)
        finally:
            if self.refusal is not None:
                raise self.refusal
        return "returned", self.value


running_call: Final[ContextVar[Call | None]] = ContextVar("snakepit_agent_call", default=None)
# The options of the enclosing run. A sub-agent without its own `SnakepitSteps` inherits them.
outer_options: Final[ContextVar[Options | None]] = ContextVar("snakepit_agent_options", default=None)


class Run(AbstractCapability[Any]):
    """Judges the answers and errors of models. Each subclass adds the steps of one engine."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self._inputs: RunInputs | None = None

    def get_wrapper_model(self, model: Model) -> Model:
        """Refuse half an answer."""
        return _WholeAnswers(model, requires_end=self.options.require_stream_end)

    async def on_run_error(self, ctx: ai.RunContext[Any], *, error: BaseException) -> NoReturn:  # noqa: ARG002
        """Tell the job whether and when to try again. The errors of streams bypass `wrap_model_request`."""
        if running_call.get() is not None:
            mark_retry(error)
        elif workflow_body.get() is None:
            plan_retry(error)
        raise error

    def begin_request(self, ctx: ai.RunContext[Any]) -> None:
        """Note the run's inputs before its first request."""
        if self._inputs is not None:
            return
        # The outer run has compared these, and a replay may find other changes of its tools in them.
        is_shared = (call := running_call.get()) is not None and any(it is ctx.deps for it in call.contended)
        self._inputs = RunInputs(
            history=_content(ctx.messages),
            deps=None if is_shared else ctx.deps,
            ignore=self.options.ignore,
            option="SnakepitSteps(ignore=[{}])",
        )

    def dump_response(self, response: ai.ModelResponse) -> dict[str, Any]:
        """What a model's step stores."""
        return {**messages.dump([response])[0], "inputs": self._inputs and self._inputs.stored}

    def load_response(self, stored: Any, *, has_run: bool) -> ai.ModelResponse:
        """Undo `dump_response`. Blocks the job if the response answers another run."""
        [response] = messages.load([stored])
        assert isinstance(response, ai.ModelResponse) and self._inputs is not None  # noqa: S101, PT018
        if not has_run:
            self._inputs.check(stored.get("inputs"))
            internals.discount(response.usage)
        return response


class WaitingInPlace(AbstractCapability[Any]):
    """For a run inside a tool or a workflow's step, which a suspended job would run again."""

    _waits: Waits

    def get_ordering(self) -> CapabilityOrdering:
        """Let fallbacks see an error first."""
        return CapabilityOrdering(position="outermost")

    async def before_model_request(self, ctx: ai.RunContext[Any], request_context: Any) -> Any:  # noqa: ARG002
        """Each request has its own limit."""
        self._waits = Waits()
        return request_context

    async def on_model_request_error(self, *_: Any, error: Exception, **__: Any) -> NoReturn:
        """Try again after the provider's pause."""
        if not self._waits.plan(error):
            raise error
        await self._waits.pause_async()
        raise ai.RetryModelRequest


def last_response(ctx: ai.RunContext[Any]) -> ai.ModelResponse | None:
    """The model's latest response."""
    return next((it for it in reversed(ctx.messages) if isinstance(it, ai.ModelResponse)), None)


def position_of(ctx: ai.RunContext[Any]) -> list[Any]:
    """The key of a request. If its messages were part of it, a new timestamp would ask the model again."""
    return [ctx.agent and ctx.agent.name, ctx.prompt, ctx.run_step]


def has_output_code(ctx: ai.RunContext[Any], output_context: Any) -> bool:
    """Whether an output goes through a function or validators, which then run as a step."""
    return bool(output_context.has_function) or internals.has_output_validators(ctx.agent)


def deliver(outcome: str, value: Any) -> Any:
    """Return a stored value, or raise a stored signal."""
    match outcome:
        case "retry":
            raise ai.ModelRetry(value)
        case "failed":
            raise ToolFailed(value)
        case "needs approval":
            raise ai.ApprovalRequired(value)
        case "deferred":
            raise ai.CallDeferred(**value)
    return value


def _outcome_of(signal: Exception) -> tuple[str, Any]:
    if isinstance(signal, ai.ApprovalRequired):
        return "needs approval", signal.metadata
    if isinstance(signal, ai.CallDeferred):
        return "deferred", {key: value for key, value in vars(signal).items() if key in ("metadata", "kind")}
    text = str(signal if hasattr(signal, "message") else signal.__cause__)
    return "retry" if isinstance(signal, ai.ModelRetry | ToolRetryError) else "failed", text


def _content(history: Sequence[ai.ModelMessage]) -> list[Any]:
    """What the participants have said. An agent's own prompts may change while jobs are open."""
    return [
        [part.part_kind, *(getattr(part, name, None) for name in ("tool_name", "args", "content"))]
        for message in history
        for part in message.parts
        if part.part_kind in ("user-prompt", "text", "tool-call", "tool-return")
        or (part.part_kind == "system-prompt" and message.run_id is None)
    ]


class _WholeAnswers(WrapperModel):
    """Fails a response that is aborted or lacks its end, as a broken connection would."""

    def __init__(self, wrapped: Model, *, requires_end: bool) -> None:
        super().__init__(wrapped)
        self._requires_end = requires_end

    async def request(self, *positional: Any, **named: Any) -> ai.ModelResponse:
        # Some clients stream long responses by themselves.
        response = await self.wrapped.request(*positional, **named)
        self._check(response, is_cut=response.state == "incomplete")
        return response

    @contextlib.asynccontextmanager
    async def request_stream(self, *positional: Any, **named: Any) -> AsyncIterator[Any]:
        async with self.wrapped.request_stream(*positional, **named) as stream:
            yield stream
        self._check(stream, is_cut=internals.is_cut(stream))

    def _check(self, response: Any, *, is_cut: bool) -> None:
        check_finish_reason((response.provider_details or {}).get("finish_reason"))
        if is_cut and self._requires_end:
            raise IncompleteStream(_ACCEPT)
