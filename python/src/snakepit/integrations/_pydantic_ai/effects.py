"""What a step does to its run besides returning a value. It is stored with the result, and replayed with it.

pydantic-ai has no public way to observe some of this. The private attributes that we read are all in this
module, and only workflows require them. The conformance suite fails if a new version drops the event buffer.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import pkgutil
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any, Final, TypedDict

import pydantic_ai as ai
from pydantic_ai import _utils
from pydantic_ai.messages import CapabilityEvent, CustomEvent, EnqueuedMessagesEvent

from snakepit._tools._durable import shared_key
from snakepit.integrations._extras import is_older
from snakepit.integrations._pydantic_ai.deps import Change, Tracker, warn_of_unstored
from snakepit.integrations._pydantic_ai.fidelity import cannot_replay
from snakepit.integrations._pydantic_ai.results import UNSTORABLE, exact_copy

# Earlier versions lack some of the private names, and work only outside workflows.
_VERSION_MIN: Final = "2.84"
INCOMPATIBILITY_HINT: Final = f"pin pydantic-ai-slim=={_VERSION_MIN}.*, or upgrade both it and Snakepit"
_PRIVATE_NAMES: Final = (
    "pydantic_ai:RunContext._event_stream_buffer",
    "pydantic_ai:RunContext._output_submitter",
    "pydantic_ai:RunContext._run_state",
    "pydantic_ai:RunContext._tool_call",
    "pydantic_ai:AbstractToolset._explicit_id",
    "pydantic_ai.capabilities:AbstractCapability._has_on_model_request_error",
    "pydantic_ai._capability_state:CapabilityStateValues.snapshot",
    "pydantic_ai._utils._disable_threads",
    "pydantic_ai.durable_exec._toolset.guard_run_context",
    "pydantic_ai.durable_exec.replay_scope",
)
_MCP_SESSION_FIELDS: Final = (
    *("_exit_stack", "_server_info", "_server_capabilities", "_instructions", "_session_run_context"),
    *("_calling_run_contexts", "_cached_tools", "_cached_resources", "_cached_prompts"),
)


class Effects(TypedDict, total=False):
    """The effects of one step. Most steps have none."""

    deps: list[Change]
    # Whether `deps` may include the changes of parallel steps.
    overlaps: bool
    # What sub-agents have added to the run's usage.
    usage: ai.RunUsage
    events: list[Any]
    enqueued: list[Any]
    # Something that couldn't be stored, in words.
    lost: str


class Ledger:
    """Attributes the changes of one run to its steps. Of parallel steps, the next one to finish gets them."""

    def __init__(self, ctx: ai.RunContext[Any]) -> None:
        self.deps = Tracker(ctx.deps, shared_key())
        self._usage = ai.RunUsage()
        self._enqueued: set[str] = set()
        self._running = 0
        self._overlaps = False
        self._has_replayed_overlap = False

    def settle(self) -> None:
        """Note that the tool calls of a response have all ended."""
        self.deps.settle()
        self._has_replayed_overlap = False

    @contextlib.contextmanager
    def record(self, ctx: ai.RunContext[Any], step: str) -> Iterator[Effects]:
        """Run the code of a step. The effects are filled in when the block ends."""
        self._begin(ctx)
        effects = Effects()
        capability_state = _capability_state(ctx)
        self._running += 1
        try:
            with emitted_events(ctx) as events:
                yield effects
        finally:
            self._running -= 1
        if changes := self.deps.changes():
            warn_of_unstored(step, changes)
            effects["deps"] = changes
            effects["overlaps"] = self._overlaps
        usage = ctx.usage - self._usage
        self._usage = copy.deepcopy(ctx.usage)
        if usage.requests:
            effects["usage"] = usage
        if events:
            effects["events"] = _copies(events, effects)
        if enqueued := self._claim_enqueued(ctx):
            effects["enqueued"] = _copies(enqueued, effects)
        if _capability_state(ctx) != capability_state:
            effects["lost"] = "the state of a capability"

    def replay(self, ctx: ai.RunContext[Any], step: str, effects: Effects) -> None:
        """Repeat the effects of a step that an earlier attempt has run."""
        self.deps.replay(step, effects.get("deps", []))
        self._has_replayed_overlap |= effects.get("overlaps", False)
        if "usage" in effects:
            self.add_usage(ctx, effects["usage"])
        queue = [] if ctx.pending_messages is None else ctx.pending_messages
        if delivered := delivered_messages(effects.get("events", [])):
            ctx.messages.extend(delivered)
            queue[:] = [pending for pending in queue if pending.priority != "asap"]
        for pending in effects.get("enqueued", []):
            self._enqueued.add(pending.enqueue_id)
            queue.append(pending)
        for event in effects.get("events", []):
            _event_buffer(ctx).append(event)
        if "lost" in effects:
            hint = "use plain data or top-level data classes, and keep state in deps"
            cannot_replay(f"the step {step} couldn't store {effects['lost']}", hint=hint)

    def add_usage(self, ctx: ai.RunContext[Any], usage: ai.RunUsage) -> None:
        """Count replayed usage, without attributing it to the steps that are running."""
        ctx.usage.incr(usage)
        self._usage.incr(usage)

    def _begin(self, ctx: ai.RunContext[Any]) -> None:
        if self._has_replayed_overlap:
            problem = "a tool runs again, but a parallel one may have stored its changes to deps already"
            cannot_replay(problem, hint="pass sequential=True to tools that change deps")
        self._overlaps = self._running > 0
        if not self._running:
            self.deps.reset()
            self._usage = copy.deepcopy(ctx.usage)
            self._enqueued = {pending.enqueue_id for pending in ctx.pending_messages or ()}

    def _claim_enqueued(self, ctx: ai.RunContext[Any]) -> list[Any]:
        claimed = []
        for pending in ctx.pending_messages or ():
            author = getattr(pending, "_tool_call", None)
            if pending.enqueue_id not in self._enqueued and (not author or author[0] == ctx.tool_call_id):
                self._enqueued.add(pending.enqueue_id)
                claimed.append(pending)
        return claimed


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
    listener = _Listener(_event_buffer(ctx))
    waiters = getattr(_event_buffer(ctx), "waiters", [])
    waiters.append(listener)
    token = _listeners.set((*_listeners.get(), listener))
    try:
        yield listener.events
    finally:
        waiters.remove(listener)
        _listeners.reset(token)


def delivered_messages(events: list[Any]) -> list[ai.ModelMessage]:
    """The enqueued messages that a model request has added to the history."""
    return [it for event in events if isinstance(event, EnqueuedMessagesEvent) for it in event.messages]


def has_output_validators(ctx: ai.RunContext[Any]) -> bool:
    """Whether the agent checks its output with user code."""
    return bool(getattr(ctx.agent, "_output_validators", True))


def with_model_error_hooks(ctx: ai.RunContext[Any]) -> list[Any]:
    """The capabilities of the run that may recover from a model's error."""
    present: list[Any] = []
    if ctx.root_capability is not None:
        ctx.root_capability.apply(present.append)
    return [it for it in present if it._has_on_model_request_error]


def has_concurrency_limit(agent: object) -> bool:
    """Whether an agent has `max_concurrency`."""
    return getattr(agent, "_concurrency_limiter", None) is not None


def explicit_id(toolset: ai.AbstractToolset[Any]) -> str | None:
    """The id that the program has given to a toolset."""
    return toolset._explicit_id


def has_fixed_tools(toolset: Any) -> bool:
    """Whether the program has told an `MCPToolset` its tools."""
    return getattr(toolset, "_kept_tools", None) is not None


def with_own_session(toolset: Any) -> Any:
    """A copy of an `MCPToolset` that isn't connected. Over stdio, it shares the original's subprocess."""
    own = copy.copy(toolset)
    vars(own).pop("_enter_lock", None)
    vars(own).update(dict.fromkeys(_MCP_SESSION_FIELDS), _running_count=0, client=toolset.client.new())
    return own


async def end_idle_servers(toolset: Any) -> None:
    """End the subprocesses of an `MCPToolset`, which it keeps alive by default, unless they are in use."""
    outer = toolset.client.transport
    for transport in getattr(outer, "_transports", [outer]):
        if hasattr(transport, "_active_sessions"):
            # Whoever connects meanwhile waits for this lock, and then starts a new process.
            async with transport._connect_lock:
                if not transport._active_sessions:
                    await transport.close()


def redirect_events(ctx: ai.RunContext[Any], receive: Callable[[Any], None]) -> None:
    """Send what is emitted with an isolated context to a function."""

    class Buffer(list[Any]):
        append = staticmethod(receive)

    ctx._event_stream_buffer = Buffer()


@contextlib.contextmanager
def threads(*, are_allowed: bool) -> Iterator[None]:
    """Choose whether pydantic-ai runs sync functions on threads."""
    token = _utils._disable_threads.set(not are_allowed)
    try:
        yield
    finally:
        _utils._disable_threads.reset(token)


def isolated(ctx: ai.RunContext[Any]) -> ai.RunContext[Any]:
    """A copy of a context for a workflow's step. Methods that would change the run raise `UserError`."""
    # Older versions, which work outside workflows, may lack it.
    from pydantic_ai.durable_exec._toolset import guard_run_context

    return dataclasses.replace(
        guard_run_context(ctx, unit_noun="step", container_noun="workflow"),
        usage=copy.deepcopy(ctx.usage),
        messages=list(ctx.messages),
        _event_stream_buffer=[],
        _output_submitter=None,
    )


def run_state(ctx: ai.RunContext[Any]) -> object:
    """A value that changes if code adds a message, or sets the state of a capability."""
    return len(ctx.messages), len(ctx.pending_messages or ()), _capability_state(ctx)


def sent_arguments(ctx: ai.RunContext[Any]) -> dict[str, Any]:
    """The arguments of the current tool call, as the model or the approver has sent them."""
    return ctx._tool_call.args_as_dict() if ctx._tool_call else {}


def require_private_names() -> None:
    """Block the workflow if a name that it needs is missing. An exception would make it compensate."""
    if problem := incompatibility():
        cannot_replay(problem, hint=INCOMPATIBILITY_HINT)


def incompatibility() -> str:
    """Why workflows can't use the installed pydantic-ai; empty if they can."""
    if is_older(ai.__version__, _VERSION_MIN):
        return f"workflows need pydantic-ai {_VERSION_MIN} or later"
    missing = ", ".join(name for name in _PRIVATE_NAMES if not _exists(name))
    return f"pydantic-ai {ai.__version__} lacks {missing}" if missing else ""


def _exists(path: str) -> bool:
    owner_path, _, name = path.rpartition(".")
    try:
        owner = pkgutil.resolve_name(owner_path)
    except (ImportError, AttributeError):
        return False
    return hasattr(owner, name) or name in getattr(owner, "__dataclass_fields__", ())


def _event_buffer(ctx: ai.RunContext[Any]) -> list[Any]:
    return getattr(ctx, "_event_stream_buffer", [])


def _capability_state(ctx: Any) -> object:
    with contextlib.suppress(Exception):
        return ctx._run_state.snapshot()
    return None


def _copies(values: list[Any], effects: Effects) -> list[Any]:
    copies = [it for it in map(exact_copy, values) if it is not UNSTORABLE]
    if len(copies) < len(values):
        effects["lost"] = "an event or an enqueued message"
    return copies
