"""The client for asyncio: calls tools and manages sessions through any node."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any, Self, Unpack

from snakepit._client import _signatures
from snakepit._client._aio_job import AsyncJob
from snakepit._client._aio_programs import AsyncPrograms
from snakepit._client._aio_session import AsyncSession
from snakepit._client._aio_tool_stream import AsyncToolStream
from snakepit._client._ops import catalog, exchange, jobs, pools, sessions, subjects, submits, tools
from snakepit._client._ops.catalog import ToolInfo
from snakepit._client._ops.jobs import JobStatus
from snakepit._client._ops.log import LogQuery, LogState
from snakepit._client._ops.pools import Action, Pool, WorkerInfo
from snakepit._client._ops.sessions import SessionInfo
from snakepit._client._ops.subjects import Erasure, Subject
from snakepit._client._ops.submits import DEFAULT_JOB_OPTIONS, JobOptions, NamedJobOptions
from snakepit._client._ops.tools import DEFAULT_OPTIONS, CallOptions, CallResult, NamedOptions
from snakepit._client._scope import CLUSTER_SCOPE, Scope, consistency_metadata, principal_metadata
from snakepit._client._sender import AsyncSender
from snakepit._client._traces import short_trace, short_traces
from snakepit._client._watch import AsyncLog
from snakepit._tools import _typed_calls
from snakepit._tools._conversion import Reader
from snakepit._transport._aio_endpoints import AsyncEndpoints
from snakepit._transport._targets import find_cluster
from snakepit._values._codec import Codec
from snakepit._values._document import Document
from snakepit._values._literals import Consistency
from snakepit.errors import SessionNotFoundError


@short_traces
class AsyncClient:
    """A connection to a cluster through some of its nodes.

    `endpoints` is a connection string, or a list, or a text with commas, of host:port or unix:path. A text
    that begins with a slash is the path of a file with one of these. Defaults are the environment variable
    SNAKEPIT_ENDPOINTS, the file that `snakepit login` writes, and the cluster on this machine. `principal` is
    the caller's name in the audit log; it is not verified.
    `timeout_s` limits each request, including retries on other nodes. Without it, the pool limits calls and
    streams of tools (`call_timeout_ms`, 5 minutes by default), and all other requests have 30 s. If a node
    dies, its pending requests are sent to another node with the same request id, except calls of tools that
    must not run twice. With `spread`, successive calls go to successive nodes. `consistency` applies to all
    reads: linearizable (the default), lease or stale. `allow_pickle` accepts pickled lists of numbers from
    old clients, but no other pickled data.

    Without asyncio, it is safe to share between threads.

    With asyncio, it can be used in several event loops, for example in several `asyncio.run`.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] = "",
        *,
        principal: str = "",
        timeout_s: float | None = None,
        spread: bool = False,
        consistency: Consistency = "",
        allow_pickle: bool = False,
    ) -> None:
        self._endpoints = AsyncEndpoints(
            *find_cluster(endpoints),
            metadata=(*principal_metadata(principal), *consistency_metadata(consistency)),
            timeout_s=timeout_s,
            spread=spread,
            finds_nodes=True,
        )
        self._codec = Codec(allow_pickle)
        self._sender = AsyncSender(self._endpoints)

    # --- tools ---

    @_signatures.AsyncClientCall
    async def call(
        self,
        tool: str | Callable[..., Any],
        /,
        session: AsyncSession | str | None = None,
        *positional: Any,
        options: CallOptions = DEFAULT_OPTIONS,
        **arguments: Any,
    ) -> CallResult:
        """Run a tool and wait for its result. Raises ToolError if the tool raises an exception.

        `options` has time limit, pool, idempotency and more. Without `options`, you can also give them by
        name: ``call("train", pool="gpu", x=1)``. A tool that has a parameter with the name of such an
        option gets the value too. To keep them apart, and for arguments named `session` or `options`, use
        `call_with`.

        `tool` can also be the function itself: ``call(step, session, rate=0.2)``. Type checkers then check
        the arguments, which can also be positional. The value has the tool's return type, or this raises
        WrongResult. Give options with `CallOptions.bind`. See "Typed calls" in docs/guides/tools.md.
        """
        if callable(tool):
            typed = _typed_calls.prepare(tool, positional, arguments, options, DEFAULT_OPTIONS)
            result = await self.call_with(typed.name, typed.arguments, session, options=typed.options)
            return replace(result, value=typed.convert(result.value))
        if positional:
            raise _typed_calls.positional_error(tool)
        options, arguments = tools.separate_options(options, arguments)
        try:
            return await self.call_with(tool, arguments, session, options=options)
        except SessionNotFoundError as error:
            raise tools.explain_missing_session(error, "call_with") from error.__cause__

    async def call_with(
        self,
        tool: str,
        arguments: Mapping[str, Any],
        session: AsyncSession | str | None = None,
        *,
        options: CallOptions = DEFAULT_OPTIONS,
        **named: Unpack[NamedOptions],
    ) -> CallResult:
        """Like `call`, for arguments of any name."""
        options = tools.for_user_of(_scope_of(session), replace(options, **named) if named else options)
        call = tools.call(tool, arguments, _id_of(session), options)
        response = await self._endpoints.unary(
            call.method, call.request, timeout_s=options.timeout_s, request_id=options.request_id
        )
        return call.read(response)

    @_signatures.AsyncClientStream
    def stream(
        self,
        tool: str | Callable[..., Any],
        /,
        session: AsyncSession | str | None = None,
        *positional: Any,
        options: CallOptions = DEFAULT_OPTIONS,
        **arguments: Any,
    ) -> AsyncToolStream:
        """The values that a streaming tool yields, as they arrive. Closing the iterator cancels the call.

        `stream(...).chunks()` also gives their numbers. If a node dies and the pool's journal is `full`, the
        stream continues exactly, or fails and says why. Raises ToolError if the tool raises an exception,
        after the values that it has yielded. Options and arguments work as in `call`; see `stream_with`.
        If `tool` is the function itself, the values have the type that it yields.
        """
        if callable(tool):
            typed = _typed_calls.prepare(tool, positional, arguments, options, DEFAULT_OPTIONS, stream=True)
            options = tools.for_user_of(_scope_of(session), typed.options)
            call = tools.stream(typed.name, typed.arguments, _id_of(session), options)
            return AsyncToolStream(self._endpoints, tools.converting(call, typed.convert), options)
        if positional:
            raise _typed_calls.positional_error(tool)
        options, arguments = tools.separate_options(options, arguments, stream=True)
        return self.stream_with(tool, arguments, session, options=options)

    def stream_with(
        self,
        tool: str,
        arguments: Mapping[str, Any],
        session: AsyncSession | str | None = None,
        *,
        options: CallOptions = DEFAULT_OPTIONS,
        **named: Unpack[NamedOptions],
    ) -> AsyncToolStream:
        """Like `stream`, for arguments of any name."""
        options = tools.for_user_of(_scope_of(session), replace(options, **named) if named else options)
        call = tools.stream(tool, arguments, _id_of(session), options)
        return AsyncToolStream(self._endpoints, call, options)

    async def tools(self) -> list[ToolInfo]:
        """The tools of all pools of the cluster, sorted by name, with the JSON Schemas of their arguments."""
        return await self._sender.run(catalog.list_tools())

    async def ping(self, message: str = "") -> str:
        """Send a message to a node and return its response."""
        return await self._sender.send(tools.ping(message))

    # --- jobs ---

    @_signatures.AsyncClientSubmit
    async def submit(
        self,
        tool: str | Callable[..., Any],
        /,
        session: AsyncSession | str | None = None,
        *positional: Any,
        options: JobOptions = DEFAULT_JOB_OPTIONS,
        **arguments: Any,
    ) -> AsyncJob:
        """Submit a call of any tool as a job. Returns when a majority of the nodes has it on disk.

        The job stays until it has ended, whoever dies. The log keeps its arguments and its result for ever.
        Without `options`, you can also give them by name, except `principal`: ``submit("train", delay_s=60,
        x=1)``. A tool that has a parameter with the name of such an option gets the value too. To keep them
        apart, and for arguments named `session` or `options`, use `submit_with`. Raises NotFound if there
        is no such tool, and Invalid for unknown or missing arguments, unless `pool` is given.

        As in `call`, `tool` can be the function itself. Then give options with `JobOptions.bind`.
        """
        name, arguments, options, convert = submits.prepare(tool, positional, arguments, options)
        try:
            return await self._submit_job(name, arguments, session, options, convert)
        except SessionNotFoundError as error:
            raise tools.explain_missing_session(error, "submit_with") from error.__cause__

    async def submit_with(
        self,
        tool: str,
        arguments: Mapping[str, Any],
        session: AsyncSession | str | None = None,
        *,
        options: JobOptions = DEFAULT_JOB_OPTIONS,
        **named: Unpack[NamedJobOptions],
    ) -> AsyncJob:
        """Like `submit`, for arguments of any name."""
        return await self._submit_job(tool, arguments, session, submits.merge(options, named))

    async def _submit_job(
        self,
        tool: str,
        arguments: Mapping[str, Any],
        session: AsyncSession | str | None,
        options: JobOptions,
        convert: Reader | None = None,
    ) -> AsyncJob:
        address = await self._sender.run(jobs.submit(_scope_for_jobs(session), tool, arguments, options))
        return AsyncJob(self._sender, address, convert=convert)

    def job(self, job_id: str) -> AsyncJob:
        """The job with the id NAME@SESSION, or with this name if it has no session. Sends no request."""
        return AsyncJob(self._sender, jobs.address(CLUSTER_SCOPE, job_id))

    def jobs(
        self,
        *,
        state: str | Sequence[str] = "",
        tool: str = "",
        session: AsyncSession | str | None = None,
        page_size: int = jobs.PAGE,
    ) -> AsyncIterator[JobStatus]:
        """The jobs of all sessions or of one, read in pages while you iterate. The open ones come first.

        `state` is a state, "open", or several. A job that ends meanwhile can occur twice. `value` and `error`
        are None here: `reason` says why a job has failed, and `client.job(id).status()` has both.
        """
        return self._sender.pages(jobs.list_jobs(_scope_for_jobs(session), state, tool, page_size))

    async def pause_jobs(self, *, node: int = 0) -> None:
        """Start no more jobs on one node, or on all. Running jobs continue, and new ones are accepted."""
        await self._sender.send(jobs.pause(node, paused=True))

    async def resume_jobs(self, *, node: int = 0) -> None:
        """End the pause of one node, or all pauses."""
        await self._sender.send(jobs.pause(node, paused=False))

    # --- the log ---

    def log(
        self,
        *,
        session: AsyncSession | str | None = None,
        events: Sequence[str] = (),
        variable: str = "",
        principal: str = "",
        tool: str = "",
        worker: str = "",
        node: int = 0,
        since: datetime | None = None,
        until: datetime | None = None,
        call_id: str = "",
        request_id: str = "",
        start: int = 1,
        end: int = 0,
        limit: int = 0,
        follow: bool = False,
    ) -> AsyncLog:
        """Events of the log in order, from position `start` to `end` (0: the end), at most `limit`.

        Events must match all given filters: `events` are kinds such as VariableSet, `principal` is who made
        the change, `tool` the tool that made it, `node` the node that received the request. `since` is
        inclusive, `until` exclusive. With `follow`, the iterator waits for new events. If its node dies, it
        continues on another node, without gaps or duplicates.
        """
        query = LogQuery(
            session=_id_of(session),
            events=events,
            variable=variable,
            principal=principal,
            tool=tool,
            worker=worker,
            node=node,
            since=since,
            until=until,
            call_id=call_id,
            request_id=request_id,
            start=start,
            end=end,
            limit=limit,
            follow=follow,
        )
        return AsyncLog(self._sender, LogState(query))

    # --- pools ---

    async def pools(self) -> list[Pool]:
        """The cluster's pools, and their state on the node that answers."""
        return await self._sender.send(pools.list_pools())

    async def put_pool(
        self,
        name: str,
        definition: Mapping[str, Any],
        *,
        expected_version: int = 0,
        create_only: bool = False,
    ) -> int:
        """Create a pool on all nodes, or replace its definition. Returns the new version.

        `definition` has the settings of docs/reference/settings.md, such as `adapter` and `size`. Raises Conflict if
        `expected_version` is not the current version, and AlreadyExists with `create_only` if the pool
        exists.
        """
        call = pools.put(name, definition, expected_version=expected_version, create_only=create_only)
        return await self._sender.send(call)

    async def remove_pool(self, name: str) -> bool:
        """Remove a pool after its workers have finished. Returns whether the pool existed."""
        return await self._sender.send(pools.remove(name))

    async def workers(self) -> list[WorkerInfo]:
        """The workers of all nodes in `endpoints`. Nodes that do not respond are left out."""
        call = pools.workers()
        return pools.merge_workers(call, await self._endpoints.unary_all(call.method, call.request))

    async def control_workers(self, action: Action, *, worker_id: str = "", pool: str = "") -> list[str]:
        """Restart, drain or kill one worker, those of a pool, or all. Returns the ids of these workers.

        Reaches only the nodes in `endpoints`.
        """
        call = pools.control(action, worker_id=worker_id, pool=pool)
        return pools.merge_worker_ids(call, await self._endpoints.unary_all(call.method, call.request))

    # --- sessions ---

    async def create_session(
        self,
        session_id: str,
        *,
        ttl_s: int | None = None,
        metadata: Mapping[str, str] | None = None,
        enable_caching: bool = False,
        cache_ttl_s: int = 0,
        enable_telemetry: bool = False,
        subject: str = "",
    ) -> AsyncSession:
        """Create a session that expires `ttl_s` seconds after its last use.

        The default is 30 days or the default of the node, whichever is longer, within the limit of the
        cluster. 0 is the default of the node. A session that exists is returned unchanged. With
        `enable_caching`, nodes answer reads without asking the leader, from data that is at most
        `cache_ttl_s` seconds old (0: 5 s). With `enable_telemetry`, they log each request. With a `subject`,
        values are encrypted with that subject's key until `erase_subject` destroys the key; the session's id
        must then begin with `sealed:`.
        """
        await self._sender.run(
            sessions.create(
                session_id,
                ttl_s=ttl_s,
                metadata=metadata,
                enable_caching=enable_caching,
                cache_ttl_s=cache_ttl_s,
                enable_telemetry=enable_telemetry,
                subject=subject,
            )
        )
        return self.session(session_id)

    def session(self, session_id: str) -> AsyncSession:
        """An existing session. Sends no request."""
        return AsyncSession(self._endpoints, session_id, codec=self._codec)

    def sessions(
        self,
        pattern: str = "",
        *,
        metadata: Mapping[str, str] | None = None,
        created_after: datetime | None = None,
        created_before: datetime | None = None,
        idle_s: float = 0,
        page_size: int = sessions.PAGE,
    ) -> AsyncIterator[SessionInfo]:
        """The cluster's sessions, read in pages while you iterate.

        Selects sessions whose whole id matches the glob `pattern`, that have all of `metadata`, were created
        in the given period and have not been used for `idle_s` seconds.
        """
        period = (created_after, created_before)
        call = sessions.list_sessions(
            pattern, metadata=metadata, created=period, idle_s=idle_s, page_size=page_size
        )
        return self._sender.pages(call)

    def subjects(self) -> AsyncIterator[Subject]:
        """The subjects whose keys encrypt sealed sessions, by name, read in pages while you iterate."""
        return self._sender.pages(subjects.list_subjects())

    async def erase_subject(self, subject: str) -> Erasure:
        """Destroy the subject's key, so that nobody can read the values of its sessions any more.

        Raises NotFound if there is no such subject.
        """
        return await self._sender.send(subjects.erase(subject))

    async def import_session(self, document: Document, session_id: str = "") -> AsyncSession:
        """Create a session from the result of `AsyncSession.export`. Its default id is that of the export.

        Imports everything or nothing. Raises AlreadyExists if there is a session with this id.
        """
        imported = await self._sender.run(exchange.import_session(document, session_id))
        return self.session(imported.session_id)

    @property
    def programs(self) -> AsyncPrograms:
        """The programs of the cluster, which belong to no session."""
        return AsyncPrograms(self._sender, Scope(codec=self._codec))

    async def close(self) -> None:
        """Close all connections. Sessions continue to exist."""
        await self._endpoints.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


@short_trace
def connect_async(
    endpoints: str | Sequence[str] = "",
    *,
    principal: str = "",
    timeout_s: float | None = None,
    spread: bool = False,
    consistency: Consistency = "",
    allow_pickle: bool = False,
) -> AsyncClient:
    """Create a client for asyncio for the cluster of these nodes. See `Client`."""
    return AsyncClient(
        endpoints,
        principal=principal,
        timeout_s=timeout_s,
        spread=spread,
        consistency=consistency,
        allow_pickle=allow_pickle,
    )


def _id_of(session: AsyncSession | str | None) -> str:
    return session.id if isinstance(session, AsyncSession) else session or ""


def _scope_of(session: AsyncSession | str | None) -> Scope:
    return session._scope if isinstance(session, AsyncSession) else CLUSTER_SCOPE


def _scope_for_jobs(session: AsyncSession | str | None) -> Scope:
    return session._scope if isinstance(session, AsyncSession) else Scope(session or "")
