"""Commits: several changes of a session in one step. Also small changes and reads of shared values."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from typing import Any, Final

from snakepit._client._draft import Draft
from snakepit._client._ops import jobs, lists, variables
from snakepit._client._scope import Call, Scope, Steps
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._transport import _methods
from snakepit.errors import Conflict, SnakepitError, VariableNotFoundError

# Transactions are given up after this running time in all attempts together.
RUNNING_MAX_S: Final = 5.0


class Attempts:
    """Decides whether a transaction runs again after a conflict, and when."""

    def __init__(self) -> None:
        self._pauses = variables.conflict_delays()
        self._running_s = 0.0
        self._began = time.monotonic()

    def begin(self) -> None:
        """Begin an attempt."""
        self._began = time.monotonic()

    def pause_s(self, conflict: Conflict) -> float:
        """The time to the next attempt. Raises the conflict if there is none."""
        self._running_s += time.monotonic() - self._began
        if self._running_s > RUNNING_MAX_S:
            raise conflict
        return next(self._pauses)


def commit(draft: Draft) -> Steps[None]:
    """Write all changes of a transaction, or raise Conflict."""
    request = draft.request()
    draft.refuse_lost_changes()
    if request is not None:
        draft.is_sent = True
        try:
            if draft.has_jobs:
                yield draft.scope.call(_methods.COMMIT_JOBS, request, lambda _: None)
            else:
                yield draft.scope.call(_methods.COMMIT, request, lambda response: response)
        except Conflict:
            draft.is_outdated = True
            raise
        except SnakepitError as error:
            if draft.has_jobs:
                # If the first job exists, the whole transaction has taken effect.
                jobs.name_unknown_job(error, jobs.Address(draft.scope, request.submits[0].name))
            raise


def add(scope: Scope, name: str, amount: float) -> Steps[Any]:
    """Add a number to a variable. Returns the sum."""
    draft = Draft(scope)
    draft.add(name, amount)
    changed = yield _change(draft, name)
    return scope.decode(changed[name].sum, b"")


def extend(
    scope: Scope,
    name: str,
    items: Iterable[Any],
    *,
    expected_length: int | None = None,
    keep_last: int | None = None,
) -> Steps[int]:
    """Add items to the end of a list, and drop all but the last `keep_last`. Returns its length."""
    draft = Draft(scope)
    draft.extend(name, items, keep_last)
    changed = yield _change(draft, name, expected_length=expected_length)
    return int(changed[name].length)


def last(scope: Scope, name: str, count: int) -> Steps[list[Any]]:
    """The last items of a list, in their order."""
    if count <= 0:
        return []
    try:
        tail = yield from lists.tail(scope, name, count)
    except VariableNotFoundError:
        return []
    return lists.decode(tail.items)


def pop_last(scope: Scope, name: str) -> Call[list[Any]]:
    """Remove the last item of a list, and return it, if there is one."""
    request = sessions.CommitRequest(session_id=scope.id)
    change = request.changes.add(name=name)
    change.list.remove_last, change.list.return_removed = 1, True
    return scope.call(
        _methods.COMMIT,
        request,
        lambda response: [scope.decode(item, b"") for item in response.changed[name].removed],
    )


def only_item(name: str, items: list[Any]) -> Any:
    """The item that was removed. Raises IndexError if there was none."""
    if not items:
        raise IndexError(f"the list {name} is empty")
    return items[0]


def _change(
    draft: Draft, name: str, *, expected_length: int | None = None
) -> Call[Mapping[str, sessions.Changed]]:
    request = draft.request() or sessions.CommitRequest(session_id=draft.scope.id)
    if not request.changes:
        request.changes.add(name=name).list.SetInParent()
    if expected_length is not None:
        change = request.changes[0]
        end = change.trimmed_list.list if change.HasField("trimmed_list") else change.list
        end.expected_length = expected_length
    return draft.scope.call(_methods.COMMIT, request, lambda response: response.changed)


def setdefault(scope: Scope, name: str, value: Any) -> Steps[Any]:
    """The value. If the variable does not exist, create it."""
    while True:
        try:
            current = yield from variables.variable(scope, name, bypass_cache=True)
            return current.value
        except VariableNotFoundError:
            pass
        try:
            yield variables.create(scope, name, value)
        except Conflict:
            continue
