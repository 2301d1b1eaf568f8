"""The state of a watch with drafts. No IO."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from snakepit._client._ops import lists
from snakepit._client._ops.watches import JobsWatchState, WatchState
from snakepit._client._scope import Call, Scope, Steps
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._transport import _methods
from snakepit._values._change import Update, decode_update


class DraftsWatchState(JobsWatchState):
    """A watch that includes drafts, and perhaps jobs.

    Each stream sends its drafts from their start, so those of a broken stream are discarded first.
    """

    def __init__(
        self, scope: Scope, names: tuple[str, ...], *, initial: bool, after: int | None, jobs: bool
    ) -> None:
        super().__init__(scope, names, initial=initial, after=after)
        self._method = _methods.WATCH_WITH_JOBS if jobs else _methods.WATCH_VARIABLES
        # The latest update of each open draft, by its id.
        self._drafts: dict[str, Update] = {}

    def call(self) -> Call[Any]:
        """See `WatchState.call`."""
        call = super().call()
        call.request.drafts = True
        return call

    def stream_opened(self, index: int) -> Sequence[Update]:
        """See `WatchState.stream_opened`."""
        super().stream_opened(index)
        drafts, self._drafts = self._drafts, {}
        return [replace(draft, kind="discard", value=None) for draft in drafts.values()]

    def missing_items(self, message: Any) -> Steps[pb.Variable] | None:
        """See `WatchState.missing_items`."""
        return WatchState.missing_items(self, getattr(message, "update", message))

    def accept(self, message: Any) -> Update | list[Update]:
        """The updates to pass on."""
        self._reset_failures()
        change = getattr(message, "update", message)
        if change.HasField("draft"):
            return self._accept_draft(change)
        update = decode_update(change, self._scope.codec) if change is message else self._decode(message)
        if self._drafts and isinstance(update.value, list):
            for item in update.value:
                if isinstance(item, dict) and isinstance(item.get("id"), str):
                    self._drafts.pop(item["id"], None)
        if update.kind == "list_change":
            step, variable = change.list_step, replace(update.variable, value=None)
            update = replace(
                update,
                value=None,
                variable=variable,
                appended=update.value,
                removed=step.removed,
                dropped=step.dropped,
            )
        return self._hold(update)

    def _accept_draft(self, change: pb.VariableUpdate) -> Update:
        draft = change.draft
        part: dict[str, Any] | None = None
        if change.update_type == "draft":
            part = {"id": draft.id, "step": draft.step, "text": draft.text}
            if draft.HasField("data"):
                part["data"] = lists.decode([draft.data])[0]
        # Decoding the empty fields again for each token would take most of the time.
        previous = self._drafts.pop(draft.id, None) or decode_update(change, self._scope.codec)
        kind: Any = change.update_type
        update = replace(previous, kind=kind, name=draft.name, id=draft.id, value=part)
        if part is not None:
            self._drafts[draft.id] = update
        return update
