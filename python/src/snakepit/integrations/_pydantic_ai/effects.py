"""What a step does to its run besides returning a value. It is stored and replayed with the result."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any, TypedDict

import pydantic_ai as ai
from pydantic_ai.messages import EnqueuedMessagesEvent

from snakepit._tools._durable import shared_key
from snakepit.integrations._pydantic_ai import internals
from snakepit.integrations._pydantic_ai.deps import Change, Tracker, warn_of_unstored
from snakepit.integrations._pydantic_ai.fidelity import cannot_replay
from snakepit.integrations._pydantic_ai.results import UNSTORABLE, exact_copy
from snakepit.integrations._pydantic_ai.usage import Meter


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
        self.usage = Meter.of(ctx.usage)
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
        state = internals.capability_state(ctx)
        self._running += 1
        try:
            with internals.emitted_events(ctx) as events, self.usage.measuring() as usage:
                yield effects
        finally:
            self._running -= 1
        if changes := self.deps.changes():
            warn_of_unstored(step, changes)
            effects["deps"] = changes
            effects["overlaps"] = self._overlaps
        if usage.requests:
            effects["usage"] = usage
        if events:
            effects["events"] = _copies(events, effects)
        if enqueued := self._claim_enqueued(ctx):
            effects["enqueued"] = _copies(enqueued, effects)
        if internals.capability_state(ctx) != state:
            effects["lost"] = "the state of a capability"

    def replay(self, ctx: ai.RunContext[Any], step: str, effects: Effects) -> None:
        """Repeat the effects of a step that an earlier attempt has run."""
        self.deps.replay(step, effects.get("deps", []))
        self._has_replayed_overlap |= effects.get("overlaps", False)
        if "usage" in effects:
            self.usage.add(effects["usage"])
        queue = [] if ctx.pending_messages is None else ctx.pending_messages
        if delivered := delivered_messages(effects.get("events", [])):
            ctx.messages.extend(delivered)
            queue[:] = [pending for pending in queue if pending.priority != "asap"]
        for pending in effects.get("enqueued", []):
            self._enqueued.add(pending.enqueue_id)
            queue.append(pending)
        for event in effects.get("events", []):
            internals.event_buffer(ctx).append(event)
        if "lost" in effects:
            hint = "use plain data or top-level data classes, and keep state in deps"
            cannot_replay(f"the step {step} couldn't store {effects['lost']}", hint=hint)

    def _begin(self, ctx: ai.RunContext[Any]) -> None:
        if self._has_replayed_overlap:
            problem = "a tool runs again, but a parallel one may have stored its changes to deps already"
            cannot_replay(problem, hint="pass sequential=True to tools that change deps")
        self._overlaps = self._running > 0
        if not self._running:
            self.deps.reset()
            self._enqueued = {pending.enqueue_id for pending in ctx.pending_messages or ()}

    def _claim_enqueued(self, ctx: ai.RunContext[Any]) -> list[Any]:
        claimed = []
        for pending in ctx.pending_messages or ():
            author = internals.enqueuing_call(pending)
            if pending.enqueue_id not in self._enqueued and author in (None, ctx.tool_call_id):
                self._enqueued.add(pending.enqueue_id)
                claimed.append(pending)
        return claimed


def delivered_messages(events: list[Any]) -> list[ai.ModelMessage]:
    """The enqueued messages that a model request has added to the history."""
    return [it for event in events if isinstance(event, EnqueuedMessagesEvent) for it in event.messages]


def _copies(values: list[Any], effects: Effects) -> list[Any]:
    copies = [it for it in map(exact_copy, values) if it is not UNSTORABLE]
    if len(copies) < len(values):
        effects["lost"] = "an event or an enqueued message"
    return copies
