# Generated from _aio_session.py by scripts/lib/sync_client.py. Do not edit.
"""The state of a session."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, Unpack, overload

from snakepit._client import _signatures
from snakepit._client._bases import SessionBase
from snakepit._client._job import Job
from snakepit._client._ops import (
    batches,
    commits,
    exchange,
    job_lists,
    jobs,
    locks,
    sessions,
    submits,
    variables,
)
from snakepit._client._ops.batches import Versions
from snakepit._client._ops.drafts import DraftsWatchState
from snakepit._client._ops.jobs import JobStatus
from snakepit._client._ops.locks import Lease
from snakepit._client._ops.questions import Answer
from snakepit._client._ops.sessions import SessionInfo
from snakepit._client._ops.submits import DEFAULT_JOB_OPTIONS, JobOptions, NamedJobOptions
from snakepit._client._ops.watches import JobsWatchState, WatchState
from snakepit._client._optimization import Optimization
from snakepit._client._programs import Programs
from snakepit._client._scope import DEFAULT, Scope, consistency_metadata, principal_metadata
from snakepit._client._sender import Sender
from snakepit._client._traces import short_traces
from snakepit._client._transaction import Transaction
from snakepit._client._watch import Watch
from snakepit._tools._conversion import Reader
from snakepit._transport._methods import Metadata, Transport
from snakepit._values._change import Version
from snakepit._values._codec import Codec
from snakepit._values._document import Document
from snakepit._values._literals import Consistency, VariableType
from snakepit._values._variable import Registered, Variable
from snakepit.errors import Exhausted


@short_traces
class Session(SessionBase):
    """A session: a set of typed, versioned variables that the cluster replicates.

    Tools receive the caller's session as a parameter. Clients create one with `Client.create_session`, or
    open an existing one with `Client.session`.

    Reads are linearizable by default: on any node, they see every previously acknowledged write. This object
    caches nothing, and nodes cache only sessions created with `enable_caching`. Variable versions start at 1.

    Methods raise exceptions from `snakepit.errors`: SessionNotFoundError if the session no longer exists,
    VariableNotFoundError for an unknown variable, Invalid if a value violates its type or a constraint, and
    Denied if the access rules exclude the caller.

    A session is a mapping. `session["x"] = value` sets a variable, creating it if necessary,
    and `v` exposes variables as attributes. Reads return copies, so ``session["x"] += [1]`` updates the
    stored list but ``session["x"].append(1)`` doesn't. To read everything, use `dict(session.items())`, which
    fetches values in bulk; `dict(session)` sends one request per value.
    """

    __slots__ = ("_id", "_scope", "_sender")

    def __init__(
        self,
        transport: Transport,
        session_id: str,
        *,
        codec: Codec | None = None,
        metadata: Metadata = (),
        timeout_s: float | None = None,
        caller: str = "",
    ) -> None:
        self._id = session_id
        self._scope = Scope(session_id, codec or DEFAULT, metadata, caller)
        self._sender = Sender(transport, timeout_s)

    @property
    def id(self) -> str:
        """The session's id. Raises Invalid in a tool that was called without a session."""
        return self._scope.id

    @property
    def caller(self) -> str:
        """The principal that called the current tool, as recorded in the event log. Empty outside a tool."""
        return self._scope.caller

    @property
    def programs(self) -> Programs:
        """The session's programs (named JSON documents)."""
        self._scope.id  # noqa: B018
        return Programs(self._sender, self._scope)

    def with_options(
        self, *, timeout_s: float | None = None, consistency: Consistency = "", principal: str = ""
    ) -> Session:
        """Return a handle to the same session with a different timeout, read consistency or principal.

        - `timeout_s`: the timeout for each request.
        - `consistency`: `linearizable`, `lease` or `stale`. Any node serves stale reads from its local state.
        - `principal`: the user to act on behalf of, overriding the client's principal. The event log
          attributes changes to this name, including changes by tools that you call with this handle. It is
          not authenticated. It has no effect inside a tool, where changes are always attributed to the tool's
          caller.
        """
        options = (*consistency_metadata(consistency), *principal_metadata(principal))
        return Session(
            self._sender.transport,
            self._id,
            codec=self._scope.codec,
            metadata=self._scope.with_metadata(options).metadata,
            timeout_s=self._sender.timeout_s if timeout_s is None else timeout_s,
            caller=self.caller,
        )

    # --- one variable ---

    def get(self, name: str, default: Any = None) -> Any:
        """Return a variable's value, or `default` if it doesn't exist. Use `variable` to raise instead."""
        return self._sender.run(variables.get(self._scope, name, default))

    def variable(self, name: str, *, bypass_cache: bool = False) -> Variable:
        """Return a variable with its version, type, metadata, access rules, dependencies and lock."""
        return self._sender.run(variables.variable(self._scope, name, bypass_cache=bypass_cache))

    def set(
        self, name: str, value: Any, *, expected_version: int = 0, metadata: Mapping[str, str] | None = None
    ) -> int:
        """Set an existing variable and return its new version.

        Pass `expected_version` for a compare-and-set, which raises Conflict if the current version differs.
        """
        return self._sender.send(
            variables.set_value(
                self._scope, name, value, expected_version=expected_version, metadata=metadata
            )
        )

    def put(self, name: str, value: Any) -> int:
        """Set a variable, creating it if necessary. Returns its version."""
        return self._sender.run(variables.put(self._scope, name, value))

    def register(
        self,
        name: str,
        value: Any,
        type: VariableType | Literal[""] = "",  # noqa: A002
        *,
        constraints: Mapping[str, Any] | None = None,
        metadata: Mapping[str, str] | None = None,
        access: Mapping[str, Any] | None = None,
    ) -> Registered:
        """Create a typed variable.

        If you omit `type`, it is inferred from the value, and arrays become tensors. `access` controls who
        may read, write and watch the variable: ``{"write": {"principals": ["alice"], "tools": ["train"]}}``.

        If the variable already exists with the same type, this replaces its value, constraints and metadata,
        and also its access rules if you pass `access`. Raises AlreadyExists if it has a different type.
        """
        return self._sender.send(
            variables.register(
                self._scope, name, value, type, constraints=constraints, metadata=metadata, access=access
            )
        )

    def delete(self, name: str) -> None:
        """Delete a variable. Raises Refused if another variable requires it."""
        self._sender.send(variables.delete(self._scope, name))

    def exists(self, name: str) -> bool:
        """Return whether the variable exists and the caller may read it."""
        return self._sender.run(variables.exists(self._scope, name))

    def change(
        self,
        name: str,
        function: Callable[[Any], Any],
        *,
        default: Any = variables.NO_DEFAULT,
        attempts: int = 16,
        metadata: Mapping[str, str] | None = None,
    ) -> Any:
        """Replace a variable's value with `function(value)`, retrying on conflict. Returns the new value.

        `function` may run several times. Raises Conflict once `attempts` is exhausted. If the variable
        doesn't exist and you pass `default`, `function` receives the default and the variable is created.
        """
        return self._sender.run(
            variables.change(
                self._scope, name, function, default=default, attempts=attempts, metadata=metadata
            )
        )

    # --- several variables ---

    @overload
    def get_many(
        self, *names: str, include_metadata: Literal[False] = False, default: Any = ...
    ) -> dict[str, Any]: ...
    @overload
    def get_many(self, *names: str, include_metadata: Literal[True]) -> dict[str, Variable]: ...
    @overload
    def get_many(self, *names: str, include_metadata: Literal[True], default: Any) -> dict[str, Any]: ...
    def get_many(
        self, *names: str, include_metadata: bool = False, default: Any = variables.NO_DEFAULT
    ) -> dict[str, Any]:
        """Read several variables from a consistent snapshot.

        Returns their values by name, or `Variable` objects if `include_metadata` is set. Missing variables
        map to `default`. If you omit `default`, raises a VariableNotFoundError that lists all missing names.
        """
        steps = batches.get_many(self._scope, names, include_metadata=include_metadata, default=default)
        return self._sender.run(steps)

    @overload
    def update(
        self,
        values: Mapping[str, Any],
        /,
        *,
        atomic: bool = True,
        expected_versions: Mapping[str, int] | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Versions: ...
    @overload
    def update(
        self,
        name: str,
        function: Callable[[Any], Any],
        /,
        *,
        default: Any = ...,
        attempts: int = 16,
        metadata: Mapping[str, str] | None = None,
    ) -> Any: ...
    def update(
        self,
        values: Mapping[str, Any] | str,
        function: Callable[[Any], Any] | None = None,
        /,
        *,
        atomic: bool = True,
        expected_versions: Mapping[str, int] | None = None,
        default: Any = variables.NO_DEFAULT,
        attempts: int = 16,
        metadata: Mapping[str, str] | None = None,
    ) -> Any:
        """Set several existing variables in one request, or update one with a function.

        ``update({"x": 1, "y": 2})`` sets the variables atomically and returns their new versions. If any
        write is rejected, nothing changes, and you get the error that `set` would raise for that variable.
        With ``atomic=False``, the valid writes are applied and the rest are reported in the result's
        `errors`.

        ``update("x", function)`` is equivalent to `change`.
        """
        if isinstance(values, str):
            if function is None:
                raise TypeError("updating one variable takes a function; use set to assign a value")
            return self.change(values, function, default=default, attempts=attempts, metadata=metadata)
        return self._sender.send(
            batches.update(
                self._scope,
                values,
                atomic=atomic,
                expected_versions=expected_versions,
                metadata=metadata,
            )
        )

    def list_variables(self, pattern: str = "") -> list[Variable]:
        """List the variables whose entire name matches the glob `pattern`, sorted by name.

        The pattern supports `*` and `?`. An empty pattern matches every variable.
        """
        return self._sender.run(variables.list_all_variables(self._scope, pattern))

    def iter_variables(self, pattern: str = "", *, page_size: int = variables.PAGE) -> Iterator[Variable]:
        """Like `list_variables`, but fetches `page_size` variables at a time as you iterate."""
        call = variables.list_variables(self._scope, pattern, page_size=page_size)
        return self._sender.pages(call, lambda found: variables.decode(self._scope, found))

    def names(self, pattern: str = "") -> list[str]:
        """List the names of all variables, or of those that match the glob `pattern`."""
        return self._sender.run(variables.names(self._scope, pattern))

    # --- variables that several callers share ---

    def setdefault(self, name: str, value: Any) -> Any:
        """Return a variable's value, first creating it with `value` if it doesn't exist."""
        return self._sender.run(commits.setdefault(self._scope, name, value))

    def add(self, name: str, amount: float = 1) -> Any:
        """Atomically add a number to a variable and return the sum. A missing variable counts as 0."""
        return self._sender.run(commits.add(self._scope, name, amount))

    def append(self, name: str, item: Any, *, keep_last: int | None = None) -> int:
        """Append an item to a list and return its new length. A missing list counts as empty.

        `keep_last` caps the list at that many items, dropping the oldest ones in the same write.
        """
        return self.extend(name, (item,), keep_last=keep_last)

    def extend(
        self,
        name: str,
        items: Iterable[Any],
        *,
        expected_length: int | None = None,
        keep_last: int | None = None,
    ) -> int:
        """Append several items to a list and return its new length. See `append` for `keep_last`.

        If you pass `expected_length`, raises Conflict unless the list has that length before the write.
        """
        steps = commits.extend(self._scope, name, items, expected_length=expected_length, keep_last=keep_last)
        return self._sender.run(steps)

    def keep_last(self, name: str, count: int) -> int:
        """Trim a list to its last `count` items without reading it. Returns the new length."""
        return self.extend(name, (), keep_last=count)

    def last(self, name: str, count: int) -> list[Any]:
        """Read only the last `count` items of a list, in order. A missing list counts as empty."""
        return self._sender.run(commits.last(self._scope, name, count))

    def pop_last(self, name: str) -> Any:
        """Remove and return the last item of a list. Raises IndexError if the list is empty."""
        return commits.only_item(name, self._sender.send(commits.pop_last(self._scope, name)))

    @contextlib.contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """Open a transaction that commits when the block exits. If the block raises, nothing is written.

        Raises Conflict if another writer changed a variable that the block read. Use `transact` to retry
        automatically.
        """
        transaction = Transaction.begin(self._sender, self._scope)
        yield transaction
        self._sender.run(commits.commit(transaction.draft))

    # --- jobs ---

    @_signatures.SessionSubmit
    def submit(
        self,
        tool: str | Callable[..., Any],
        /,
        *positional: Any,
        options: JobOptions = DEFAULT_JOB_OPTIONS,
        **arguments: Any,
    ) -> Job:
        """Run a tool as a background job in this session. See `Client.submit`."""
        name, arguments, options, convert = submits.prepare(tool, positional, arguments, options)
        return self._submit_job(name, arguments, options, convert)

    def submit_with(
        self,
        tool: str,
        arguments: Mapping[str, Any],
        *,
        options: JobOptions = DEFAULT_JOB_OPTIONS,
        **named: Unpack[NamedJobOptions],
    ) -> Job:
        """Like `submit`, but takes the tool's arguments as a mapping, so they can't clash with options."""
        return self._submit_job(tool, arguments, submits.merge(options, named))

    def _submit_job(
        self, tool: str, arguments: Mapping[str, Any], options: JobOptions, convert: Reader | None = None
    ) -> Job:
        address = self._sender.run(jobs.submit(jobs.of_session(self._scope), tool, arguments, options))
        return Job(self._sender, address, convert=convert)

    def job(self, name: str) -> Job:
        """Return a handle to one of this session's jobs without contacting the cluster."""
        return Job(self._sender, jobs.address(jobs.of_session(self._scope), name))

    def jobs(
        self,
        *,
        state: str | Sequence[str] = "",
        tool: str = "",
        page_size: int = jobs.PAGE,
        arguments: bool = False,
        asking: bool = False,
        name: str = "",
        reason: str = "",
        user: str = "",
        since: datetime | None = None,
        until: datetime | None = None,
    ) -> Iterator[JobStatus]:
        """Iterate over this session's jobs, fetching pages lazily. See `Client.jobs`."""
        filters = job_lists.Filters(state, tool, name, reason, since, until, user)
        scope = jobs.of_session(self._scope)
        return self._sender.pages(
            job_lists.list_jobs(scope, filters, page_size, arguments=arguments, asking=asking)
        )

    def wait_for(
        self,
        name: str | Sequence[Job],
        *,
        timeout_s: float | timedelta,
        by: str = "*",
        default: Any = variables.NO_DEFAULT,
        shared: bool = False,
    ) -> Any:
        """Suspend the current job until somebody sets a variable, and return the value.

        The answer is the variable's first version that isn't None and whose principal matches the glob `by`,
        even if it was written before this call. After `timeout_s`, this returns `default`. If you omit that,
        it raises TimeoutError, which fails the job without retries.

        A job skips the writes that other jobs had consumed before it was submitted, so a second order doesn't
        get the first one's payment. For a flag that many jobs wait for, pass `shared=True`.

        A suspended job holds no worker. When it wakes, its function runs again from the start, so put
        earlier side effects into steps. Raises Refused outside a job.

        In a workflow, each wait consumes one write, oldest first. There, you can also pass a list of this
        session's jobs, to wait until all of them have finished and get the list back.
        """
        return self._sender.run(jobs.wait_for(self._scope, name, by, timeout_s, default, shared=shared))

    def ask(
        self,
        value: Any,
        *,
        by: str | Sequence[str],
        timeout_s: float | timedelta,
        default: Any = variables.NO_DEFAULT,
        exclude_submitter: bool = False,
    ) -> Answer:
        """Ask a question, and suspend the current workflow until somebody calls `Job.answer`.

        `value` is what the approver sees, up to 32 KiB. Only principals that match one of the globs in `by`
        can answer, and an answer decides only this question. After `timeout_s`, this returns an `Answer` with
        `default`, or raises TimeoutError if you omit that. Raises Refused outside a workflow.

        With `exclude_submitter`, whoever first submitted the job can't answer, under any name that their
        token can claim. Other users of the same service can, if the glob names it, as in ``web/staff-*``.
        """
        return self._sender.run(
            jobs.ask(self._scope, value, by, timeout_s, default, exclude_submitter=exclude_submitter)
        )

    # --- history and watches ---

    def history(self, name: str, *, limit: int | None = None, before: int = 0) -> Iterator[Version]:
        """Iterate over a variable's versions, newest first, fetching pages lazily.

        `limit` caps the number of versions, and `before` selects only those older than that version.
        """
        return self._sender.pages(variables.history(self._scope, name, limit=limit, before=before))

    def rollback(
        self,
        name: str,
        version: int,
        *,
        expected_version: int = 0,
        metadata: Mapping[str, str] | None = None,
    ) -> Variable:
        """Restore an earlier version's value as a new version. Returns the variable.

        Raises Invalid if the old value violates a current constraint.
        """
        return self._sender.run(
            variables.rollback(
                self._scope, name, version, expected_version=expected_version, metadata=metadata
            )
        )

    def watch(
        self,
        *names: str,
        initial: bool = True,
        after: int | None = None,
        jobs: bool = False,
        drafts: bool = False,
    ) -> Watch:
        """Watch the named variables, or the whole session, for changes.

        With `initial`, you receive the current values first, followed by every later change. If the node
        fails, the watch continues on another one. To resume an earlier watch, pass the `position` of its last
        update as `after`, which skips the initial values.

        With `jobs`, the watch also has an update of the kind `job` whenever a job in the session changes.
        The initial ones are the jobs that haven't succeeded, in submission order.

        With `drafts`, it also has what the steps of running workflows `emit` to these variables, which
        needn't exist yet. List operations then report only their items; see `Update`.
        """
        if drafts:
            merged = DraftsWatchState(self._scope, names, initial=initial, after=after, jobs=jobs)
            return Watch(self._sender, merged)
        state = JobsWatchState if jobs else WatchState
        return Watch(self._sender, state(self._scope, names, initial=initial, after=after))

    # --- dependencies and access ---

    def depend(self, name: str, on: str, kind: str = "derives") -> None:
        """Record that the variable `name` depends on the variable `on`.

        `kind` is `derives` (`name` is computed from `on`), `requires` (`on` can't be deleted while `name`
        exists) or `relates`. Raises Refused if the dependency would create a cycle.
        """
        self._sender.send(variables.depend(self._scope, name, on, kind))

    def undepend(self, name: str, on: str) -> bool:
        """Remove a dependency. Returns False if it did not exist."""
        return self._sender.send(variables.undepend(self._scope, name, on))

    def set_access(self, name: str, rules: Mapping[str, Any] | None) -> None:
        """Set who may read, write and watch a variable; None or {} removes all restrictions."""
        self._sender.send(variables.set_access(self._scope, name, rules))

    # --- optimizations ---

    def optimize(
        self,
        name: str,
        *,
        optimizer_id: str = "",
        lease_s: float = 0,
        config: Mapping[str, str] | None = None,
    ) -> Optimization:
        """Lock a variable until the `with` block ends.

        While the lock is held, only the returned object's `set` method can write the variable. The lock is
        released when the block exits, or expires `lease_s` seconds after the last write or `renew` (0 means
        30 s).
        """
        request = locks.lock_request(
            self._scope, name, optimizer_id=optimizer_id, lease_s=lease_s, config=config
        )
        return Optimization(self._sender, request)

    def start_optimization(
        self,
        name: str,
        *,
        optimizer_id: str,
        lease_s: float = 0,
        config: Mapping[str, str] | None = None,
    ) -> Lease:
        """Lock a variable, or renew this optimizer's lock. Prefer `optimize`, which also unlocks it."""
        return self._sender.send(locks.start(self._scope, name, optimizer_id, lease_s=lease_s, config=config))

    def stop_optimization(self, name: str, optimization_id: str = "", *, force: bool = False) -> Any:
        """Unlock a variable and return its value. Requires either `optimization_id` or `force`."""
        return self._sender.run(locks.stop(self._scope, name, optimization_id, force=force))

    # --- the session itself ---

    def info(self) -> SessionInfo:
        """Return information about the session, such as its metadata and expiry time."""
        return self._sender.send(sessions.info(self._scope))

    def touch(self) -> bool:
        """Reset the session's TTL. Returns False if the session no longer exists."""
        return self._sender.send(sessions.touch(self._scope))

    def set_ttl(self, ttl_s: int | None) -> None:
        """Let the session expire `ttl_s` seconds after its last use, counted from now, or never with None."""
        self._sender.run(sessions.set_ttl(self._scope, ttl_s))

    def export(self) -> Document:
        """Export a consistent snapshot of the session as a JSON document.

        Save it with `snakepit.write_document`, or create a new session from it with `Client.import_session`.
        """
        try:
            return self._sender.send(exchange.export(self._scope))
        except Exhausted:
            call = exchange.export_parts(self._scope)
        parts = self._sender.transport.stream(call.method, call.request, timeout_s=self._sender.timeout_s)
        return exchange.join(list(parts))

    def delete_session(self, *, force: bool = True) -> bool:
        """Delete the session and everything in it. Returns False if it did not exist.

        Unfinished jobs are cancelled. With `force=False`, raises Refused if another client holds a lock on
        one of the session's variables.
        """
        return self._sender.send(sessions.close(self._scope, force=force))

    def _pairs(self) -> Iterator[tuple[str, Any]]:
        for variable in self.iter_variables():
            yield variable.name, variable.value

    def __repr__(self) -> str:
        return f"Session({self._id!r})"
