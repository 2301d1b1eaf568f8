"""The step calls of one attempt: their keys, which are running, and what they do to the transaction."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple, Protocol

from snakepit._client._draft import Operation
from snakepit._client._scope import Steps
from snakepit._client._transaction import AsyncTransaction, Transaction
from snakepit._proto.snakepit_bridge_pb2 import ToolError, WorkflowSuspension
from snakepit._proto.worker_v1_pb2 import JobAttempt
from snakepit._running import agent_calls, current
from snakepit._tools import _scopes
from snakepit._tools._durable import mark_final
from snakepit._transport._methods import A, Method, Q
from snakepit.errors import Refused, SnakepitError
from snakepit.worker._calls import _archived
from snakepit.worker._calls._step_writes import StepWrites
from snakepit.worker._calls._stored_steps import StoredSteps
from snakepit.worker._calls._suspension import Suspended, is_unwinding, suspension
from snakepit.worker._calls._trail import Effect, Trail

# How long a failed attempt or task group waits for its running steps.
WAIT_MAX_S: Final = 300
_POLL_S: Final = 0.01
_ERRORS_MAX: Final = 1000
_FORMER_KEYS_MAX: Final = 64


class Origin(NamedTuple):
    """What tells functions with the same name apart: their code, and their captured or bound scalars."""

    code: object = None
    captured: tuple[object, ...] = ()


@dataclass(slots=True)
class Calls:
    """The step calls that one try of a step or job has made itself, by their effect keys."""

    begun: set[bytes] = field(default_factory=set)
    failed: set[bytes] = field(default_factory=set)

    def add(self, key: bytes, *, has_failed: bool = False) -> None:
        """Note a call, which replaces any earlier one with its key."""
        self.begun.add(key)
        (self.failed.add if has_failed else self.failed.discard)(key)


@dataclass(eq=False, slots=True)
class StepRun:
    """One call of a step. `parent` is the step that has made it."""

    key: bytes
    parent: StepRun | None
    name: str
    siblings: Calls
    # The source of its idempotency key. It differs from `key` only if an agent repeats a tool's call.
    effect_key: bytes = b""
    children: Calls = field(default_factory=Calls)
    writes: StepWrites = field(default_factory=StepWrites)
    # The other sessions that it has read.
    sources: set[str] = field(default_factory=set)
    # Whether it has done something that a replay would lose. Jobs with `safe_defaults` refuse that instead.
    is_unstorable: bool = False
    # Whether `wait_for` has suspended it. Anything that it returns after that lacks the answer.
    is_suspended: bool = False
    # Whether it runs an agent's tool, which has nothing to stream however healthy it is.
    is_tool: bool = False
    # Its place among equal calls, unless those share a result.
    number: int = 1
    # The keys that it may have had before it or its parents gained optional parameters.
    former_keys: list[bytes] = field(default_factory=list)
    # The keys of the steps that it has called, at any depth.
    nested_keys: list[bytes] = field(default_factory=list)
    # What `TaskRecords.locate` has returned for its caller.
    task: object = None


class TaskRecords(Protocol):
    """For a framework that skips its finished tasks in a retry, along with their calls of steps."""

    def locate(self) -> object:
        """The caller's task, or None."""
        ...

    def add(self, run: StepRun, *, has_failed: bool) -> Steps[None]:
        """Record a call that has ended, before its task learns of that."""
        ...


_innermost: Final[ContextVar[StepRun | None]] = ContextVar("snakepit_step", default=None)
# For each sync try with a timeout that the caller runs in: whether its time is up.
abandonments: Final[ContextVar[tuple[threading.Event, ...]]] = ContextVar("snakepit_abandonments", default=())


def _refuse_if_abandoned() -> None:
    if any(abandoned.is_set() for abandoned in abandonments.get()):
        raise Refused("this try of the step has exceeded its timeout, so it can't write or call steps")


def enclosing_steps() -> Iterator[StepRun]:
    """The steps that the caller runs in, innermost first."""
    run = _innermost.get()
    while run is not None:
        yield run
        run = run.parent


def mark_tool() -> None:
    """Exempt the calling step from the job's idle timeout. A retry would repeat its side effects."""
    if (run := _innermost.get()) is not None:
        run.is_tool = True


def repeat_effect(key: bytes | None) -> bytes:
    """Give the calling step the effect key of a failed call, if there is one. Returns its effect key."""
    run = next(enclosing_steps())
    if key is not None:
        run.effect_key = key
        run.siblings.add(key)
    return run.effect_key


class StepRuns:
    """The state that the steps of an attempt share, across threads and tasks."""

    def __init__(self, job: JobAttempt | None = None, received: float = 0.0) -> None:
        self._job = job
        self._received = received
        self.safe_defaults = job is None or job.safe_defaults
        self.stored = StoredSteps(job or JobAttempt(), received)
        self.running: set[StepRun] = set()
        self.trail = Trail()
        self._keys: set[bytes] = set()
        self._origins: dict[bytes, Origin] = {}
        self._calls = Calls()
        self._lock = threading.Lock()
        self.has_failed = False
        self._errors: deque[Exception] = deque(maxlen=_ERRORS_MAX)
        self.transaction: Transaction | AsyncTransaction | None = None
        # The keys of the steps whose operations are in the transaction.
        self.applied: set[bytes] = set()
        # The ids and versions of the variables that the transaction has deleted since its last wait,
        # and of those that it deleted before. Only a newer version answers a wait.
        self.deleted: dict[str, tuple[str, int]] = {}
        self.consumed: dict[str, tuple[str, int]] = {}
        # The attempt's outcome once `wait_for` has suspended it, even if the tool catches the exception.
        self.wait: ToolError | None = None
        # An error that fails the attempt, even if the thread that got it has dropped it.
        self.refusal: Refused | None = None
        # Set in unit tests.
        self.skips_backoff = False
        # The variables that it has waited for.
        self.awaited: set[str] = set()
        # Set by `chat_turn`. A wait would block the chat, and take the answer so far off the page.
        self.is_chat_turn = False
        # Set once a LangGraph turn has begun. Without one, a retry doesn't resume a graph.
        self.is_graph_turn = False
        self.task_records: TaskRecords | None = None
        # By the key of a step that has yet to begin: its calls that this attempt won't repeat.
        self._skipped_calls: dict[bytes, Calls] = {}
        # For the finished tool calls of an Agents SDK turn: the name, key and effect key of their steps.
        self.agent_steps: dict[bytes, list[list[str]]] = {}
        # When the job last yielded an item or finished a tool.
        self.active_at = 0.0

    @property
    def calls(self) -> Calls:
        """The calls that the calling step, or else the attempt, has made."""
        run = _innermost.get()
        return self._calls if run is None else run.children

    def begin(
        self, digest: bytes, *, each_call: bool, name: str = "", origin: Origin | None = None
    ) -> StepRun:
        """Give a call its key. With `each_call`, that is the first one which no equal call has taken."""
        _refuse_if_abandoned()
        parent = _innermost.get()
        if self.has_failed and (parent is None or parent.is_suspended):
            if self.wait is not None:
                raise suspension(self.wait.message)
            raise Refused("the step did not run, because its attempt has already failed")
        first_key = effect_key = digest
        if each_call and parent is not None:
            # A replay of the parent skips this call, which must not renumber the calls outside it.
            first_key, effect_key = nested_key(parent.key, digest), nested_key(parent.effect_key, digest)
        # The steps of integrations have no origin, and their keys name their tool call.
        callers = agent_calls.get() if each_call and origin is not None else ()
        if origin is None or not self.safe_defaults:
            origin = Origin()
        with self._lock:
            run = StepRun(first_key, parent, name, self.calls)
            first = self._origins.get(first_key, origin)
            if first.code != origin.code or (first != origin and not each_call):
                problem = f"two functions are both the step {name}, so one could get the other's result"
                raise mark_final(Refused(problem, hint='give each its own name: step(function, name="…")'))
            while each_call and (run.key in self._keys or self._origins.get(run.key, origin) != origin):
                run.number += 1
                run.key = _numbered(first_key, run.number)
            self._keys.add(run.key)
            self._origins[run.key] = origin
            run.effect_key = _numbered(effect_key, run.number)
            run.siblings.add(run.effect_key)
            run.children = self._skipped_calls.pop(run.key, run.children)
        if each_call and self.task_records is not None:
            run.task = self.task_records.locate()
        for outer in enclosing_steps():
            outer.nested_keys.append(run.key)
        for caller in callers:
            caller.steps.append(run)
        return run

    def skip(
        self, name: str, key: bytes, effect_key: bytes, parent_key: bytes = b"", *, has_failed: bool = False
    ) -> None:
        """Count a call that this attempt won't repeat. By default, its parent is the calling step."""
        is_elsewhere = parent_key and all(run.key != parent_key for run in enclosing_steps())
        calls = self._skipped_calls.setdefault(parent_key, Calls()) if is_elsewhere else self.calls
        calls.add(effect_key, has_failed=has_failed)
        if not has_failed:
            self.claim(key)
            self.trail.finished.setdefault(key, (name, True))

    def record_end(self, run: StepRun, *, has_failed: bool) -> Steps[None] | None:
        """The requests for `task_records`, if any. A call in its parent's task runs again only with that."""
        if self.task_records is None or run.task in (None, run.parent and run.parent.task):
            return None
        return self.task_records.add(run, has_failed=has_failed)

    def begin_retry(self, run: StepRun) -> None:
        """Prepare another try of a step. Like a later attempt, it replays the nested steps that finished."""
        with self._lock:
            self._keys.difference_update(run.nested_keys)
            for key in run.nested_keys:
                self._origins.pop(key, None)
        run.nested_keys.clear()

    def is_taken(self, key: bytes) -> bool:
        """Whether a call of this attempt has this key."""
        return key in self._keys

    def claim(self, key: bytes) -> bool:
        """Reserve a former key for one call. Returns False if another call has it."""
        with self._lock:
            is_free = key not in self._keys
            self._keys.add(key)
        if is_free:
            for outer in enclosing_steps():
                outer.nested_keys.append(key)
        return is_free

    def idempotency_key(self) -> str | None:
        """The calling step's own key. In a job without `safe_defaults`, all steps share that of the job."""
        run = _innermost.get()
        if run is None or self._job is None or not self.safe_defaults:
            return None
        return hashlib.sha256(self._job.idempotency_key.encode() + run.effect_key).hexdigest()[:32]

    def set_former_keys(self, run: StepRun, digests: list[bytes], *, each_call: bool) -> None:
        """Note which keys `begin` would have given a call with these digests, unless a call has them now."""
        if each_call and run.parent is not None:
            parents = (run.parent.key, *run.parent.former_keys)
            digests = [nested_key(parent, digest) for digest in digests for parent in parents]
        keys = (_numbered(digest, run.number) for digest in digests[:_FORMER_KEYS_MAX])
        run.former_keys = [key for key in keys if key not in self._keys]

    @_scopes.scope
    def inside(self, run: StepRun) -> Iterator[None]:
        """Run code of a step. A generator is inside only while it computes an item."""
        token = _innermost.set(run)
        self.running.add(run)
        try:
            yield
        except BaseException as error:
            # If the tool tries again, that call takes this one's place, and a later attempt replays it here.
            self._keys.discard(run.key)
            if self.safe_defaults:
                self.begin_retry(run)
            self.stored.require_lookup()
            if isinstance(error, Exception):
                self._errors.append(error)
            if self.wait is None:
                self.note_effect("failure", run.name)
                run.siblings.add(run.effect_key, has_failed=True)
            raise
        finally:
            if run.is_tool:
                self.active_at = time.monotonic()
            self.running.discard(run)
            _innermost.reset(token)

    def idle_s(self) -> float:
        """For how long the job has neither yielded an item nor run an agent's tool."""
        return 0.0 if any(run.is_tool for run in self.running.copy()) else time.monotonic() - self.active_at

    def failures(self) -> dict[int, Exception]:
        """The latest exceptions that steps have raised, by id."""
        return {id(error): error for error in self._errors.copy()}

    def observe(self, transaction: Transaction | AsyncTransaction) -> None:
        """Follow the reads and operations of the tool's transaction."""
        self.transaction = transaction
        transaction.draft.observer = self

    def note_read(self, name: str) -> None:
        """Attribute a read of the transaction to the calling steps."""
        for run in enclosing_steps():
            run.writes.reads.add(name)

    def note_operation(self, operation: Operation) -> None:
        """Attribute an operation of the transaction to the calling steps."""
        self.check_write()
        assert self.transaction is not None  # noqa: S101
        draft = self.transaction.draft
        if current.get() is None and (running := self.running.copy()):
            self._note_unattributed_write(running)
        for run in enclosing_steps():
            run.writes.add(operation, draft)
        if isinstance(operation, tuple):
            name, change = operation
            if change.deleted and (variable := draft.snapshot.found(name)) is not None:
                self.deleted[name] = (variable.id, variable.version)

    def _note_unattributed_write(self, running: set[StepRun]) -> None:
        """A replay would lose the write if it is a step's, and apply it twice if it isn't."""
        if self.safe_defaults:
            self.refusal = mark_final(
                Refused(
                    "a thread without the job's context can't write to its transaction while a step runs",
                    hint="start the thread with asyncio.to_thread, or with "
                    "executor.submit(contextvars.copy_context().run, function, ...)",
                )
            )
            raise self.refusal
        for run in running:
            run.is_unstorable = True

    def note_applied(self, keys: list[bytes]) -> None:
        """Note that the operations of these steps are in the transaction, so equal calls must skip them."""
        self.applied.update(keys)
        for run in enclosing_steps():
            run.writes.authors.update(keys)

    def note_effect(self, kind: Literal["write", "failure"], what: str) -> None:
        """Note a write outside the transaction, or a step's failure."""
        self.trail.add(Effect(kind, what, tuple(run.key for run in enclosing_steps())))

    def note_result(self) -> None:
        """Note a call of `set_result`."""
        for run in enclosing_steps():
            if self.safe_defaults:
                problem = f"the step {run.name} can't use set_result, which a replay would skip"
                raise mark_final(
                    Refused(problem, hint="return the value, and call set_result after the step")
                )
            run.is_unstorable = True

    def suspend(self, wait: ToolError) -> None:
        """End the attempt with a wait. As after a failure, running steps may finish, but no others start."""
        self.wait, self.has_failed = self.wait or wait, True
        for run in enclosing_steps():
            run.is_suspended = True

    @contextlib.contextmanager
    def postponing(self, method: Method[Q, A]) -> Iterator[Method[Q, A]]:
        """Suspend the job if a request of the yielded method needs archived events that can't be read."""
        if self._job is None:
            yield method
            return
        try:
            yield _archived.failing_fast(method)
        except SnakepitError as error:
            if error.reason != _archived.REASON:
                raise
            now_ms = self._job.now_ms + int((time.monotonic() - self._received) * 1000)
            pause = WorkflowSuspension(state="waiting", wake_ms=now_ms + _archived.pause_ms(self._job))
            self.suspend(
                ToolError(type=Suspended.__name__, message=_archived.WAITS, postpone=True, suspension=pause)
            )
            raise suspension(_archived.WAITS) from None

    def check_write(self) -> None:
        """Raise the suspension again if the tool has swallowed it. Cleanup and running steps may write."""
        _refuse_if_abandoned()
        if self.wait is None or is_unwinding():
            return
        run = _innermost.get()
        # A thread without the job's context could belong to any step.
        writers = self.running.copy() if current.get() is None else self.running & {run}
        if all(writer.is_suspended for writer in writers):
            raise suspension(self.wait.message)

    async def finish(self, is_over: Callable[[], object]) -> None:
        """After a failure, let the running steps store their results, and start no others."""
        self.has_failed, deadline = True, time.monotonic() + WAIT_MAX_S
        # Steps also run on other threads and loops, and an attempt can end without a cancellation.
        while self.running and not is_over() and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(_POLL_S)


def nested_key(parent_key: bytes, digest: bytes) -> bytes:
    """The key of a call inside another step, unless equal calls share a result."""
    return hashlib.sha256(parent_key + digest).digest()


def _numbered(digest: bytes, number: int) -> bytes:
    return digest if number == 1 else hashlib.sha256(b"%s%d" % (digest, number)).digest()
