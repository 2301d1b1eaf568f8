"""The reads and changes of one attempt of a transaction. Nothing here sends requests."""

from __future__ import annotations

import contextlib
import pickle
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from numbers import Integral, Real
from typing import Any, Final, Protocol

from google.protobuf.any_pb2 import Any as AnyMessage

from snakepit._client import _lost_changes
from snakepit._client._ops import batches, jobs, submits
from snakepit._client._ops.submits import JobOptions
from snakepit._client._ops.variables import NO_DEFAULT
from snakepit._client._scope import Scope, Steps
from snakepit._client._sent_values import Sent
from snakepit._client._snapshot import Snapshot
from snakepit._client._traces import is_ours
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._values import _encoding
from snakepit.errors import Invalid, Refused, VariableNotFoundError

_MISSING: Final = object()
# The file of the methods that a transaction inherits as a mapping.
_MIXINS: Final = Mapping.items.__code__.co_filename
# No list is longer, and the number fits into a request.
_KEEP_MAX: Final = 2**62
# Python can add to some of these, or iterate over them, but nodes take them neither for numbers nor lists.
_OTHER_TYPES: Final = (type(None), bool, str, bytes, dict)
_WAIT_FOR_THREADS: Final = "wait for threads and tasks before the function returns"


# Once a draft has it, it is never changed. But a frozen one takes several times as long to create.
@dataclass(slots=True)
class Written:
    """The changes of one variable: a deletion, and then a `value`, an `amount`, or `items` and `keep`."""

    at: str = ""
    deleted: bool = False
    value: tuple[AnyMessage, bytes | None] | None = None
    amount: AnyMessage | None = None
    items: Sequence[AnyMessage] = ()
    keep: int | None = None

    @property
    def replaces(self) -> bool:
        """Whether the stored value no longer matters."""
        return self.deleted or self.value is not None

    @property
    def creates(self) -> bool:
        """Whether the variable exists afterwards, even if it is missing before."""
        return self.value is not None or self.amount is not None or bool(self.items)


_NOTHING: Final = Written()
# One change of a variable, without the earlier ones, or one submitted job.
Operation = tuple[str, Written] | sessions.Submit


class Observer(Protocol):
    """Follows the transaction of a job, so that its steps can store their operations."""

    def note_read(self, name: str) -> None:
        """Called when the program gets a variable's value."""

    def note_operation(self, operation: Operation) -> None:
        """Called just before an operation is applied. An exception prevents it."""


class Draft:
    """What a transaction has read and changed.

    The methods that return steps may send requests, and must run one after the other.
    """

    __slots__ = (
        "_copies",
        "_has_ended",
        "_scope",
        "_snapshot",
        "_submits",
        "_written",
        "is_sent",
        "observer",
    )

    def __init__(
        self, scope: Scope, values: Mapping[str, Any] | None = None, sent: Sent | None = None
    ) -> None:
        """With `values`, the session consists of them, and no request is necessary."""
        self._scope = scope
        self._snapshot = Snapshot(scope, values, sent)
        self._written: dict[str, Written] = {}
        self._submits: list[sessions.Submit] = []
        self._has_ended = False
        # Whether this process has sent the commit, so that its jobs may exist.
        self.is_sent = False
        self.observer: Observer | None = None
        # Created when a list or a map is handed out.
        self._copies: _lost_changes.Copies | None = None

    @property
    def scope(self) -> Scope:
        """The session."""
        return self._scope

    @property
    def snapshot(self) -> Snapshot:
        """The variables as they were read, without the transaction's changes."""
        return self._snapshot

    @property
    def is_outdated(self) -> bool:
        """Whether another writer was faster, so that the attempt cannot be committed."""
        return self._snapshot.is_outdated

    @is_outdated.setter
    def is_outdated(self, is_outdated: bool) -> None:
        self._snapshot.is_outdated = is_outdated

    def before_request(self) -> None:
        """Note that a tool's call sends a request. Raises Conflict if it has read uncommitted changes."""
        self._snapshot.before_request()

    # --- reads ---

    def is_at_hand(self, name: str) -> bool:
        """Read a variable for `value`, unless that needs a request. This counts as a step."""
        return (name in self._written and self._written[name].replaces) or self._snapshot.is_at_hand(name)

    def get(self, name: str, default: Any = NO_DEFAULT) -> Steps[Any]:
        """The value that the transaction sees. Raises VariableNotFoundError if there is no default."""
        if not self._written.get(name, _NOTHING).replaces:
            yield from self._snapshot.variable(name)
        return self.value(name, default)

    def value(self, name: str, default: Any) -> Any:
        """The result of `get` for a variable that is at hand."""
        value = self._hand_out(name, self._snapshot.found(name))
        if value is not _MISSING:
            return value
        if default is NO_DEFAULT:
            raise VariableNotFoundError(f"Variable not found: {name}")
        self._watch_own(name, default)
        return default

    def get_many(self, names: tuple[str, ...], default: Any = NO_DEFAULT) -> Steps[dict[str, Any]]:
        """The values of all names, read together. Without a default, all must exist."""
        yield from self._snapshot.load(names)
        if default is NO_DEFAULT and (missing := [name for name in names if not self._exists(name)]):
            raise batches.not_found(dict.fromkeys(missing))
        values: dict[str, Any] = {}
        for name in names:
            values[name] = yield from self.get(name, default)
        return values

    def peek(self, name: str, default: Any) -> Steps[Any]:
        """The value, which may change before the commit without a conflict."""
        value = self._hand_out(name, (yield from self._snapshot.peek(name)))
        return default if value is _MISSING else value

    def last(self, name: str, count: int) -> Steps[list[Any]]:
        """The last items of a list, in their order. A missing list counts as empty."""
        if count <= 0:
            return []
        stored: list[Any] = []
        if not self._written.get(name, _NOTHING).replaces:
            stored = yield from self._snapshot.last(name, count)
        if self.observer is not None:
            self.observer.note_read(name)
        # Another task or thread may have changed the variable meanwhile.
        written = self._written.get(name, _NOTHING)
        if written.amount is not None:
            raise Invalid(f"variable {name} is a number, not a list")
        if written.value is not None:
            stored = _as_list(name, self._scope.codec.decode(*written.value))
        items = self._with_items([] if written.deleted and not written.value else stored, written)[-count:]
        if any(type(item) in (list, dict) for item in items):
            # A pickle is the quickest deep copy.
            original = partial(pickle.loads, pickle.dumps(items))
            self._copies = self._copies or _lost_changes.Copies(self._scope.codec)
            self._copies.watch(name, items, original, _place(), is_slice=True)
        return items

    def exists(self, name: str) -> Steps[bool]:
        """Whether the variable exists. The items of a long list are not read."""
        if not self._written.get(name, _NOTHING).replaces:
            yield from self._snapshot.load((name,))
        return self._exists(name)

    def names(self) -> Steps[list[str]]:
        """The names of all variables, in order. Afterwards, every change of the session is a conflict."""
        stored = yield from self._snapshot.names()
        return [name for name in sorted({*stored, *self._written}) if self._exists(name)]

    def _exists(self, name: str) -> bool:
        written = self._written.get(name, _NOTHING)
        return written.creates or (self._snapshot.has(name) and not written.deleted)

    def _hand_out(self, name: str, variable: pb.Variable | None) -> Any:
        """A new copy of the value for the program."""
        if self.observer is not None:
            self.observer.note_read(name)
        written = self._written.get(name, _NOTHING)
        value = self._current(name, variable, written)
        self._watch(name, value, variable, written)
        return value

    def _watch(self, name: str, copy: Any, variable: pb.Variable | None, written: Written) -> None:
        # Arrays are read-only.
        if type(copy) in (list, dict):
            self._copies = self._copies or _lost_changes.Copies(self._scope.codec)
            self._copies.watch(name, copy, partial(self._current, name, variable, written), _place())

    def _watch_own(self, name: str, value: Any) -> None:
        """Watch a value that can't be decoded from the variable again."""
        if type(value) in (list, dict):
            codec = self._scope.codec
            self._copies = self._copies or _lost_changes.Copies(codec)
            # A default need not be storable.
            with contextlib.suppress(Invalid):
                original = partial(codec.decode, *codec.encode(value))
                self._copies.watch(name, value, original, _place())

    def _current(self, name: str, variable: pb.Variable | None, written: Written) -> Any:
        """A new copy of the value with the changes of this transaction."""
        codec = self._scope.codec
        if written.value is not None:
            return codec.decode(*written.value)
        value: Any = _MISSING
        if variable is not None and not written.deleted:
            value = codec.decode(variable.value, variable.binary_value or None)
        if written.amount is not None:
            return (0 if value is _MISSING else _as_number(name, value)) + codec.decode(written.amount)
        if written.items or (written.keep is not None and value is not _MISSING):
            return self._with_items([] if value is _MISSING else _as_list(name, value), written)
        return value

    def _with_items(self, stored: list[Any], written: Written) -> list[Any]:
        items = [*stored, *map(self._scope.codec.decode, written.items)]
        return items if written.keep is None else items[max(0, len(items) - written.keep) :]

    # --- changes ---

    def set(self, name: str, value: Any) -> None:
        """Set a variable, or create it."""
        self._write(name, Written(value=self._scope.codec.encode(value, name=f"variable {name}")))
        # An empty value was assigned to be filled. A program may well reuse or clear any other.
        if type(value) in (list, dict) and not value:
            self._watch_own(name, value)

    def setdefault(self, name: str, default: Any, *, copy: bool) -> Steps[Any]:
        """The value. A missing variable is created with `default`. Without `copy`, that is the result."""
        if not (yield from self.exists(name)):
            self.set(name, default)
            if not copy:
                self._watch(name, default, None, self._written[name])
                return default
        return (yield from self.get(name))

    def delete(self, name: str) -> Steps[None]:
        """Delete a variable. Raises VariableNotFoundError if it does not exist."""
        yield from self._snapshot.load((name,))
        if not self._exists(name):
            raise VariableNotFoundError(f"Variable not found: {name}")
        self._delete(name)

    def _delete(self, name: str) -> None:
        self._write(name, Written(deleted=True))
        if not self._snapshot.has(name):
            del self._written[name]

    def add(self, name: str, amount: Any) -> None:
        """Add a number, without a read. A missing variable counts as 0."""
        if isinstance(amount, bool) or not isinstance(amount, Real):
            raise Invalid(f"variable {name}: only a number can be added, not {type(amount).__name__}")
        codec, written = self._scope.codec, self._written.get(name, _NOTHING)
        label = f"variable {name}"
        operation = None if self.observer is None else Written(amount=codec.encode(amount, name=label)[0])
        if written.value is not None:
            total = _as_number(name, codec.decode(*written.value)) + amount
            self._write(name, Written(value=codec.encode(total, name=label)), operation)
        elif written.items or written.keep is not None:
            raise Invalid(f"variable {name} is a list, so you cannot add a number to it")
        else:
            before = 0 if written.amount is None else codec.decode(written.amount)
            self._write(name, Written(amount=codec.encode(before + amount, name=label)[0]), operation)

    def extend(self, name: str, items: Iterable[Any], keep_last: int | None = None) -> None:
        """Add items to the end of a list, and drop all but the last `keep_last`, without a read.

        A missing variable counts as an empty list.
        """
        keep = None if keep_last is None else _count(name, keep_last)
        encoded = [_encode_item(self._scope, name, item) for item in items]
        self._extend(name, Written(items=encoded, keep=keep))

    def _extend(self, name: str, operation: Written) -> None:
        encoded, keep = operation.items, operation.keep
        written = self._written.get(name, _NOTHING)
        if written.value is not None:
            value = _as_list(name, self._scope.codec.decode(*written.value))
            whole = self._scope.codec.encode(self._with_items(value, operation), name=f"variable {name}")
            self._write(name, Written(value=whole), operation)
        elif written.amount is not None:
            raise Invalid(f"variable {name} is a number, so you cannot append to it")
        elif encoded or keep is not None:
            if written.keep is not None:
                # The earlier limit does not count the new items.
                keep = min(written.keep + len(encoded), _KEEP_MAX if keep is None else keep)
            self._write(name, Written(items=[*written.items, *encoded], keep=keep), operation)

    def apply(self, operation: Operation) -> None:
        """Repeat an operation of an earlier attempt. To delete a variable, the draft must have read it."""
        if isinstance(operation, sessions.Submit):
            self._submit(operation)
            return
        name, change = operation
        if change.value is not None:
            self._write(name, Written(value=change.value))
        elif change.amount is not None:
            self.add(name, self._scope.codec.decode(change.amount))
        elif change.deleted:
            self._delete(name)
        else:
            self._extend(name, change)

    def pending(self, name: str) -> Written:
        """The uncommitted changes of a variable."""
        return self._written.get(name, _NOTHING)

    def revert(self, name: str) -> None:
        """Drop the uncommitted changes of a variable."""
        self._written.pop(name, None)

    def _write(self, name: str, change: Written, operation: Written | None = None) -> None:
        """Keep a change, which replaces the earlier ones of the variable, except its deletion.

        If `change` includes earlier ones, `operation` is its new part.
        """
        self._scope.id  # noqa: B018
        if self._has_ended:
            raise Refused(
                f"variable {name} was not changed, because the transaction has ended",
                hint=_WAIT_FOR_THREADS,
            )
        if self.observer is not None:
            self.observer.note_operation((name, operation or change))
        change.at = _place()
        change.deleted |= self._written.get(name, _NOTHING).deleted
        self._written[name] = change
        if self._copies is not None:
            operation = operation or change
            if operation.items or operation.keep is not None:
                self._copies.note_append(name, operation.items)
            else:
                self._copies.note_replacement(name, change.value)

    def submit(self, tool: str, arguments: Mapping[str, Any], options: JobOptions) -> jobs.Address:
        """Keep a job, which exists after the commit."""
        scope = jobs.of_session(self._scope)
        if options.principal not in ("", scope.principal):
            raise Invalid(
                "jobs submitted in a transaction use its principal and cannot override it",
                hint="begin the transaction with session.with_options(principal=…)",
            )
        job = submits.message(scope.session_id, tool, arguments, options)
        self._submit(job)
        return jobs.Address(scope, job.name)

    def _submit(self, job: sessions.Submit) -> None:
        if self._has_ended:
            raise Refused(
                f"{job.tool} was not submitted, because the transaction has ended", hint=_WAIT_FOR_THREADS
            )
        if self.observer is not None:
            self.observer.note_operation(job)
        self._submits.append(job)

    @property
    def has_jobs(self) -> bool:
        """Whether it submits jobs."""
        return bool(self._submits)

    @property
    def submitted_tools(self) -> list[str]:
        """The tool of each job that it submits."""
        return [job.tool for job in self._submits]

    def before_job_request(self, name: str) -> None:
        """Note a request about a job. Raises Refused if it would find no job, or an older one."""
        if not self.is_sent and any(job.name == name for job in self._submits):
            raise Refused(
                f"the job {name} does not exist, because its transaction is not committed",
                hint="use it after the transaction, or submit the next step with when_ended",
            )
        self._snapshot.before_other_request()

    def refuse_lost_changes(self) -> None:
        """Raise Invalid if the program has changed a value in place, but not written it."""
        if self._copies is not None:
            self._copies.check()

    def changes(self) -> list[tuple[str, Written]]:
        """The changes by name."""
        return list(self._written.items())

    def check(self) -> sessions.CommitRequest:
        """A commit without changes, which fails if something that was read has changed."""
        return self._snapshot.request()

    def request(self) -> sessions.CommitRequest | None:
        """End the transaction. Returns the request with all changes and jobs, or None if there are none.

        Raises Conflict if the transaction is outdated.
        """
        self._has_ended = True
        if self.is_outdated:
            raise self._snapshot.outdated("the session")
        if not self._written and not self._submits:
            return None
        request = self._snapshot.request()
        if self._submits:
            request.submits.extend(self._submits)
        add = request.changes.add
        for name, written in self.changes():
            if written.deleted:
                add(name=name, written_at=written.at, delete=True)
            if written.value is not None:
                value, payload = written.value
                add(name=name, written_at=written.at, set=value, binary=payload)
            elif written.amount is not None:
                add(name=name, written_at=written.at, add=written.amount)
            elif written.keep is not None:
                end = sessions.ListChange(items=written.items)
                trimmed = sessions.TrimmedListChange(list=end, keep_last=written.keep)
                add(name=name, written_at=written.at, trimmed_list=trimmed)
            elif written.items:
                add(name=name, written_at=written.at, list=sessions.ListChange(items=written.items))
        return request


def _encode_item(scope: Scope, name: str, item: Any) -> AnyMessage:
    encoded, payload = scope.codec.encode(item, name=f"an item of variable {name}")
    if payload is None:
        return encoded
    if _encoding.is_array(encoded, payload):
        raise Invalid(f"variable {name}: an item cannot be an array", hint="add array.tolist()")
    return _encoding.encode_item(payload)


def _count(name: str, count: Any) -> int:
    if isinstance(count, bool) or not isinstance(count, Integral) or int(count) < 0:
        raise Invalid(f"variable {name}: the number of items to keep is {count!r}", hint="give 0 or more")
    return min(int(count), _KEEP_MAX)


def _as_list(name: str, value: Any) -> list[Any]:
    if isinstance(value, (*_OTHER_TYPES, int, float)):
        raise Invalid(f"variable {name} is not a list", hint="set it to a list first")
    return list(value)


def _as_number(name: str, value: Any) -> Any:
    if isinstance(value, (*_OTHER_TYPES, list)):
        raise Invalid(f"variable {name} is not a number", hint="set it to a number first")
    return value


def _place() -> str:
    """The line of the program that makes a change, for errors."""
    # The two nearest callers are always ours.
    frame = sys._getframe(3)
    while _is_inner(frame.f_code.co_filename) and frame.f_back is not None:
        frame = frame.f_back
    return f"{frame.f_code.co_filename.rpartition('/')[2]}:{frame.f_lineno}"


@lru_cache(maxsize=256)
def _is_inner(filename: str) -> bool:
    return is_ours(filename) or filename == _MIXINS
