"""The state of a session, for asyncio."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from typing import Any, Literal, Unpack, overload

from snakepit._client import _signatures
from snakepit._client._aio_job import AsyncJob
from snakepit._client._aio_optimization import AsyncOptimization
from snakepit._client._aio_programs import AsyncPrograms
from snakepit._client._bases import AsyncSessionBase
from snakepit._client._ops import (
    batches,
    commits,
    exchange,
    history,
    jobs,
    locks,
    relations,
    sessions,
    submits,
    variables,
)
from snakepit._client._ops.batches import Versions
from snakepit._client._ops.jobs import JobStatus
from snakepit._client._ops.locks import Lease
from snakepit._client._ops.sessions import SessionInfo
from snakepit._client._ops.submits import DEFAULT_JOB_OPTIONS, JobOptions, NamedJobOptions
from snakepit._client._ops.watches import WatchState
from snakepit._client._scope import Scope, consistency_metadata, principal_metadata
from snakepit._client._sender import AsyncSender
from snakepit._client._traces import short_traces
from snakepit._client._transaction import AsyncTransaction
from snakepit._client._watch import AsyncWatch
from snakepit._tools._conversion import Reader
from snakepit._transport._methods import AsyncTransport, Metadata
from snakepit._values._change import Version
from snakepit._values._codec import Codec
from snakepit._values._document import Document
from snakepit._values._literals import Consistency, VariableType
from snakepit._values._variable import Registered, Variable
from snakepit.errors import Exhausted


@short_traces
class AsyncSession(AsyncSessionBase):
    """A session and its typed variables, replicated by the cluster.

    A tool gets the caller's session. A client creates one with `Client.create_session`, or opens an existing
    one with `Client.session`. By default, a read sees every write that was acknowledged before it, on any
    node. Versions begin at 1. This object caches nothing; nodes cache only for sessions that were created
    with `enable_caching`. All methods raise the errors of `snakepit.errors`: SessionNotFoundError if the
    session no longer exists, VariableNotFoundError for an unknown name, Invalid if a value violates its type
    or a constraint, Denied if access rules exclude the caller.

    Without asyncio, a session is a mapping: `session["x"] = value` sets the variable, and registers it first
    if it does not exist; `v` offers the same as attributes. Each read returns a new copy:
    ``session["x"] += [1]`` writes the list, but ``session["x"].append(1)`` changes only the copy.
    `dict(session)` sends one request per value, `dict(session.items())` reads all values together.

    With asyncio, histories, watches, `keys`, `values` and `items` are async iterators. Operators are left
    out, because Python cannot await them: use `await session.get("x")` for ``session["x"]``, and `exists` for
    ``in``. Functions given to `update` may be coroutine functions.
    """

    __slots__ = ("_id", "_scope", "_sender")

    def __init__(
        self,
        transport: AsyncTransport,
        session_id: str,
        *,
        codec: Codec | None = None,
        metadata: Metadata = (),
        timeout_s: float | None = None,
        caller: str = "",
    ) -> None:
        self._id = session_id
        self._scope = Scope(session_id, codec or Codec(), metadata, caller)
        self._sender = AsyncSender(transport, timeout_s)

    @property
    def id(self) -> str:
        """The session's id. Raises Invalid in a tool call that has no session."""
        return self._scope.id

    @property
    def caller(self) -> str:
        """In a tool: the principal of its call, as the event log has it. Otherwise empty."""
        return self._scope.caller

    @property
    def programs(self) -> AsyncPrograms:
        """The session's named documents."""
        self._scope.id  # noqa: B018
        return AsyncPrograms(self._sender, self._scope)

    def with_options(
        self, *, timeout_s: float | None = None, consistency: Consistency = "", principal: str = ""
    ) -> AsyncSession:
        """The same session with a different time limit per call, consistency of reads, or user.

        `consistency` is linearizable, lease or stale. Any node answers stale reads from its current state.
        `principal` is for whom the session acts, instead of the client's own. It is the author of changes in
        the event log, also for tools that are called with this session. It is not verified. In a tool, it has
        no effect: the author is who called the tool.
        """
        options = (*consistency_metadata(consistency), *principal_metadata(principal))
        return AsyncSession(
            self._sender.transport,
            self._id,
            codec=self._scope.codec,
            metadata=self._scope.with_metadata(options).metadata,
            timeout_s=self._sender.timeout_s if timeout_s is None else timeout_s,
            caller=self.caller,
        )

    # --- one variable ---

    async def get(self, name: str, default: Any = None) -> Any:
        """The value, or `default` if the variable does not exist. `variable` raises an error then."""
        return await self._sender.run(variables.get(self._scope, name, default))

    async def variable(self, name: str, *, bypass_cache: bool = False) -> Variable:
        """The variable with its version, type, metadata, access rules, dependencies and lock."""
        return await self._sender.run(variables.variable(self._scope, name, bypass_cache=bypass_cache))

    async def set(
        self, name: str, value: Any, *, expected_version: int = 0, metadata: Mapping[str, str] | None = None
    ) -> int:
        """Set a registered variable; returns its new version.

        With `expected_version`, raises Conflict if the current version is different (compare-and-set).
        """
        return await self._sender.send(
            variables.set_value(
                self._scope, name, value, expected_version=expected_version, metadata=metadata
            )
        )

    async def put(self, name: str, value: Any) -> int:
        """Set a variable, and register it first if it does not exist. Returns its version."""
        return await self._sender.run(variables.put(self._scope, name, value))

    async def register(
        self,
        name: str,
        value: Any,
        type: VariableType | Literal[""] = "",  # noqa: A002
        *,
        constraints: Mapping[str, Any] | None = None,
        metadata: Mapping[str, str] | None = None,
        access: Mapping[str, Any] | None = None,
    ) -> Registered:
        """Create a variable. Without `type`, the type is inferred from the value (a tensor for an array).

        If a variable with this name and type exists, its value, constraints and metadata are replaced, and
        its access rules if `access` is given. Raises AlreadyExists if it has a different type. `access`
        states who may read, write and watch the variable:
        ``{"write": {"principals": ["alice"], "tools": ["train"]}}``.
        """
        return await self._sender.send(
            variables.register(
                self._scope, name, value, type, constraints=constraints, metadata=metadata, access=access
            )
        )

    async def delete(self, name: str) -> None:
        """Delete a variable. Raises Refused if another variable requires it."""
        await self._sender.send(variables.delete(self._scope, name))

    async def exists(self, name: str) -> bool:
        """Whether the variable exists and the caller may read it."""
        return await self._sender.run(variables.exists(self._scope, name))

    async def change(
        self,
        name: str,
        function: Callable[[Any], Any],
        *,
        default: Any = variables.NO_DEFAULT,
        attempts: int = 16,
        metadata: Mapping[str, str] | None = None,
    ) -> Any:
        """Read the value, apply `function` and write the result; repeat if another writer was faster.

        Returns the new value. Raises Conflict after `attempts` attempts. `function` may run several times.
        With `default`, it gets this value if the variable does not exist, and the variable is created.
        """
        return await self._sender.run(
            variables.change(
                self._scope, name, function, default=default, attempts=attempts, metadata=metadata
            )
        )

    # --- several variables ---

    @overload
    async def get_many(
        self, *names: str, include_metadata: Literal[False] = False, default: Any = ...
    ) -> dict[str, Any]: ...
    @overload
    async def get_many(self, *names: str, include_metadata: Literal[True]) -> dict[str, Variable]: ...
    @overload
    async def get_many(
        self, *names: str, include_metadata: Literal[True], default: Any
    ) -> dict[str, Any]: ...
    async def get_many(
        self, *names: str, include_metadata: bool = False, default: Any = variables.NO_DEFAULT
    ) -> dict[str, Any]:
        """The values of all `names`, read at the same time; with `include_metadata`, whole variables.

        A missing variable gets `default`. Without it, raises VariableNotFoundError with all missing names.
        """
        steps = batches.get_many(self._scope, names, include_metadata=include_metadata, default=default)
        return await self._sender.run(steps)

    @overload
    async def update(
        self,
        values: Mapping[str, Any],
        /,
        *,
        atomic: bool = True,
        expected_versions: Mapping[str, int] | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Versions: ...
    @overload
    async def update(
        self,
        name: str,
        function: Callable[[Any], Any],
        /,
        *,
        default: Any = ...,
        attempts: int = 16,
        metadata: Mapping[str, str] | None = None,
    ) -> Any: ...
    async def update(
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
        """Set several registered variables in one request, or change one with a function.

        ``update({"x": 1, "y": 2})`` sets all variables or none and returns their new versions. If one is
        refused, it raises the same error as `set` of this variable. With ``atomic=False`` it sets all
        variables that it can, and `errors` of the result contains the others. ``update("x", function)`` is
        the same as `change`.
        """
        if isinstance(values, str):
            if function is None:
                raise TypeError("update of one variable takes a function; use set for a value")
            return await self.change(values, function, default=default, attempts=attempts, metadata=metadata)
        return await self._sender.send(
            batches.update(
                self._scope,
                values,
                atomic=atomic,
                expected_versions=expected_versions,
                metadata=metadata,
            )
        )

    async def list_variables(self, pattern: str = "") -> list[Variable]:
        """All variables whose whole name matches the glob (`*` and `?`; all if empty), by name."""
        return await self._sender.run(variables.list_all_variables(self._scope, pattern))

    def iter_variables(
        self, pattern: str = "", *, page_size: int = variables.PAGE
    ) -> AsyncIterator[Variable]:
        """The same as `list_variables`, read in pages of `page_size` while you iterate."""
        call = variables.list_variables(self._scope, pattern, page_size=page_size)
        return self._sender.pages(call, lambda found: variables.decode(self._scope, found))

    async def names(self, pattern: str = "") -> list[str]:
        """The names of all variables, or of those that match the glob."""
        return await self._sender.run(variables.names(self._scope, pattern))

    # --- variables that several callers share ---

    async def setdefault(self, name: str, value: Any) -> Any:
        """The value. If the variable does not exist, it is created with `value`."""
        return await self._sender.run(commits.setdefault(self._scope, name, value))

    async def add(self, name: str, amount: float = 1) -> Any:
        """Add a number to a variable, and return the sum. A missing variable counts as 0."""
        return await self._sender.run(commits.add(self._scope, name, amount))

    async def append(self, name: str, item: Any, *, keep_last: int | None = None) -> int:
        """Add an item to the end of a list, and return its new length. A missing list counts as empty.

        With `keep_last`, the same change drops the oldest items, so that at most this many stay.
        """
        return await self.extend(name, (item,), keep_last=keep_last)

    async def extend(
        self,
        name: str,
        items: Iterable[Any],
        *,
        expected_length: int | None = None,
        keep_last: int | None = None,
    ) -> int:
        """Add items to the end of a list, and return its new length. See `append` for `keep_last`.

        With `expected_length`, raises Conflict if the list has a different length before.
        """
        steps = commits.extend(self._scope, name, items, expected_length=expected_length, keep_last=keep_last)
        return await self._sender.run(steps)

    async def keep_last(self, name: str, count: int) -> int:
        """Drop all but the last `count` items of a list, without reading it. Returns its new length."""
        return await self.extend(name, (), keep_last=count)

    async def last(self, name: str, count: int) -> list[Any]:
        """The last `count` items of a list, in order. Only these are read. A missing list counts as empty."""
        return await self._sender.run(commits.last(self._scope, name, count))

    async def pop_last(self, name: str) -> Any:
        """Remove the last item of a list, and return it. Raises IndexError if the list is empty."""
        return commits.only_item(name, await self._sender.send(commits.pop_last(self._scope, name)))

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncIterator[AsyncTransaction]:
        """Changes that the end of the block writes together. After an exception, nothing is written.

        Raises Conflict if a variable that the block has read was changed meanwhile; see `transact`.
        """
        transaction = AsyncTransaction.begin(self._sender, self._scope)
        yield transaction
        await self._sender.run(commits.commit(transaction.draft))

    # --- jobs ---

    @_signatures.AsyncSessionSubmit
    async def submit(
        self,
        tool: str | Callable[..., Any],
        /,
        *positional: Any,
        options: JobOptions = DEFAULT_JOB_OPTIONS,
        **arguments: Any,
    ) -> AsyncJob:
        """Submit a call of a tool as a job of this session. See `Client.submit`."""
        name, arguments, options, convert = submits.prepare(tool, positional, arguments, options)
        return await self._submit_job(name, arguments, options, convert)

    async def submit_with(
        self,
        tool: str,
        arguments: Mapping[str, Any],
        *,
        options: JobOptions = DEFAULT_JOB_OPTIONS,
        **named: Unpack[NamedJobOptions],
    ) -> AsyncJob:
        """Like `submit`, for arguments of any name."""
        return await self._submit_job(tool, arguments, submits.merge(options, named))

    async def _submit_job(
        self, tool: str, arguments: Mapping[str, Any], options: JobOptions, convert: Reader | None = None
    ) -> AsyncJob:
        address = await self._sender.run(jobs.submit(jobs.of_session(self._scope), tool, arguments, options))
        return AsyncJob(self._sender, address, convert=convert)

    def job(self, name: str) -> AsyncJob:
        """The session's job with this name. Sends no request."""
        return AsyncJob(self._sender, jobs.address(jobs.of_session(self._scope), name))

    def jobs(
        self, *, state: str | Sequence[str] = "", tool: str = "", page_size: int = jobs.PAGE
    ) -> AsyncIterator[JobStatus]:
        """The session's jobs, read in pages while you iterate. See `Client.jobs`."""
        return self._sender.pages(jobs.list_jobs(jobs.of_session(self._scope), state, tool, page_size))

    # --- history and watches ---

    def history(self, name: str, *, limit: int | None = None, before: int = 0) -> AsyncIterator[Version]:
        """The versions of a variable, newest first, read in pages while you iterate.

        Returns at most `limit` versions, and only those below version `before`.
        """
        return self._sender.pages(history.history(self._scope, name, limit=limit, before=before))

    async def rollback(
        self,
        name: str,
        version: int,
        *,
        expected_version: int = 0,
        metadata: Mapping[str, str] | None = None,
    ) -> Variable:
        """Restore the value of an old version as a new version. Returns the variable.

        Raises Invalid if the value violates a current constraint.
        """
        return await self._sender.run(
            history.rollback(self._scope, name, version, expected_version=expected_version, metadata=metadata)
        )

    def watch(self, *names: str, initial: bool = True, after: int | None = None) -> AsyncWatch:
        """The updates of these variables, or of the whole session. Survives the death of its node.

        With `initial`, the current values come first, and then every later change. To resume a watch, pass
        the `position` of the last update as `after`; there are no initial values then.
        """
        return AsyncWatch(self._sender, WatchState(self._scope, names, initial=initial, after=after))

    # --- dependencies and access ---

    async def depend(self, name: str, on: str, kind: str = "derives") -> None:
        """Record that variable `name` depends on variable `on`.

        `kind` is `derives` (its value is computed from the other), `requires` (the other cannot be deleted
        while this one exists) or `relates`. Raises Refused if this would create a cycle.
        """
        await self._sender.send(relations.depend(self._scope, name, on, kind))

    async def undepend(self, name: str, on: str) -> bool:
        """Remove a dependency. Returns False if it did not exist."""
        return await self._sender.send(relations.undepend(self._scope, name, on))

    async def set_access(self, name: str, rules: Mapping[str, Any] | None) -> None:
        """Set who may read, write and watch a variable; None or {} removes all restrictions."""
        await self._sender.send(relations.set_access(self._scope, name, rules))

    # --- optimizations ---

    def optimize(
        self,
        name: str,
        *,
        optimizer_id: str = "",
        lease_s: float = 0,
        config: Mapping[str, str] | None = None,
    ) -> AsyncOptimization:
        """Lock a variable for the `async with` block, so that only `set` of its result can write it.

        The lock ends with the block, or `lease_s` seconds (0: 30 s) after the last write or `renew`.
        """
        request = locks.lock_request(
            self._scope, name, optimizer_id=optimizer_id, lease_s=lease_s, config=config
        )
        return AsyncOptimization(self._sender, request)

    async def start_optimization(
        self,
        name: str,
        *,
        optimizer_id: str,
        lease_s: float = 0,
        config: Mapping[str, str] | None = None,
    ) -> Lease:
        """Lock a variable, or renew this optimizer's lock. The lock stays; `optimize` is safer."""
        return await self._sender.send(
            locks.start(self._scope, name, optimizer_id, lease_s=lease_s, config=config)
        )

    async def stop_optimization(self, name: str, optimization_id: str = "", *, force: bool = False) -> Any:
        """Unlock a variable, identified by its optimization's id, or by force. Returns its value."""
        return await self._sender.run(locks.stop(self._scope, name, optimization_id, force=force))

    # --- the session itself ---

    async def info(self) -> SessionInfo:
        """Information about the session, such as its metadata and expiry."""
        return await self._sender.send(sessions.info(self._scope))

    async def touch(self) -> bool:
        """Extend the session's lifetime. Returns False if it no longer exists."""
        return await self._sender.send(sessions.touch(self._scope))

    async def export(self) -> Document:
        """The session as plain JSON, read at one moment. See `snakepit.write_document`.

        `Client.import_session` creates a new session from it.
        """
        try:
            return await self._sender.send(exchange.export(self._scope))
        except Exhausted:
            call = exchange.export_parts(self._scope)
        parts = self._sender.transport.stream(call.method, call.request, timeout_s=self._sender.timeout_s)
        return exchange.join([part async for part in parts])

    async def close(self, *, force: bool = False) -> bool:
        """Delete the session and everything in it. Returns False if it did not exist.

        Its open jobs are cancelled. Without `force`, raises Refused while another client's optimization
        locks one of its variables.
        """
        return await self._sender.send(sessions.close(self._scope, force=force))

    async def delete_session(self) -> bool:
        """The same as `close` with `force`."""
        return await self.close(force=True)

    async def _pairs(self) -> AsyncIterator[tuple[str, Any]]:
        async for variable in self.iter_variables():
            yield variable.name, variable.value

    def __repr__(self) -> str:
        return f"AsyncSession({self._id!r})"
