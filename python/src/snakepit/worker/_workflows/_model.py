"""The operations of a workflow, the entries that record them, and what the engine needs from outside."""

from __future__ import annotations

import contextvars
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from types import MappingProxyType
from typing import Any, Final, Literal, NamedTuple, Protocol

from snakepit._client._ops.commits import Attempts
from snakepit._proto import session_v1_pb2 as pb
from snakepit._proto.events_v1_pb2 import WaitCondition
from snakepit._values import _tool_values
from snakepit._values._telemetry_events import Unwind
from snakepit.worker._calls._nested_calls import Records

# A session operation has one entry. Steps and relays run code, and the others wait; they have a start and an
# end. A relay submits a job to another session, and can't be cancelled.
Kind = Literal["session", "step", "relay", "timer", "signal", "ask", "jobs"]
RUNS_CODE: Final = ("step", "relay")
WAITS_FOR: Final = {"timer": "a timer", "signal": "a variable", "ask": "an answer", "jobs": "other jobs"}
NEVER: Final = 2**63
# The option of a stop or a start that ends the open `StopScope`s.
ENDS_SCOPES: Final = "ends scopes"
# The prefix of the names that Snakepit itself passes to `changed`. Programs can't remove those calls.
OWN_BRANCH: Final = "snakepit: "
# The message of the error that fails a job whose replay needs an erased outcome.
ERASED: Final = (
    "the workflow can't be replayed, because it has read a sealed session whose subject has been erased "
    "since; hint: read each subject in a child workflow that ends after the read, or in a step that returns "
    "None"
)
# For more, hashlib releases the GIL. In a busy worker, getting it back takes far longer than the hash.
_HASHED_BYTES_MAX: Final = 2047


class Closed(Unwind):
    """Unwinds a function whose attempt is already over. Catching it changes nothing."""


class Rejected(Exception):
    """The cluster has rejected an operation's changes. Without an `outcome`, the operation runs again."""

    def __init__(self, outcome: Outcome | None) -> None:
        super().__init__()
        self.outcome = outcome


class Unstorable(Exception):
    """A step has run, but a replay couldn't give its caller the same result."""


class Abort(BaseException):
    """The journal or a step ends the attempt with this verdict."""

    def __init__(self, verdict: Verdict) -> None:
        super().__init__()
        self.verdict = verdict


class NeedsArchive(Abort):
    """A read needs archived events that the node can't read now. It had no effect, so it may be repeated."""


class Verdict(NamedTuple):
    """How an attempt ends. `value` is the result, or the exception behind it. `reason` quotes no values."""

    state: Literal["returned", "raised", "cancelled", "waiting", "blocked", "interrupted"]
    reason: str = ""
    value: Any = None
    # The log position up to which the waits were polled, and when the next attempt is due.
    seen: int = 0
    wake_ms: int = 0


@dataclass(frozen=True, slots=True)
class Retry:
    """A failure that permits another try. Polling, with `RetryLater`, uses no retry."""

    delay_ms: int | None = None
    is_polling: bool = False
    # If it waits for a model provider: what the job's reason shows of the provider's answer.
    answer: str = ""


class Recorded(NamedTuple):
    """The value of an outcome. Readers of the log see `result`, while `data` is only for replays."""

    result: pb.StepResult | None = None
    data: bytes = b""
    # The node's response to the operation's changes, and the log positions of the jobs among them.
    changed: Mapping[str, pb.Changed] = MappingProxyType({})
    children: Mapping[str, int] = MappingProxyType({})
    # Whether it came from a sealed session whose subject has been erased since. `data` then has no values.
    is_erased: bool = False
    # What a step has read back from `result` to check it. The first reader takes it out instead of reading.
    restored: list[Any] | None = None

    def decode(self) -> Any:
        """The value in `result`."""
        assert self.result is not None  # noqa: S101
        return _tool_values.decode(self.result.value, self.result.binary_value or None)


class Changes(NamedTuple):
    """The writes and submits of an operation. With `attempts`, it runs again after a conflict."""

    request: pb.CommitRequest
    attempts: Attempts | None = None


class Drafts(Protocol):
    """What readers have seen of the parts that a try has emitted."""

    def confirm(self) -> None:
        """Tell readers that the parts were saved."""
        ...

    def discard(self) -> None:
        """Tell readers that the parts won't be saved."""
        ...


class Outcome(NamedTuple):
    """How an operation, or one try of it, has ended. The engine doesn't look at `value` or `changes`."""

    status: str
    value: Recorded | None = None
    # The log position of the event that has ended a wait.
    position: int = 0
    # Writes and submits, which commit with the entry.
    changes: Changes | None = None
    retry: Retry | None = None
    # Whether the code has noticed a request to stop, through `stopped` or `until_stopped`.
    saw_stop: bool = False
    # Set if `changes` has parts. If those are interrupted and get rejected, `without_parts` is recorded.
    drafts: Drafts | None = None
    without_parts: Outcome | None = None


CANCELLED: Final = Outcome("cancelled")
TIMEOUT: Final = Outcome("timeout")
TIMEOUT_AFTER_SKIP: Final = Outcome("timeout", Recorded(data=b"skipped"))


class Condition(NamedTuple):
    """What ends a wait. The log has a question in full, because its approver reads it there."""

    wait: WaitCondition
    question: pb.StepResult | None = None
    # Whether it skips the writes that other jobs had consumed before this job's first submit.
    skips_consumed: bool = False


class Inputs(Protocol):
    """The arguments of a call, one by one."""

    def digests(self) -> Mapping[str, str]:
        """What the start entry keeps for `differences`."""
        ...

    def differences(self, start: Entry) -> list[str] | None:
        """The names of those that make it another call than the recorded one. None if that isn't known."""
        ...


@dataclass(eq=False)
class Operation:
    """One call of a step, a wait or the session. Its key is made of its first three fields.

    It has no slots, so that the many fields which keep their defaults cost nothing.
    """

    kind: Kind
    name: str
    # Canonical JSON.
    arguments: str
    inputs: Inputs | None = None
    # Makes its preview, if classes may hide parts of `arguments`.
    preview: Callable[[], bytes] | None = None
    # Options that may differ between attempts. The start entry keeps their first values.
    options: Sequence[Any] = field(default=(), init=False)
    # Whether it only submits jobs. They outlive a cut, so it isn't repeated.
    is_submit: bool = False
    # The ids of the jobs that it reads, controls or submits to another session.
    jobs: Sequence[str] = ()
    # The arguments of a function, as the workflow has passed them.
    passed: object = None
    # Whether a try in this attempt has needed archived events that the node can't read.
    needs_archive: bool = field(default=False, init=False)
    # The other sessions that it has read in this attempt.
    sources: set[str] = field(default_factory=set)
    # Turns the value of a success into what the caller gets.
    read: Callable[[Recorded], Any] = lambda _: None

    # The engine sets the rest.
    key: str = field(default="", init=False)
    start: Entry | None = field(default=None, init=False)
    # The number of its start entry; 0 before that.
    number: int = field(default=0, init=False)
    is_cancelled: bool = field(default=False, init=False)
    outcome: Outcome | None = field(default=None, init=False)
    # For a step: the calls inside its tries that have read their keys.
    key_reads: Records | None = field(default=None, init=False)
    # Resumes the task that awaits it. None if its caller blocks the thread.
    wake: Callable[[], object] | None = field(default=None, init=False)

    @property
    def call(self) -> str:
        """The part of the key that equal calls share. For signals, it names their cursor."""
        return self.key.partition("#")[0]


@dataclass(eq=False, kw_only=True)
class Request(Operation):
    """A read or a write of the session."""

    run: Callable[[], Outcome]


@dataclass(eq=False, kw_only=True)
class StepCall(Operation):
    """A call of a step, or a relay."""

    # Runs one try, and turns its result into what the journal stores.
    code: Callable[[], Any]
    record: Callable[[Any], Recorded] = Recorded
    is_async: bool = False
    # Whether a sync try gets a thread of its own.
    is_threaded: bool = False
    timeout_s: float | None = None
    # Each try runs in a copy of the caller's context.
    context: contextvars.Context = field(default_factory=contextvars.copy_context)
    retries: int = 0
    retry_delay_ms: int = 1000
    # Whether a stop ends it between two tries. By default, it does if the step is polling.
    stop_ends_pause: bool | None = field(default=None, init=False)
    # Whether its try only waits to be cancelled. See `StopScope`.
    is_parked: bool = field(default=False, init=False)

    # The engine sets the rest. Its latest failed try, and whether that was in this attempt.
    retry: Entry | None = field(default=None, init=False)
    has_just_failed: bool = field(default=False, init=False)
    # How often a cut has dropped its success.
    repeats: int = field(default=0, init=False)
    # Whether it began after the workflow had learned of a stop.
    is_cleanup: bool = field(default=False, init=False)

    @property
    def due_ms(self) -> int:
        """When it may run. A job that it has blocked tries again as soon as it is resumed."""
        retry = self.retry
        return 0 if retry is None or (retry.blocks and not self.has_just_failed) else retry.deadline_ms

    @property
    def effect_key(self) -> str:
        """The source of its idempotency key. A provider would answer a repeat with the dropped result."""
        return f"{self.key}/{self.repeats}" if self.repeats else self.key


@dataclass(eq=False, kw_only=True)
class Wait(Operation):
    """A timer, or a wait for a condition."""

    condition: Condition | None = None
    timeout_ms: int = NEVER
    # Returns what the caller gets after a timeout, or raises.
    on_timeout: Callable[[Recorded], Any] = lambda _: None
    # Whether its deadline limits other work, as that of `asyncio.timeout` does.
    limits_work: bool = False
    # Whether a poll has reported that it skips a write.
    has_skipped: bool = False
    # When it times out. The engine sets this at its start.
    due_ms: int = NEVER


class Entry:
    """An entry of the journal. Its phases are those of the event `JobEntryRecorded`.

    That event has fields for the slots. The other attributes are stored as they appear in `vars`, so they are
    set only if they differ from their defaults. The node's `jobs/entry.rs` reads some of them.
    """

    __slots__ = ("__dict__", "deadline_ms", "kind", "name", "number", "outcome", "phase", "start")

    key = ""
    time_ms = 0
    is_cancelled = False
    options: Sequence[Any] = ()
    # For a retry: all tries so far, and those that count against `retries`.
    tries = 0
    failures = 0
    is_polling = False
    # See `Retry.answer`. Also the time of the first such refusal in a row, and whether this one blocks.
    answer = ""
    refused_ms = 0
    blocks = False
    # After a step's failed try: see `_nested_calls`.
    key_reads: Sequence[str] = ()
    # The code that wrote it, if that is known.
    release = ""
    # With an outcome: `Operation.sources`. The node applies their subjects' keys and their read rules to it.
    sources: Sequence[str] = ()
    # The warnings about lost data since the previous entry. A restart repeats all of them.
    losses: Sequence[str] = ()
    # The names for which `changed` has returned True since the previous entry.
    new_branches: Sequence[str] = ()
    # In the first entry: the job's caller and due time, which `Job.retry` would otherwise change.
    origin: Sequence[Any] = ()
    # In the start of a step: see `Inputs`. Stored entries without digests may have `full_arguments`.
    digests: Mapping[str, str] | None = None
    saw_stop = False
    # In an operation's first entry: `Operation.jobs`.
    jobs: Sequence[str] = ()
    # In an attempt's first entry: the function's clock since the previous one.
    resumed_ms = 0

    # These are derived when an entry is loaded. In an end: whether a step, a tool or a job has failed.
    has_failed = False
    full_arguments = b""

    def __init__(
        self, phase: str, number: int = 0, time_ms: int = 0, outcome: Outcome | None = None, start: int = 0
    ) -> None:
        self.phase = phase
        self.number = number
        self.kind = self.name = ""
        self.start = start
        self.deadline_ms = NEVER
        self.outcome = outcome
        if time_ms:
            self.time_ms = time_ms

    def is_from(self, release: str) -> bool:
        """Whether this code is known to have written it."""
        return bool(release) and release == self.release


@dataclass(slots=True)
class History:
    """What earlier attempts have left."""

    entries: list[Entry] = field(default_factory=list)
    # By the number of the start entry: the latest retries, and the waits that the cluster still watches.
    retries: dict[int, Entry] = field(default_factory=dict)
    open_waits: Collection[int] = ()
    # The position of the last signal that earlier rounds have consumed, by `Operation.call`.
    cursors: dict[str, int] = field(default_factory=dict)
    # Whether the job was retried by hand since the last entry.
    is_retried: bool = False
    # The code that runs now, if that is known, and the cluster's time when this attempt began.
    release: str = ""
    began_ms: int = 0


@dataclass(frozen=True, slots=True, order=True)
class Event:
    """Something in the log that ends a wait. Only the first event of a poll must have its outcome."""

    time_ms: int
    position: int
    outcome: Outcome | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class Poll:
    """What had happened by a position of the log. `stop` is a request that the journal doesn't have yet."""

    position: int
    now_ms: int
    events: Mapping[Wait, Event]
    stop: Event | None


class Journal(Protocol):
    """Stores entries. Its methods raise `Abort` if the attempt can't go on."""

    def now_ms(self) -> int:
        """The cluster's time."""
        ...

    def stage(self, entry: Entry, operation: Operation | None) -> None:
        """Add an entry to the next commit."""
        ...

    def flush(self) -> None:
        """Commit the staged entries.

        It may return early, if no poll, commit, try or pause overtakes them.
        """
        ...

    def commit(self, entry: Entry, operation: Operation, changes: Changes) -> Entry:
        """Commit the staged entries and this one with its changes. Returns it, or raises `Rejected`."""
        ...

    def poll(self, waits: Sequence[Wait], cursors: Mapping[str, int]) -> Poll:
        """Find the events that end these waits."""
        ...


class StepExecutor(Protocol):
    """Runs steps. Its methods raise `Abort` if the attempt can't go on."""

    def launch(self, step: StepCall) -> None:
        """Begin a try. This may block until it has ended."""
        ...

    def cancel(self, step: StepCall) -> None:
        """Ask a running step to end early."""
        ...

    def collect(self, timeout_ms: int) -> Sequence[tuple[StepCall, Outcome | None]]:
        """The tries that have ended, after waiting up to this long for one. None if a try hasn't begun.

        The wait also ends once a step is parked, an append fails, or the attempt is cancelled.
        """
        ...

    def pause(self, duration_ms: int) -> bool:
        """Keep the slot for this long, although no step runs. False as soon as the job should suspend."""
        ...


def describe(operation: Operation | Entry) -> str:
    """Names of variables and sessions often come from a job's arguments, which not everybody may see."""
    if operation.kind in WAITS_FOR:
        return f"a wait for {WAITS_FOR[operation.kind]}"
    return f"step {operation.name}" if operation.kind == "step" else f"session.{operation.name}"


def digest(text: str) -> str:
    """The hash in keys."""
    data = text.encode()
    if len(data) <= _HASHED_BYTES_MAX:
        return sha256(data).hexdigest()[:32]
    hashed = sha256()
    for start in range(0, len(data), _HASHED_BYTES_MAX):
        hashed.update(data[start : start + _HASHED_BYTES_MAX])
    return hashed.hexdigest()[:32]
