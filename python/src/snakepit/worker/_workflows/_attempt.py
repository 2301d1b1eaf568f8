"""Runs one attempt of a workflow, from loading its journal to the call's result."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, Final, NamedTuple

from snakepit._proto.session_v1_pb2 import Submit
from snakepit._running import warn_once, workflow_body
from snakepit._tools._durable import RetryLater, mark_final
from snakepit._values import _argument_types
from snakepit.errors import Invalid, Refused
from snakepit.worker._calls._appends import AppendSink
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._jobs import _former_records
from snakepit.worker._jobs._attempts import Unfinished, leaves
from snakepit.worker._runtime import _output
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._wire._outbox import Outbox
from snakepit.worker._workflows import _mistakes
from snakepit.worker._workflows._body import Body, WatchedBody
from snakepit.worker._workflows._branches import Guess, with_best_guess
from snakepit.worker._workflows._engine import Engine
from snakepit.worker._workflows._journal import ClusterJournal
from snakepit.worker._workflows._loop import ReplayLoop, RunningLoop
from snakepit.worker._workflows._model import Abort, Verdict
from snakepit.worker._workflows._outcomes import canonical
from snakepit.worker._workflows._parts import DraftSender
from snakepit.worker._workflows._requests import arguments_of, plain
from snakepit.worker._workflows._resources import Resources
from snakepit.worker._workflows._step_runner import RequestScope, StepRunner
from snakepit.worker._workflows._step_session import Environment

# A workflow that is suspended again after this many results probably has a fan-out.
_RESULT_WAITS_WARNING: Final = 50


class _Run(NamedTuple):
    """One run of the workflow's function."""

    verdict: Verdict
    journal: ClusterJournal
    engine: Engine
    body: Body
    guess: Guess


class Check(NamedTuple):
    """How a replay without effects ends. `retimed` is `Engine.retimed_ms`."""

    verdict: Verdict
    retimed: dict[int, int]
    guess: Guess


class Attempt:
    """`call` decodes the invocation's arguments and calls the function. `encode` encodes its result.

    `outbox` gets the drafts of its steps. `check` and `fits` run no step, so they need none.
    """

    def __init__(
        self,
        invocation: Invocation,
        call: Callable[[], Any],
        encode: Callable[[Any], Any],
        tools: ToolLoop,
        release: str,
        *,
        scope: RequestScope,
        appends: AppendSink,
        outbox: Outbox | None = None,
    ) -> None:
        _output.drop_repeated_records()
        self._invocation = invocation
        self._call = call
        self._encode = encode
        self._tools = tools
        self._release = release
        self._scope = scope
        self._appends = appends
        self._sender = DraftSender(invocation, outbox)

    def run(self, report_unsafe: Callable[[str], None] | None) -> Any:
        """Return the function's result, or raise its exception or `Unfinished`.

        With `report_unsafe`, also replay the journal without effects, and report any difference.
        """
        self._check_job()
        try:
            with RunningLoop(None):
                journal = self._load()
                with _mistakes.warn(is_test=report_unsafe is not None):
                    run = self._run_function(journal, is_dry_run=False)
                verdict = run.verdict
                if verdict.state in ("raised", "blocked") and isinstance(verdict.value, BaseException):
                    verdict = verdict._replace(value=journal.sources.without_values(verdict.value))
                is_complete = verdict.state not in ("blocked", "interrupted")
                if report_unsafe is not None and is_complete and (problem := self._compare_replay(run)):
                    report_unsafe(problem)
            if verdict.state == "returned" and (arguments := run.body.next_arguments) is not None:
                run.journal.restart(arguments, arguments_of(arguments), run.engine.cursors)
                verdict = Verdict("waiting", "it has restarted")
        except Abort as abort:
            verdict = abort.verdict
        return self._finish(verdict)

    def check(self) -> Check:
        """Replay the journal without effects."""
        try:
            with RunningLoop(None):
                run = self._run_function(self._load(), is_dry_run=True)
        except Abort as abort:
            return Check(abort.verdict, {}, Guess())
        return Check(run.verdict, run.engine.retimed_ms, run.guess)

    def fits(self, answers: dict[str, bool]) -> bool:
        """Whether a replay without effects retraces the whole journal with these answers of `changed`."""
        with RunningLoop(None):
            run = self._run_with(Guess(answers), self._load(), is_dry_run=True)
        return not run.guess.unmatched_entries

    def _check_job(self) -> None:
        job = self._invocation.job
        if job is None or job.is_replay:
            raise mark_final(Refused("a workflow runs only as a job of its own", hint="submit it"))

    @_mistakes.unwatched
    def _load(self) -> ClusterJournal:
        journal = ClusterJournal(self._invocation, self._appends, self._release)
        if journal.settings.has_steps:
            problem = "the job has stored steps with @durable, but its tool is now a @workflow"
            raise Abort(Verdict("blocked", f"{problem}; hint: roll back, and give the workflow a new name"))
        if journal.arguments is not None:
            self._replace_arguments(journal.arguments)
        return journal

    def _run_function(self, journal: ClusterJournal, *, is_dry_run: bool) -> _Run:
        return with_best_guess(lambda guess: self._run_with(guess, journal, is_dry_run=is_dry_run))

    def _run_with(self, guess: Guess, journal: ClusterJournal, *, is_dry_run: bool) -> _Run:
        invocation = self._invocation
        steps = StepRunner(
            Environment(invocation, journal, guess.answers, self._sender), self._tools, self._scope
        )
        engine = Engine(
            journal.history,
            journal,
            steps,
            guess,
            is_dry_run=is_dry_run,
            is_leaving=lambda: invocation.is_leaving,
        )
        body = (WatchedBody if _mistakes.is_watching() else Body)(
            invocation, journal, engine, Resources(self._tools)
        )
        token = workflow_body.set(body)
        try:
            verdict = engine.run(lambda: self._call_function(engine, body))
        finally:
            workflow_body.reset(token)
            steps.close()
            body.resources.close()
        try:
            journal.wait()
        except Abort as abort:
            verdict = abort.verdict
        if (
            verdict.state == "waiting"
            and min(body.result_waits, invocation.call.job.attempt) > _RESULT_WAITS_WARNING
        ):
            warn_once(
                f"the workflow {invocation.call.tool} is replayed for each of its children; "
                "hint: call session.wait_for(children, timeout_s=…) before you read their results"
            )
        return _Run(verdict, journal, engine, body, guess)

    def _call_function(self, engine: Engine, body: Body) -> Any:
        try:
            value = self._call()
            if inspect.isawaitable(value):
                value = ReplayLoop(engine, body.call_on_thread).run(_await(value))
        except asyncio.CancelledError as error:
            if engine.is_stopped or engine.has_ended_scopes:
                raise
            raise RuntimeError("the workflow has raised CancelledError, but nobody stopped it") from error
        except Exception as error:
            for cause in leaves(error):
                if isinstance(cause, RetryLater):
                    hint = (
                        f"raise it inside step {body.last_step}" if body.last_step else "use a step or sleep"
                    )
                    engine.block(
                        "the workflow raises RetryLater, but a replay would get the same results", hint, error
                    )
            raise
        if isinstance(value, Iterator | AsyncIterator):
            body.refuse("the workflow returns an iterator, whose items can't be recorded", "return a list")
        if value is not None and not engine.is_repeating:
            body.losses.check(value, "its result")
        return value

    def _replace_arguments(self, arguments: Submit) -> None:
        call = self._invocation.call
        for key in list(call.metadata):
            if key.startswith((_argument_types.PREFIX, _argument_types.DTYPES_PREFIX)):
                del call.metadata[key]
        call.metadata.update(arguments.metadata)
        call.ClearField("parameters")
        call.ClearField("binary_parameters")
        call.MergeFrom(
            type(call)(parameters=arguments.parameters, binary_parameters=arguments.binary_parameters)
        )

    def _compare_replay(self, first: _Run) -> str:
        """How a replay differs from a run; empty if it doesn't."""
        journal = self._load()
        journal.history.began_ms = first.journal.history.began_ms
        replay = self._run_function(journal, is_dry_run=True)
        if replay.verdict.state == "blocked":
            return replay.verdict.reason
        endings = [self._describe_ending(run) for run in (first, replay)]
        if endings[0] == endings[1]:
            return ""
        hint = "use snakepit.now(), put random values in steps, and let steps return what they find"
        return f"it {endings[0]}, but its replay {endings[1]}; hint: {hint}"

    def _describe_ending(self, run: _Run) -> str:
        verdict = run.verdict
        if verdict.state == "raised":
            return f"raised {type(verdict.value).__name__}"
        if verdict.state != "returned":
            return f"was {verdict.state}"
        if run.body.next_arguments is not None:
            return f"restarted with {canonical(arguments_of(run.body.next_arguments))}"
        try:
            return f"returned {canonical(plain(*self._encode(verdict.value)))}"
        except Invalid:
            return "returned an invalid result"

    def _finish(self, verdict: Verdict) -> Any:
        invocation = self._invocation
        if verdict.state == "returned":
            return verdict.value
        if verdict.state == "raised":
            raise verdict.value
        invocation.stop_reason = invocation.stop_reason or invocation.requested_stop
        if invocation.stop_reason is not None:
            return None
        if verdict.state == "cancelled":
            raise Unfinished("cancelled", "it was stopped")
        if verdict.state == "blocked":
            reason = verdict.reason
            if invocation.rejected_arguments:
                reason += "; here the job's arguments no longer fit, so keep the workflow's old parameters"
            reason = _former_records.explain_block(invocation, reason)
            raise Unfinished.blocked(invocation, reason, verdict.value)
        raise Unfinished("waiting", verdict.reason, seen=verdict.seen, wake_ms=verdict.wake_ms)


async def _await(awaitable: Any) -> Any:
    return await awaitable
