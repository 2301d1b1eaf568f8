"""Runs a call: decodes its arguments, creates the instance, calls the tool and encodes the result."""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from collections.abc import Callable
from contextvars import Context
from typing import Any

from snakepit._client._sent_values import Sent
from snakepit._client._session import Session
from snakepit._proto.worker_v1_pb2 import Result
from snakepit._running import current, runs_jobs, workflow_hosts
from snakepit._tools._callables import take_places
from snakepit._tools._direct_calls import unguarded
from snakepit._tools._durable import mark_final
from snakepit._transport import _trace_context
from snakepit._values import _detail_texts, _encoding, _table_types, _tool_errors
from snakepit.errors import Exhausted, Invalid
from snakepit.worker._calls import _failure_log, _outcome, _sealed_errors
from snakepit.worker._calls._appends import AppendSink
from snakepit.worker._calls._callbacks import Callbacks
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._calls._telemetry import Telemetry
from snakepit.worker._execution import _atomic, _children
from snakepit.worker._execution._chains import Chain, Chains
from snakepit.worker._execution._instances import Instances
from snakepit.worker._execution._interface import interface_of
from snakepit.worker._execution._request_scope import request_scope
from snakepit.worker._execution._streams import Streams
from snakepit.worker._host._constructor import Creations
from snakepit.worker._jobs import _attempts, _former_records, _hazards, _items
from snakepit.worker._runtime import _stray_errors
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._wire._outbox import Outbox


class Runner:
    """Runs all calls of one worker. `run` is for threads, `run_async` for the tools' loop."""

    def __init__(
        self,
        instances: Instances,
        callbacks: Callbacks,
        outbox: Outbox,
        tools: ToolLoop,
        bytes_max: int,
        *,
        appends: AppendSink,
        telemetry: Telemetry | None = None,
        logs_failures: bool = True,
        report_unsafe_replay: Callable[[str], None] | None = None,
    ) -> None:
        self._instances = instances
        self._host = instances.host
        self._interface = interface_of(self._host)
        self._callbacks = callbacks
        self._streams = Streams(self._interface, outbox, tools, bytes_max)
        self._tools = tools
        self._outbox = outbox
        self._appends = appends
        self._telemetry = telemetry or Telemetry()
        self._bytes_max = bytes_max
        self._logs_failures = logs_failures
        self._creations = Creations(self._host.name)
        self._chains = Chains()
        self._report_unsafe_replay = report_unsafe_replay
        if any(entry.is_workflow for entry in self._host.entries.values()):
            workflow_hosts.add(id(self._host))

    def limit_messages(self, bytes_max: int) -> None:
        """Set the node's limit, if it is lower than ours."""
        self._streams.bytes_max = bytes_max
        self._bytes_max = bytes_max

    def new_context(self) -> Context:
        """Create the context in which `run` or `run_async` must run one call."""
        return self._instances.contexts.new()

    # --- on a thread ---

    def run(self, invocation: Invocation) -> Result:
        """Run a sync tool on this thread, in a context of its own, and send its chunks. Never raises."""
        start_ns = time.perf_counter_ns()
        chain = None
        if invocation.call.chain and (chain := self._chains.take(invocation.call)) is None:
            return _returned_link(invocation)
        self._begin(invocation, chain)
        try:
            # Encoding the result can still run queries, so it is part of the request.
            with request_scope(is_async=False):
                run = (
                    self._run_workflow_with_instance
                    if invocation.entry.is_workflow
                    else self._run_with_instance
                )
                value = run(invocation, self._interface.context(invocation))
                if invocation.stop_reason is not None:
                    result = _outcome.stopped_result(invocation.sequence, *invocation.stop_reason, start_ns)
                else:
                    result = self._value_result(invocation, value, start_ns)
            _children.end_if_child()
        except BaseException as error:
            _children.end_if_child(error)
            result = _exception_result(invocation, error, start_ns)
        return self._end(invocation, chain, result, start_ns)

    def _run_with_instance(self, invocation: Invocation, context: Any) -> Any:
        is_new = self._instances.shared is None
        start_ns = ready_ns = time.perf_counter_ns()
        instance = self._host.new_instance() if is_new else self._instances.shared
        try:
            self._instances.run_hook(self._interface.prepare(instance, context))
            if is_new:
                self._instances.run_hook(self._host.hook(instance, "initialize"))
                ready_ns = time.perf_counter_ns()
            if invocation.entry.is_workflow:
                return self._run_workflow(invocation, lambda: self._call(invocation, instance, context))
            return self._streams.resolve(invocation, self._call(invocation, instance, context))
        except BaseException as error:
            if _attempts.may_finish_steps(invocation, error) and invocation.steps.running:
                self._tools.run(_attempts.finish_steps(invocation))
            raise
        finally:
            if is_new:
                self._creations.check(start_ns, ready_ns)
                self._instances.run_hook(self._host.hook(instance, "cleanup"))

    def _run_workflow_with_instance(self, invocation: Invocation, context: Any) -> Any:
        """A hook's failure blocks the job, which would otherwise end without a chance to compensate."""
        try:
            return self._run_with_instance(invocation, context)
        except Exception as error:
            if error is invocation.error or invocation.job is None:
                raise
            reason = (
                f"a hook of its adapter has raised {type(error).__name__}; hint: fix it, and retry the job"
            )
            raise _attempts.Unfinished.blocked(invocation, reason, error) from None

    def _run_workflow(self, invocation: Invocation, call: Callable[[], Any]) -> Any:
        # Workers without workflows start sooner.
        from snakepit.worker._workflows._attempt import Attempt

        attempt = Attempt(
            invocation,
            call,
            self._interface.encoder(invocation),
            self._tools,
            self._host.code,
            scope=request_scope,
            appends=self._appends,
            outbox=self._outbox,
        )
        try:
            return attempt.run(self._report_unsafe_replay)
        except Exception as error:
            invocation.error = error
            raise

    # --- on the tools' loop ---

    async def run_async(self, invocation: Invocation) -> Result:
        """Run an async tool on this loop. Raises only cancellations that the node did not request."""
        start_ns = time.perf_counter_ns()
        chain = None
        if invocation.call.chain and (chain := self._chains.take(invocation.call)) is None:
            return _returned_link(invocation)
        self._begin(invocation, chain)
        try:
            with request_scope(is_async=True):
                value = await self._run_with_instance_async(invocation, self._interface.context(invocation))
                if invocation.job is not None and invocation.stop_reason is not None:
                    # The tool has caught its cancellation, so its value may be incomplete.
                    result = _outcome.stopped_result(invocation.sequence, *invocation.stop_reason, start_ns)
                else:
                    result = self._value_result(invocation, value, start_ns)
        except asyncio.CancelledError as error:
            _children.end_if_child(error)
            if invocation.stop_reason is None:
                result = _exception_result(invocation, error, start_ns)
            else:
                result = _outcome.stopped_result(invocation.sequence, *invocation.stop_reason, start_ns)
        except BaseException as error:
            _children.end_if_child(error)
            result = _exception_result(invocation, error, start_ns)
        _children.end_if_child()
        return self._end(invocation, chain, result, start_ns)

    async def _run_with_instance_async(self, invocation: Invocation, context: Any) -> Any:
        is_new = self._instances.shared is None
        start_ns = ready_ns = time.perf_counter_ns()
        instance = self._host.new_instance() if is_new else self._instances.shared
        try:
            await self._instances.run_hook_async(self._interface.prepare(instance, context))
            if is_new:
                await self._instances.run_hook_async(self._host.hook(instance, "initialize"))
                ready_ns = time.perf_counter_ns()
            return await self._streams.resolve_async(invocation, self._call(invocation, instance, context))
        except BaseException as error:
            if _attempts.may_finish_steps(invocation, error):
                await _attempts.finish_steps(invocation)
            raise
        finally:
            if is_new:
                self._creations.check(start_ns, ready_ns)
                await self._instances.run_hook_async(self._host.hook(instance, "cleanup"))

    # --- threads and the loop ---

    def _begin(self, invocation: Invocation, chain: Chain | None) -> None:
        if invocation.entry.is_atomic and invocation.call.atomic:
            invocation.sent = Sent(invocation.call, {} if chain is None else chain.changes)
        _stray_errors.note_session(invocation.call.session_id)
        invocation.thread = threading.get_ident()
        invocation.callbacks = self._callbacks
        invocation.telemetry = self._telemetry
        if self._telemetry.on:
            self._telemetry.call_started(invocation)
        if invocation.stop_request is not None:
            runs_jobs.set()
        # Every call has its own context, so the variables need not be reset.
        current.set(invocation)
        _trace_context.make_current(invocation.call)

    def _value_result(self, invocation: Invocation, value: Any, start_ns: int) -> Result:
        if value is None and invocation.stated_result:
            value = invocation.stated_result[0]
        encode: Callable[[Any], Any] = (
            tuple if isinstance(value, _items.Encoded) else self._interface.encoder(invocation)
        )
        if value is None and invocation.call.stream:
            # The formats of earlier Snakepit releases have no null, and would end each stream with a text.
            encode = _encoding.encode
        try:
            result = _outcome.value_result(invocation.sequence, value, start_ns, self._bytes_max, encode)
            if invocation.draft is not None:
                _atomic.add_changes(result, invocation.draft, invocation, self._bytes_max)
        except (Invalid, Exhausted) as error:
            mark_final(error)
            raise
        if invocation.details and result.success:
            result.metadata[_detail_texts.RESULT_KEY] = invocation.details
        if invocation.table_types and result.success:
            result.metadata[_table_types.KEY] = invocation.table_types
            if (size := result.ByteSize()) > self._bytes_max - _outcome.FRAME_BYTES:
                message = _outcome.too_large_message("the result with its dtypes", size, self._bytes_max)
                result = _outcome.error_result(invocation.sequence, "Exhausted", message, start_ns)
        if type(value) is _items.LargeLastItem:
            result.metadata[_items.LAST_ITEM] = "1"
        if not result.success and invocation.job is not None:
            # It is too large.
            result.error.no_retry = True
        return result

    def _end(self, invocation: Invocation, chain: Chain | None, result: Result, start_ns: int) -> Result:
        invocation.thread = 0
        if invocation.job is not None and invocation.stop_reason is None:
            if (refusal := _hazards.refusal(invocation)) is not None:
                result = _exception_result(invocation, refusal, start_ns)
            elif invocation.steps.wait:
                result = Result(
                    sequence=result.sequence,
                    error=invocation.steps.wait,
                    execution_time_us=result.execution_time_us,
                )
        if invocation.draft is not None:
            if invocation.sent is not None:
                result = _atomic.add_reads(result, invocation.draft, invocation.sent, self._bytes_max)
            result.outdated = invocation.draft.is_outdated
        if chain is not None:
            self._chains.give_back(chain, invocation, result)
        invocation.sent = None
        if invocation.job is not None:
            _items.add_item_count(result, invocation)
            _hazards.check(invocation, result)
            invocation.has_finished = _attempts.has_finished(result, invocation)
        if invocation.output is not None:
            invocation.output.fill(result, self._bytes_max - _outcome.FRAME_BYTES)
        if self._telemetry.on:
            self._telemetry.call_ended(invocation, result, start_ns)
        if not result.success:
            error, invocation.error = invocation.error, None
            if self._logs_failures:
                _failure_log.failed(invocation, result, error)
        return result

    def _call(self, invocation: Invocation, instance: Any, context: Any) -> Any:
        entry, call = invocation.entry, invocation.call
        if call.job.has_journal and not entry.is_workflow:
            reason = "the job has a journal, but its tool is no longer a @workflow; hint: roll back"
            raise _attempts.Unfinished.blocked(invocation, reason)
        if entry.is_durable:
            _attempts.require_job(invocation)
        try:
            if mismatch := self._host.find_mismatch(call, entry):
                raise Invalid(mismatch)
            if invocation.job is not None and entry.readers:
                arguments = _former_records.read_arguments(
                    invocation, lambda: self._interface.arguments(call, entry)
                )
            else:
                arguments = self._interface.arguments(call, entry)
        except Invalid as error:
            mark_final(error)
            invocation.rejected_arguments = True
            raise
        if entry.is_workflow:
            # The order of a protobuf map differs between processes.
            arguments = dict(sorted(arguments.items()))
        if entry.dispatches:
            return instance.execute_tool(tool_name=call.tool, arguments=arguments, context=context)
        if entry.session_parameter is not None:
            arguments[entry.session_parameter] = _session_of(invocation)
        # Use the instance, so that static and class methods are bound correctly.
        function = unguarded(getattr(instance, entry.attribute) if self._host.is_class else entry.function)
        try:
            if entry.places:
                return function(*take_places(arguments, entry.places), **arguments)
            return function(**arguments)
        except TypeError as error:
            # Without a frame of the tool, an argument is missing or unknown.
            if error.__traceback__ is not None and error.__traceback__.tb_next is None:
                mark_final(error)
                # A function in C has no frame either.
                invocation.rejected_arguments = inspect.isfunction(getattr(function, "__func__", function))
            raise


def _exception_result(invocation: Invocation, error: BaseException, start_ns: int) -> Result:
    error = _attempts.wait_for_provider(error, invocation) or error
    if isinstance(error, _attempts.Unfinished):
        elapsed_us = (time.perf_counter_ns() - start_ns) // 1000
        return Result(sequence=invocation.sequence, error=error.error, execution_time_us=elapsed_us)
    invocation.error = error
    step = ""
    if invocation.entry.is_workflow:
        from snakepit.worker._workflows._body import failed_step

        # This needs the whole traceback, which the result shortens.
        step = failed_step(error)
    # The event log keeps a job's error.
    is_logged = invocation.job is not None
    # A workflow's attempt has already withheld what its journal requires.
    shown = error if invocation.entry.is_workflow else _sealed_errors.without_values(invocation, error)
    result = _outcome.exception_result(invocation.sequence, shown, start_ns, is_logged=is_logged)
    if invocation.rejected_arguments:
        result.error.details.update(_tool_errors.REJECTED_ARGUMENTS)
    if invocation.job is not None:
        _attempts.add_wishes(result.error, error, invocation)
        # A replay would raise it again.
        result.error.no_retry |= invocation.entry.is_workflow
    if step:
        result.metadata[_hazards.FAILED_STEP] = step
    return result


def _returned_link(invocation: Invocation) -> Result:
    return _outcome.stopped_result(invocation.sequence, _outcome.CANCELLED, "the chain of the call is broken")


def _session_of(invocation: Invocation) -> Any:
    """What the tool gets as its parameter for the session."""
    if invocation.entry.accepts_no_session and not invocation.call.session_id:
        return None
    if invocation.entry.is_atomic:
        return _atomic.begin(invocation)
    return invocation.session if invocation.entry.session_type is Session else invocation.async_session
