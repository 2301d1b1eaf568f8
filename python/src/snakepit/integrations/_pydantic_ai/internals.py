"""Every use of a private name of pydantic-ai or FastMCP. A worker doesn't start if one is missing."""

from __future__ import annotations

import contextlib
import copy
import functools
import pkgutil
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextvars import ContextVar
from typing import Any, Final

import pydantic_ai as ai
from pydantic_ai.messages import CapabilityEvent, CustomEvent, EnqueuedMessagesEvent

from snakepit.integrations._agent_steps import setting
from snakepit.integrations._private_names import require_names

_DISABLE_THREADS: Final = "pydantic_ai._utils:_disable_threads"
_GUARD_CONTEXT: Final = "pydantic_ai.durable_exec._toolset:guard_run_context"
_RECORD_USAGE: Final = "pydantic_ai._usage_attribution:record_usage"
# Each name, and what no public one can do.
_NAMES: Final = {
    _DISABLE_THREADS: "run a workflow's sync hooks without threads",
    _GUARD_CONTEXT: "refuse changes to the run inside a workflow's step",
    _RECORD_USAGE: "keep replayed tokens out of a run's span",
    "pydantic_ai:Agent._concurrency_limiter": "warn of a limit that a workflow can't wait for",
    "pydantic_ai:Agent._output_validators": "skip the step of an output that runs no code",
    "pydantic_ai:Agent._user_toolsets": "keep `async with agent` from connecting in a workflow",
    "pydantic_ai:RunContext._event_stream_buffer": "tell which step has emitted an event",
    "pydantic_ai:RunContext._output_submitter": "refuse `submit_output` inside a workflow's step",
    "pydantic_ai:RunContext._run_state": "notice that a step has changed a capability's state",
    "pydantic_ai:RunContext._tool_call": "key a tool's step by its arguments before validation",
    "pydantic_ai._capability_state:CapabilityStateValues.snapshot": "compare that state",
    "pydantic_ai._enqueue:PendingMessage._tool_call": "tell which tool has enqueued a message",
    "pydantic_ai._run_context:EventStreamBuffer.waiters": "see an event in the task that emits it",
    "pydantic_ai.capabilities:AbstractCapability._has_on_model_request_error": "let hooks see errors first",
    "pydantic_ai.models:StreamedResponse._finished": "tell a stream that was cut from one that wasn't read",
    "pydantic_ai.models:StreamedResponse._get_event_iterator": "merge tokens before the run gets them",
}
_MCP_NAMES: Final = {
    "pydantic_ai.mcp:MCPToolset._enter_lock": "give a run's session its own lock",
    "pydantic_ai.mcp:MCPToolset._explicit_id": "keep an id that is derived from the URL out of step keys",
    "pydantic_ai.mcp:MCPToolset._kept_tools": "skip the listing of tools that the program has declared",
    "pydantic_ai.mcp:MCPToolset._tools_cache_generation": "notice that a server's tools have changed",
    "fastmcp.client.transports:MCPConfigTransport._transports": "find the subprocesses of a configuration",
    "fastmcp.client.transports:StdioTransport._active_sessions": "end a subprocess only if it is idle",
    "fastmcp.client.transports:StdioTransport._connect_lock": "keep new sessions out meanwhile",
}
# These streams don't report a missing end themselves. Snowflake's extend OpenAI's, but have no end marker.
_ENDS_WITH_REASON: Final = ("openai", "groq", "huggingface", "bedrock", "cohere", "xai")
_resolve: Final = functools.cache(pkgutil.resolve_name)


def check(names: Mapping[str, str] = _NAMES) -> None:
    """Raise ImportError if a name is missing."""
    pins = "pydantic-ai-slim==2.86.* and, for MCP toolsets, fastmcp==4.2.*"
    require_names(names, library=f"pydantic-ai {ai.__version__} or FastMCP", pins=pins)


@functools.cache
def check_mcp() -> None:
    """The same for MCP toolsets, whose module is slow to import and needs FastMCP 4."""
    check(_MCP_NAMES)


# --- agents and models ---


def has_output_validators(agent: Any) -> bool:
    """Whether an agent checks its output with user code."""
    return bool(getattr(agent, "_output_validators", True))


def has_concurrency_limit(agent: Any) -> bool:
    """Whether an agent has `max_concurrency`."""
    return agent._concurrency_limiter is not None


def own_toolsets(agent: Any) -> list[ai.AbstractToolset[Any]]:
    """The list in which an agent keeps the toolsets that it was created with."""
    return getattr(agent, "_user_toolsets", [])


def has_model_error_hook(capability: Any) -> bool:
    """Whether a capability may recover from a model's error."""
    return bool(capability._has_on_model_request_error)


def is_cut(stream: Any) -> bool:
    """Whether a model's stream was read to its end, but lacks the provider's end marker."""
    modules = {it.__module__.removeprefix("pydantic_ai.models.").split(".")[0] for it in type(stream).__mro__}
    if not stream._finished or stream.state != "complete":
        return bool(stream._finished and stream.state == "incomplete")
    if "snowflake" in modules or modules.isdisjoint(_ENDS_WITH_REASON):
        return False
    if "finish_reason" in (stream.provider_details or {}):
        return False
    # Chat Completions fill in a missing reason, and ignore one in a chunk without a delta.
    is_chat = any(it.__name__ == "OpenAIStreamedResponse" for it in type(stream).__mro__)
    return bool(stream.finish_reason == ("stop" if is_chat else None))


def intercept(
    stream: Any,
    *,
    events: Callable[[AsyncIterator[Any]], AsyncIterator[Any]],
    response: Callable[[ai.ModelResponse], ai.ModelResponse],
    before_cancel: Callable[[], None],
) -> Callable[[], None]:
    """Pass a stream's events and its response so far through functions, unless it is being read already.

    Returns a function that undoes this, because the cycles would keep the response in memory.
    """
    read, get, cancel = stream._get_event_iterator, stream.get, stream.cancel

    async def cancel_both() -> None:
        before_cancel()
        await cancel()

    stream._get_event_iterator = lambda: events(read())
    stream.get = lambda: response(get())
    stream.cancel = cancel_both

    def restore() -> None:
        del stream._get_event_iterator, stream.get, stream.cancel

    return restore


def discount(usage: ai.RequestUsage) -> None:
    """Leave a replayed response out of the total on its run's span. Usage limits still count it."""
    _resolve(_RECORD_USAGE)(ai.RunUsage(), ai.RunUsage() - (ai.RunUsage() + usage))


def threads(*, are_allowed: bool) -> contextlib.AbstractContextManager[None]:
    """Choose whether pydantic-ai runs sync functions on threads."""
    return setting(_resolve(_DISABLE_THREADS), not are_allowed)


# --- the context of a run ---


def isolated(ctx: ai.RunContext[Any]) -> ai.RunContext[Any]:
    """A copy of a context for a workflow's step. Methods that would change the run raise `UserError`."""
    guarded: ai.RunContext[Any] = _resolve(_GUARD_CONTEXT)(ctx, unit_noun="step", container_noun="workflow")
    guarded.usage, guarded.messages = copy.copy(ctx.usage), list(ctx.messages)
    guarded._event_stream_buffer, guarded._output_submitter = [], None
    return guarded


def capability_state(ctx: Any) -> object:
    """A value that changes if code sets the state of a capability."""
    with contextlib.suppress(Exception):
        return ctx._run_state.snapshot()
    return None


def sent_arguments(ctx: ai.RunContext[Any]) -> dict[str, Any]:
    """The arguments of the current tool call, as the model or the approver has sent them."""
    return ctx._tool_call.args_as_dict() if ctx._tool_call else {}


def enqueuing_call(pending: Any) -> str | None:
    """The id of the tool call that has enqueued a message, if one has."""
    return pending._tool_call[0] if pending._tool_call else None


def event_buffer(ctx: Any) -> list[Any]:
    """The events that the run has yet to deliver."""
    return [] if ctx._event_stream_buffer is None else ctx._event_stream_buffer


def redirect_events(ctx: ai.RunContext[Any], receive: Callable[[Any], None]) -> None:
    """Send what is emitted with an isolated context to a function."""

    class Buffer(list[Any]):
        append = staticmethod(receive)

    ctx._event_stream_buffer = Buffer()


class _Listener:
    """Waits on a run's event buffer, which calls `set` from the task that has emitted an event.

    The public hook `on_event` runs later and in another task, and would make every run a streamed one.
    """

    def __init__(self, buffer: list[Any]) -> None:
        self.events: list[Any] = []
        self._buffer = buffer

    def set(self) -> None:
        event = self._buffer[-1]
        if self in _listeners.get() and isinstance(
            event, CustomEvent | CapabilityEvent | EnqueuedMessagesEvent
        ):
            self.events.append(event)


_listeners: Final[ContextVar[tuple[_Listener, ...]]] = ContextVar("snakepit_listeners", default=())


@contextlib.contextmanager
def emitted_events(ctx: ai.RunContext[Any]) -> Iterator[list[Any]]:
    """Collect the events that the code in the block emits."""
    listener = _Listener(event_buffer(ctx))
    waiters = getattr(event_buffer(ctx), "waiters", [])
    waiters.append(listener)
    token = _listeners.set((*_listeners.get(), listener))
    try:
        yield listener.events
    finally:
        waiters.remove(listener)
        _listeners.reset(token)


# --- MCP toolsets ---


def explicit_id(toolset: Any) -> str | None:
    """The id that the program has given to a toolset."""
    return toolset._explicit_id  # type: ignore[no-any-return]


def has_fixed_tools(toolset: Any) -> bool:
    """Whether the program has told a toolset its tools."""
    return toolset._kept_tools is not None


def count_tool_changes(toolset: Any) -> int:
    """How often the server has announced other tools, in any session of this toolset or its copies."""
    return int(toolset._tools_cache_generation)


def with_own_session(toolset: Any) -> Any:
    """A copy of a toolset that isn't connected. Over stdio, it shares the original's subprocess."""
    kind = _resolve("pydantic_ai.mcp:MCPToolset")
    fresh = kind(toolset.client.new(), id=toolset._explicit_id, tools=toolset._kept_tools)
    own = copy.copy(toolset)
    vars(own).pop("_enter_lock", None)
    # It keeps the options and the class, and gets the state of a new toolset.
    vars(own).update((name, it) for name, it in vars(fresh).items() if name == "client" or name[0] == "_")
    return own


async def end_idle_servers(toolset: Any) -> None:
    """End the subprocesses of a toolset, which it keeps alive by default, unless they are in use."""
    outer = toolset.client.transport
    for transport in getattr(outer, "_transports", [outer]):
        if hasattr(transport, "_connect_lock"):
            # Whoever connects meanwhile waits for this lock, and then starts a new process.
            async with transport._connect_lock:
                if not transport._active_sessions:
                    await transport.close()
