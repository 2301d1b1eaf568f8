"""The state of a watch that survives the death of its node: its next request and its position. No IO.

A broken watch resumes after the last update that was passed on, so that no update is lost or repeated.
Initial values are different, because nothing marks the last of them. If the stream breaks before the first
change, the missing initial values are read from the variables' history, as they were when the stream began.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from snakepit._client._ops import jobs, lists, variables
from snakepit._client._scope import Call, Page, Scope, Steps
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._transport import _attempts, _methods, _status
from snakepit._transport._attempts import ATTEMPT_TIMEOUT_S
from snakepit._values._change import Update, Version, decode_update
from snakepit._values._variable import Variable, decode_variable
from snakepit.errors import Denied, FellBehind, SnakepitError, Unavailable, VariableNotFoundError

INITIAL: Final = "initial_value"
# The kinds of updates that have a value.
_WITH_VALUE: Final = frozenset((INITIAL, "value_change", "rollback", "registered", "constraint_change"))


class WatchState:
    """The state of one watch. After `budget_s` seconds without a working node, it gives up."""

    # A watch continues when its stream ends.
    ends: Final = False
    _method: _methods.Method[Any, Any] = _methods.WATCH_VARIABLES

    def __init__(
        self,
        scope: Scope,
        names: tuple[str, ...],
        *,
        initial: bool,
        after: int | None,
        budget_s: float = _attempts.TIMEOUT_S,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._scope = scope
        self._names = names
        self._position = after or 0
        self._index = 0
        self._known_index = 0
        # Initial values can arrive until the first change.
        self._initial = initial and not after
        self._delivered: dict[str, int] = {}
        self._held: list[Update] = []
        self._budget_s = budget_s
        self._clock = clock
        self._attempt = 0
        self._failing_since: float | None = None
        self._error: SnakepitError | None = None
        self._opened_at: float | None = None
        # Whether the last stream needed an unreachable archive. Then only an update shows that a node works.
        self._needs_archive = False

    @property
    def position(self) -> int:
        """The position of the last update that was passed on; 0 before the first update."""
        return self._position

    @property
    def needs_initial_values(self) -> bool:
        """Whether `missing_initial_values` must run before the watch can continue."""
        return self._initial and self._position > 0

    def call(self) -> Call[Any]:
        """The request that continues the watch."""
        request = pb.WatchVariablesRequest(
            session_id=self._scope.id,
            variable_identifiers=self._names,
            include_initial_values=self._initial and not self._position,
            after_position=self._position,
            after_index=0 if self._position or self._initial else self._index,
            known_index=self._known_index,
        )
        return self._scope.call(self._method, request, lambda message: message)

    def stream_opened(self, index: int) -> Sequence[Update]:
        """Called when a node accepts the watch. Returns the updates that come before those of its stream.

        `index` is the log index at which it begins, 0 if unknown.
        """
        self._opened_at = self._clock()
        if index:
            if not self._needs_archive:
                self._reset_failures()
            self._index = self._index or index
            self._known_index = max(self._known_index, index)
        return ()

    def missing_items(self, message: Any) -> Steps[pb.Variable] | None:
        """The steps that must run before `accept`, if the update lacks the items of a long list."""
        if message.update_type in _WITH_VALUE and lists.is_unsent(message.variable):
            return lists.complete(self._scope, message.variable)
        return None

    def accept(self, message: Any) -> Update | list[Update] | None:
        """The update to pass on; None if it was passed on before."""
        self._reset_failures()
        update = decode_update(message, self._scope.codec)
        self._known_index = max(self._known_index, update.raft_index)
        if update.kind == INITIAL:
            if self._delivered.get(update.id) == update.version:
                return None
            self._delivered[update.id] = update.version
            self._position = max(self._position, update.position)
            return update
        if update.position and update.position <= self._position:
            return None
        self._position = update.position
        self._initial = False
        self._delivered.clear()
        return update

    def delay_after(self, error: SnakepitError | None) -> float:
        """The delay in seconds before the next attempt. `error` is None if the stream ended without an error.

        Raises the error if it ends the watch, or if no node worked for too long.
        """
        if isinstance(error, FellBehind):
            error.position = self._position or error.position
            raise error
        if error is not None and not _status.is_resumable(error):
            raise error
        now = self._clock()
        self._needs_archive = error is not None and error.reason == "archived"
        was_stable = self._opened_at is not None and now - self._opened_at > ATTEMPT_TIMEOUT_S
        if was_stable and not self._needs_archive:
            self._reset_failures()
        self._opened_at = None
        self._error = _status.error_to_report(self._error, error)
        if self._failing_since is None:
            self._failing_since = now
        elif now - self._failing_since >= self._budget_s:
            raise self._error or Unavailable("the nodes keep closing the watch")
        self._attempt += 1
        return 0.0 if self._attempt == 1 else _attempts.backoff_s(self._attempt, 1)

    def missing_initial_values(self) -> Steps[list[Update]]:
        """The initial values that the broken stream did not deliver, as they were when it began."""
        updates: list[Update] = []
        for found in (yield from variables.list_without_values(self._scope)):
            variable = decode_variable(found, self._scope.codec)
            is_watched = not self._names or variable.name in self._names or variable.id in self._names
            if not is_watched or variable.id in self._delivered:
                continue
            version = yield from self._version_at_start(variable)
            if version is not None:
                updates.append(_initial(variable, version, self._position))
        # From now on, the stream contains only changes.
        self._initial = False
        self._delivered.clear()
        return updates

    def _version_at_start(self, variable: Variable) -> Steps[Version | None]:
        """The version at the watch's position; None if the variable did not exist or may not be read."""
        next_page: Call[Page[Version]] | None = variables.history(
            self._scope, variable.id, limit=None, before=0
        )
        try:
            while next_page is not None:
                page: Page[Version] = yield next_page
                for version in page.items:
                    if version.position <= self._position:
                        return version
                next_page = page.next_page
        except (VariableNotFoundError, Denied):
            pass
        return None

    def _reset_failures(self) -> None:
        self._attempt = 0
        self._failing_since = self._error = None


class JobsWatchState(WatchState):
    """A watch that includes jobs. It holds back its initial updates until the last one, which has a position.

    After a break they begin again, without the jobs that have succeeded meanwhile. The caller would never
    learn that those have ended.
    """

    _method: _methods.Method[Any, Any] = _methods.WATCH_WITH_JOBS

    def call(self) -> Call[Any]:
        """See `WatchState.call`."""
        self._held = []
        return super().call()

    def missing_items(self, message: Any) -> Steps[pb.Variable] | None:
        """See `WatchState.missing_items`."""
        return super().missing_items(message.update)

    def accept(self, message: Any) -> Update | list[Update]:
        """The updates to pass on."""
        self._reset_failures()
        return self._hold(self._decode(message))

    def _decode(self, message: Any) -> Update:
        update = decode_update(message.update, self._scope.codec)
        if not message.HasField("job"):
            return update
        job = jobs.status_of(message.job)
        return replace(update, name=job.name, id=job.id, job=job)

    def _hold(self, update: Update) -> list[Update]:
        self._held.append(update)
        if not update.position:
            return []
        self._position, self._initial = update.position, False
        self._known_index = max(self._known_index, update.raft_index)
        held, self._held = self._held, []
        return held


def _initial(variable: Variable, version: Version, position: int) -> Update:
    return Update(
        kind=INITIAL,
        name=variable.name,
        id=variable.id,
        value=version.value,
        version=version.version,
        position=position,
        time=version.time,
        variable=replace(variable, value=version.value, version=version.version, updated_at=version.time),
        source="",
        metadata=version.metadata,
        dependents=variable.dependents,
        cause=version.cause,
        raft_index=0,
    )
