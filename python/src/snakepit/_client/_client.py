# Generated from _aio_client.py by scripts/lib/sync_client.py. Do not edit.
"""The client: calls tools and manages sessions through any node."""

from __future__ import annotations

import functools
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any, Self, Unpack

from snakepit._client import _signatures
from snakepit._client._implicit_endpoints import ImplicitEndpoints
from snakepit._client._job import Job
from snakepit._client._ops import (
    catalog,
    exchange,
    job_lists,
    jobs,
    pools,
    sessions,
    subjects,
    submits,
    tools,
)
from snakepit._client._ops.catalog import ToolInfo
from snakepit._client._ops.jobs import JobStatus
from snakepit._client._ops.log import LogQuery, LogState
from snakepit._client._ops.pools import Action, Pool, WorkerInfo
from snakepit._client._ops.retries import RetriedJobs, Retry
from snakepit._client._ops.sessions import SessionInfo
from snakepit._client._ops.subjects import Erasure, Subject
from snakepit._client._ops.submits import DEFAULT_JOB_OPTIONS, JobOptions, NamedJobOptions
from snakepit._client._ops.tools import DEFAULT_OPTIONS, CallOptions, CallResult, NamedOptions
from snakepit._client._programs import Programs
from snakepit._client._scope import CLUSTER_SCOPE, Call, Scope, consistency_metadata, principal_metadata
from snakepit._client._sender import Sender
from snakepit._client._session import Session
from snakepit._client._tool_stream import ToolStream
from snakepit._client._traces import short_trace, short_traces
from snakepit._client._watch import Log
from snakepit._tools import _typed_calls
from snakepit._tools._conversion import Reader
from snakepit._transport._attempts import random_uuid
from snakepit._transport._endpoints import Endpoints
from snakepit._transport._targets import find_cluster
from snakepit._values._codec import Codec
from snakepit._values._document import Document
from snakepit._values._literals import Consistency
from snakepit.errors import SessionNotFoundError, SnakepitError


@short_traces
class Client:
    """A client that connects to a cluster through one or more of its nodes.

    - `endpoints`: a connection string, or `host:port` and `unix:path` addresses as a list or a
      comma-separated string. A string that starts with a slash is the path of a file to read the value from.
      If omitted, the client uses the SNAKEPIT_ENDPOINTS environment variable, then the file written by
      `snakepit login`, then the cluster on this machine.
    - `principal`: the caller name to record in the audit log. It is not authenticated.
    - `timeout_s`: the timeout for each request, including retries on other nodes. By default, tool calls and
      streams use their pool's `call_timeout_ms` (5 minutes unless configured), and all other requests time
      out after 30 s.
    - `spread`: distribute calls across the nodes round-robin.
    - `consistency`: the consistency level of all reads: `linearizable` (the default), `lease` or `stale`.
    - `allow_pickle`: accept pickled lists of numbers written by old clients. Any other pickle is still
      rejected.

    If a node fails, the client retries pending requests on another node with the same request id. Tool calls
    that must not run twice are not retried, but a call of a durable tool goes on waiting for its job.

    The client is thread-safe.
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
        kind = Endpoints if endpoints else ImplicitEndpoints
        self._endpoints = kind(
            *find_cluster(endpoints),
            metadata=(*principal_metadata(principal), *consistency_metadata(consistency)),
            timeout_s=timeout_s,
            spread=spread,
            finds_nodes=True,
        )
        self._codec = Codec(allow_pickle)
        self._sender = Sender(self._endpoints)

    # --- tools ---

    @_signatures.ClientCall
    def call(
        self,
        tool: str | Callable[..., Any],
        /,
        session: Session | str | None = None,
        *positional: Any,
        options: CallOptions = DEFAULT_OPTIONS,
        **arguments: Any,
    ) -> CallResult:
        """Call a tool and wait for its result. Raises ToolError if the tool raises an exception.

        Use `options` to set the timeout, pool, idempotency and more. If you omit `options`, you can pass them
        as keywords instead: ``call("train", pool="gpu", x=1)``. If the tool has a parameter with the same
        name as such an option, the call raises Invalid: pass `options`, so that every keyword is an argument.
        Only `idempotency_key` and `request_id` can be both. Use `call_with` to pass an argument named
        `session` or `options`.

        For a typed call, pass the function instead of its name: ``call(step, session, rate=0.2)``. Arguments
        can then be positional, and type checkers verify them. The result is converted to the tool's return
        type, and WrongResult is raised if it doesn't match. Set options with `CallOptions.bind`. See "Typed
        calls" in docs/guides/tools.md.
        """
        if callable(tool):
            typed = _typed_calls.prepare(tool, positional, arguments, options, DEFAULT_OPTIONS)
            result = self.call_with(typed.name, typed.arguments, session, options=typed.options)
            return replace(result, value=typed.convert(result.value))
        if positional:
            raise _typed_calls.positional_error(tool)
        options, arguments = tools.separate_options(options, arguments)
        try:
            return self.call_with(tool, arguments, session, options=options)
        except SessionNotFoundError as error:
            raise tools.explain_missing_session(error, "call_with") from error.__cause__

    def call_with(
        self,
        tool: str,
        arguments: Mapping[str, Any],
        session: Session | str | None = None,
        *,
        options: CallOptions = DEFAULT_OPTIONS,
        **named: Unpack[NamedOptions],
    ) -> CallResult:
        """Like `call`, but takes the tool's arguments as a mapping, so they can't clash with options."""
        options = tools.for_user_of(_scope_of(session), tools.merge(options, named))
        call = tools.call(tool, arguments, _id_of(session), options)
        request_id, began = options.request_id or random_uuid(), time.monotonic()
        try:
            response = self._endpoints.unary(
                call.method, call.request, timeout_s=options.timeout_s, request_id=request_id
            )
        except SnakepitError as error:
            if not tools.may_have_lost_job(call, error):
                raise
            deadline = began + self._endpoints.budget_s(call.method, options.timeout_s)
            if (resumed := self._resume_job(call, request_id, deadline)) is None:
                raise
            response = resumed
        if tools.JOB_ID in response.metadata:
            self._durable_tools.add(tool)
        else:
            self._durable_tools.discard(tool)
        return call.read(response)

    @functools.cached_property
    def _durable_tools(self) -> set[str]:
        """The tools whose last call was a job. For them it is worth waiting until a node returns."""
        return set()

    def _resume_job(self, call: Call[CallResult], request_id: str, deadline: float) -> Any:
        """Wait for the job of a call that has lost its node. Returns the response, or None without a job."""
        tool = call.request.tool_name
        self._endpoints.avoid_last_node()
        lookup = Sender(self._endpoints, min(tools.LOOKUP_TIMEOUT_S, deadline - time.monotonic()))
        try:
            # Even a single address may lead to other nodes, through a load balancer.
            if tool not in self._durable_tools and not lookup.run(tools.is_durable(tool)):
                return None
            method, left_s = tools.resuming(call.method), deadline - time.monotonic()
            return self._endpoints.unary(method, call.request, timeout_s=left_s, request_id=request_id)
        except SnakepitError as error:
            if error.job_id:
                raise
            return None

    @_signatures.ClientStream
    def stream(
        self,
        tool: str | Callable[..., Any],
        /,
        session: Session | str | None = None,
        *positional: Any,
        options: CallOptions = DEFAULT_OPTIONS,
        **arguments: Any,
    ) -> ToolStream:
        """Call a streaming tool and iterate over the values it yields.

        Closing the iterator cancels the call. Use `stream(...).chunks()` to get sequence numbers as well. If
        the tool raises an exception, you receive the values it has already yielded, and then ToolError is
        raised. If a node fails and the pool's `journal` setting is `full`, the stream either resumes without
        gaps or duplicates, or raises an error that explains why it can't.

        A durable tool runs as a job, as in `Job.stream`, and continues if you close the iterator. Only such a
        stream accepts an `idempotency_key`.

        Options and arguments work as in `call`; see also `stream_with`. If you pass the function instead of
        its name, values are converted to the type it yields.
        """
        if callable(tool):
            typed = _typed_calls.prepare(tool, positional, arguments, options, DEFAULT_OPTIONS, stream=True)
            options = tools.for_user_of(_scope_of(session), typed.options)
            call = tools.stream(typed.name, typed.arguments, _id_of(session), options)
            convert = functools.partial(_typed_calls.convert_returned, tool)
            call = tools.converting(call, typed.convert)
            return ToolStream(self._endpoints, call, options, convert, convert_item=typed.convert)
        if positional:
            raise _typed_calls.positional_error(tool)
        job_key = tools.job_key(arguments) if options is DEFAULT_OPTIONS else ""
        options, arguments = tools.separate_options(options, arguments, stream=True)
        options = tools.for_user_of(_scope_of(session), options)
        call = tools.stream(tool, arguments, _id_of(session), options)
        # Only the node knows whether the tool is durable. For other tools, this is an ordinary argument.
        call.request.job_key = job_key
        return ToolStream(self._endpoints, call, options)

    def stream_with(
        self,
        tool: str,
        arguments: Mapping[str, Any],
        session: Session | str | None = None,
        *,
        options: CallOptions = DEFAULT_OPTIONS,
        **named: Unpack[NamedOptions],
    ) -> ToolStream:
        """Like `stream`, but takes the tool's arguments as a mapping, so they can't clash with options."""
        options = tools.for_user_of(_scope_of(session), tools.merge(options, named))
        call = tools.stream(tool, arguments, _id_of(session), options)
        return ToolStream(self._endpoints, call, options)

    def tools(self) -> list[ToolInfo]:
        """List the tools of all pools, sorted by name, with the JSON Schemas of their arguments."""
        return self._sender.run(catalog.list_tools())

    def ping(self, message: str = "") -> str:
        """Send a message to a node and return its response."""
        return self._sender.send(tools.ping(message))

    # --- jobs ---

    @_signatures.ClientSubmit
    def submit(
        self,
        tool: str | Callable[..., Any],
        /,
        session: Session | str | None = None,
        *positional: Any,
        options: JobOptions = DEFAULT_JOB_OPTIONS,
        **arguments: Any,
    ) -> Job:
        """Run a tool as a background job. Returns once a quorum of nodes has stored the job on disk.

        A submitted job survives crashes of the client, the worker and the node. `JobOptions` controls whether
        an interrupted attempt is retried. The job's arguments and result are kept in the event log,
        even after its session ends.

        If you omit `options`, you can pass any option except `principal` as a keyword:
        ``submit("train", delay_s=60, x=1)``. If the tool has a parameter with the same name as such an
        option, the submit raises Invalid: pass `options`, so that every keyword is an argument. Only
        `job_name` can be both. Use `submit_with` to pass an argument named `session` or `options`.

        Raises NotFound if the tool doesn't exist, and Invalid for unknown or missing arguments. Both checks
        are skipped if you specify `pool`.

        As with `call`, you can pass the function instead of its name, and set options with `JobOptions.bind`.
        """
        name, arguments, options, convert = submits.prepare(tool, positional, arguments, options)
        try:
            return self._submit_job(name, arguments, session, options, convert)
        except SessionNotFoundError as error:
            raise tools.explain_missing_session(error, "submit_with") from error.__cause__

    def submit_with(
        self,
        tool: str,
        arguments: Mapping[str, Any],
        session: Session | str | None = None,
        *,
        options: JobOptions = DEFAULT_JOB_OPTIONS,
        **named: Unpack[NamedJobOptions],
    ) -> Job:
        """Like `submit`, but takes the tool's arguments as a mapping, so they can't clash with options."""
        return self._submit_job(tool, arguments, session, submits.merge(options, named))

    def _submit_job(
        self,
        tool: str,
        arguments: Mapping[str, Any],
        session: Session | str | None,
        options: JobOptions,
        convert: Reader | None = None,
    ) -> Job:
        address = self._sender.run(jobs.submit(_scope_for_jobs(session), tool, arguments, options))
        return Job(self._sender, address, convert=convert)

    def job(self, job_id: str) -> Job:
        """Return a handle to a job without contacting the cluster.

        `job_id` is `NAME@SESSION`, or just the name for a job without a session.
        """
        return Job(self._sender, jobs.address(CLUSTER_SCOPE, job_id))

    def jobs(
        self,
        *,
        state: str | Sequence[str] = "",
        tool: str = "",
        session: Session | str | None = None,
        page_size: int = jobs.PAGE,
        arguments: bool = False,
        asking: bool = False,
        name: str = "",
        reason: str = "",
        user: str = "",
        since: datetime | None = None,
        until: datetime | None = None,
    ) -> Iterator[JobStatus]:
        """Iterate over the jobs of one session or of all sessions, unfinished jobs first.

        `state` filters by one or more states, where "open" means any unfinished state. Pages are fetched
        lazily, so a job that finishes while you iterate may appear twice.

        `name` is a pattern such as "order-*", and `reason` is text that a job's reason contains, in any case.
        `since` and `until` apply to the end of a finished job, and to the submit of an unfinished one.
        `user` selects the jobs that `NAME` or `NAME/…` has submitted or retried, such as "web/acme".

        Listings leave `value` and `error` as None. Read `reason` to see why a job failed, or call
        `client.job(id).status()` to get both fields. With `arguments`, they include each job's arguments.

        With `asking`, this is your inbox: the workflows with `questions` that your principal may answer.
        The state "blocked" selects the workflows that can't go on.
        """
        filters = job_lists.Filters(state, tool, name, reason, since, until, user)
        scope = _scope_for_jobs(session)
        return self._sender.pages(
            job_lists.list_jobs(scope, filters, page_size, arguments=arguments, asking=asking)
        )

    def retry_jobs(
        self,
        *,
        state: str | Sequence[str] | None = None,
        tool: str | None = None,
        session: Session | str | None = None,
        name: str | None = None,
        reason: str | None = None,
        user: str | None = None,
        since: datetime | None = None,
        until: datetime | None = None,
        from_step: str | int | None = None,
        force: bool = False,
        skip_risky: bool | None = None,
        dry_run: bool = False,
    ) -> RetriedJobs:
        """Retry the jobs that match the filters of `jobs`, by default failed ones, children before parents.

        Pass at least one filter, and no empty one. Without `force`, this skips the risky jobs that
        `Job.retry` would refuse, and raises Refused after retrying the others. With `skip_risky=True`, it
        only lists them in the result's `skipped`. `skip_risky=False` means `force`.

        With `from_step`, jobs that haven't reached that step are left alone; see
        `Job.retry`. Returns the changed jobs as they were before, or with `dry_run` the selected ones. If a
        job can't be changed, this goes on with those that don't depend on it, and then raises its error.
        """
        filters = job_lists.Filters(state, tool, name, reason, since, until, user)
        retry = Retry(jobs.step_text(from_step), skip_risky, force)
        return self._sender.run(
            job_lists.retry_all(_scope_for_changes(session), filters, retry, dry_run=dry_run)
        )

    def cancel_jobs(
        self,
        *,
        state: str | Sequence[str] | None = None,
        tool: str | None = None,
        session: Session | str | None = None,
        name: str | None = None,
        reason: str | None = None,
        user: str | None = None,
        since: datetime | None = None,
        until: datetime | None = None,
        dry_run: bool = False,
    ) -> list[JobStatus]:
        """Cancel the matching unfinished jobs, including schedules. See `retry_jobs` and `Job.cancel`."""
        filters = job_lists.Filters(state, tool, name, reason, since, until, user)
        return self._sender.run(
            job_lists.end_all(_scope_for_changes(session), "cancel", filters, dry_run=dry_run)
        )

    def stop_jobs(
        self,
        *,
        state: str | Sequence[str] | None = None,
        tool: str | None = None,
        session: Session | str | None = None,
        name: str | None = None,
        reason: str | None = None,
        user: str | None = None,
        since: datetime | None = None,
        until: datetime | None = None,
        dry_run: bool = False,
    ) -> list[JobStatus]:
        """Stop the matching unfinished jobs, including schedules. See `retry_jobs` and `Job.stop`."""
        filters = job_lists.Filters(state, tool, name, reason, since, until, user)
        return self._sender.run(
            job_lists.end_all(_scope_for_changes(session), "stop", filters, dry_run=dry_run)
        )

    def pause_jobs(self, *, node: int = 0) -> None:
        """Stop starting jobs on one node, or by default on all nodes.

        Running jobs continue, and you can still submit new ones.
        """
        self._sender.send(jobs.pause(node, paused=True))

    def resume_jobs(self, *, node: int = 0) -> None:
        """Resume starting jobs on one node, or by default on all nodes."""
        self._sender.send(jobs.pause(node, paused=False))

    # --- the log ---

    def log(
        self,
        *,
        session: Session | str | None = None,
        events: Sequence[str] = (),
        variable: str = "",
        user: str = "",
        principal: str = "",
        tool: str = "",
        worker: str = "",
        code: str = "",
        node: int = 0,
        since: datetime | None = None,
        until: datetime | None = None,
        call_id: str = "",
        request_id: str = "",
        start: int = 1,
        end: int = 0,
        limit: int = 0,
        follow: bool = False,
        previous_hash: bytes = b"",
    ) -> Log:
        """Iterate over the event log in order, from position `start` to `end` (0 means the latest event).

        Returns at most `limit` events. Each event must match all the filters you pass:

        - `events`: event kinds, such as `VariableSet`.
        - `user`: the principals `NAME` and `NAME/…`, such as a user, or "web/acme" for one customer.
        - `principal`, `tool`: the exact caller and the tool that made the change. `principal` can be a glob.
        - `code`: the code identity of the worker.
        - `node`: the node that received the request.
        - `since`, `until`: a time range that includes `since` and excludes `until`.

        With `follow`, the iterator keeps waiting for new events. If its node fails, it resumes on another
        node without gaps or duplicates. It raises Refused if a restore has replaced the last event that it
        saw. To continue an earlier reader with the same check, pass `start=event.position + 1` and
        `previous_hash=event.hash`.

        Events that an administrator has removed have the kind `EventRemoved`. If your filters would hide
        some, the logger `snakepit.log` warns.
        """
        filters = {
            "variable": variable,
            "user": user,
            "principal": principal,
            "tool": tool,
            "worker": worker,
            "code": code,
            "node": node,
            "call_id": call_id,
            "request_id": request_id,
        }
        query = LogQuery(
            _id_of(session), events, filters, since, until, start, end, limit, follow, previous_hash
        )
        return Log(self._sender, LogState(query))

    # --- pools ---

    def pools(self) -> list[Pool]:
        """List the cluster's worker pools, with their state on the node that handles the request."""
        return self._sender.send(pools.list_pools())

    def put_pool(
        self,
        name: str,
        definition: Mapping[str, Any],
        *,
        expected_version: int = 0,
        create_only: bool = False,
        allow_secrets: bool = False,
        force: bool = False,
    ) -> int:
        """Create a worker pool on all nodes, or replace its definition. Returns the new version.

        `definition` holds pool settings such as `adapter` and `size`; see docs/reference/settings.md. Raises
        Conflict if `expected_version` doesn't match the current version, and AlreadyExists if `create_only`
        is set and the pool exists. The event log keeps the definition forever, so a variable in `env` whose
        name suggests a secret raises Invalid, unless you pass `allow_secrets`. Raises Refused if the pool
        gets a tool that another project or adapter has, unless you pass `force`.
        """
        call = pools.put(
            name,
            definition,
            expected_version=expected_version,
            create_only=create_only,
            allow_secrets=allow_secrets,
            force=force,
        )
        return self._sender.send(call)

    def remove_pool(self, name: str) -> bool:
        """Remove a pool, letting its workers finish first. Returns whether the pool existed."""
        return self._sender.send(pools.remove(name))

    def workers(self) -> list[WorkerInfo]:
        """List the workers on all nodes in `endpoints`, skipping nodes that don't respond."""
        call = pools.workers()
        return pools.merge_workers(call, self._endpoints.unary_all(call.method, call.request))

    def control_workers(self, action: Action, *, worker_id: str = "", pool: str = "") -> list[str]:
        """Restart, drain or kill one worker, a pool's workers or all workers. Returns their ids.

        Only affects the nodes in `endpoints`.
        """
        call = pools.control(action, worker_id=worker_id, pool=pool)
        return pools.merge_worker_ids(call, self._endpoints.unary_all(call.method, call.request))

    # --- sessions ---

    def create_session(
        self,
        session_id: str,
        *,
        ttl_s: int | None = None,
        metadata: Mapping[str, str] | None = None,
        enable_caching: bool = False,
        cache_ttl_s: int = 0,
        enable_telemetry: bool = False,
        subject: str = "",
    ) -> Session:
        """Create a session. If it already exists, return it unchanged.

        - `ttl_s`: the session expires this many seconds after its last use. By default it doesn't expire. If
          the node has `session.default_ttl_s`, that applies, but at least 30 days, unless you pass 0.
        - `enable_caching`: let nodes serve reads without contacting the leader, from data that is at most
          `cache_ttl_s` seconds old (0 means 5 s).
        - `enable_telemetry`: make nodes log every request for this session.
        - `subject`: encrypt the session's values with this data subject's key, which `erase_subject` can
          later destroy. The session id must then start with `sealed:`.
        """
        self._sender.run(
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

    def session(self, session_id: str) -> Session:
        """Return a handle to an existing session without contacting the cluster."""
        return Session(self._endpoints, session_id, codec=self._codec)

    def sessions(
        self,
        pattern: str = "",
        *,
        metadata: Mapping[str, str] | None = None,
        created_after: datetime | None = None,
        created_before: datetime | None = None,
        idle_s: float = 0,
        page_size: int = sessions.PAGE,
    ) -> Iterator[SessionInfo]:
        """Iterate over the cluster's sessions, fetching pages lazily.

        Returns the sessions that match all filters: the glob `pattern` matches the entire id, the session has
        every entry in `metadata`, it was created in the given time range, and it has been idle for at least
        `idle_s` seconds.
        """
        period = (created_after, created_before)
        call = sessions.list_sessions(
            pattern, metadata=metadata, created=period, idle_s=idle_s, page_size=page_size
        )
        return self._sender.pages(call)

    def subjects(self) -> Iterator[Subject]:
        """Iterate over the data subjects of sealed sessions in name order, fetching pages lazily."""
        return self._sender.pages(subjects.list_subjects())

    def erase_subject(self, subject: str) -> Erasure:
        """Destroy a data subject's encryption key, making the values in its sessions unreadable.

        Needs the role `admin`, or `eraser` for your own subjects. Raises NotFound for an unknown subject.
        """
        return self._sender.send(subjects.erase(subject))

    def import_session(self, document: Document, session_id: str = "") -> Session:
        """Create a session from a document returned by `Session.export`.

        The import is atomic. `session_id` defaults to the id of the exported session. Raises AlreadyExists if
        that id is taken.
        """
        return self.session(self._sender.run(exchange.import_session(document, session_id)))

    @property
    def programs(self) -> Programs:
        """The cluster-wide programs (named JSON documents), which don't belong to any session."""
        return Programs(self._sender, Scope(codec=self._codec))

    def close(self) -> None:
        """Close all connections. Sessions are not affected."""
        self._endpoints.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@short_trace
def connect(
    endpoints: str | Sequence[str] = "",
    *,
    principal: str = "",
    timeout_s: float | None = None,
    spread: bool = False,
    consistency: Consistency = "",
    allow_pickle: bool = False,
) -> Client:
    """Create a cluster client. See `Client` for the arguments."""
    return Client(
        endpoints,
        principal=principal,
        timeout_s=timeout_s,
        spread=spread,
        consistency=consistency,
        allow_pickle=allow_pickle,
    )


def _id_of(session: Session | str | None) -> str:
    return session.id if isinstance(session, Session) else session or ""


def _scope_of(session: Session | str | None) -> Scope:
    return session._scope if isinstance(session, Session) else CLUSTER_SCOPE


def _scope_for_changes(session: Session | str | None) -> Scope:
    """Unlike in a listing, an empty id must not select all sessions."""
    return CLUSTER_SCOPE if session is None else jobs.of_session(_scope_for_jobs(session))


def _scope_for_jobs(session: Session | str | None) -> Scope:
    return session._scope if isinstance(session, Session) else Scope(session or "")
