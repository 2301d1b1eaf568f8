"""Gives the verdict on one open job. Reasons have names from the code, and never values or error messages."""

from __future__ import annotations

import functools
import re
import time
from collections.abc import Callable
from typing import Any, Final, cast

from snakepit._client._aio_session import AsyncSession
from snakepit._client._session import Session
from snakepit._proto.session_v1_pb2 import LoadJournalResponse
from snakepit._proto.worker_v1_pb2 import JobVerdict, OpenJob
from snakepit._transport import _methods
from snakepit.worker._calls._appends import Append
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._check import _retyped_steps, _signatures, _stored_results
from snakepit.worker._check._guard import EffectRefused, Guard
from snakepit.worker._check._renamed_fields import defaulted_fields
from snakepit.worker._execution._instances import Instances
from snakepit.worker._execution._interface import _decode
from snakepit.worker._execution._request_scope import request_scope
from snakepit.worker._jobs import _former_records
from snakepit.worker._runner import Runner
from snakepit.worker._runtime._settings import MESSAGE_BYTES_MAX
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._workflows import _mistakes
from snakepit.worker._workflows._attempt import Attempt
from snakepit.worker._workflows._branches import Guess
from snakepit.worker._workflows._matching import NOT_DETERMINISTIC
from snakepit.worker._workflows._model import OWN_BRANCH

_NEW_NAME_HINT: Final = "keep the old tool until its jobs have ended, and give the new one another name"
_EFFECT_HINT: Final = 'restore a lost @step, or move that into a step behind `if changed("…")`'
_SAME_RELEASE_HINT: Final = (
    "the release is the same, so a setting has changed, or the code isn't deterministic: "
    "keep the old value until these jobs have ended"
)
# Each name of `changed` whose other answer is tried costs a replay, which must not look like a hang.
_OTHER_ANSWERS_S: Final = 3
_RETIMED: Final = (
    "the code wants another duration for an open timer, so the later deadline stands; "
    'hint: if you have added a sleep, put it behind `if changed("…")`'
)


class _JournalOnly:
    """Replaces `Callbacks` and its transport. The only request that it answers is that for the journal."""

    is_own_worker = has_all_sessions = True

    def __init__(self, guard: Guard) -> None:
        self._guard = guard
        self.journal = LoadJournalResponse()

    def session(self, invocation: Invocation) -> Session:
        call = invocation.call
        return Session(self.transport(invocation), call.session_id, caller=call.principal)

    def async_session(self, invocation: Invocation) -> AsyncSession:
        call = invocation.call
        return AsyncSession(self.transport(invocation), call.session_id, caller=call.principal)

    def transport(self, _invocation: Invocation) -> Any:
        return self

    def unary(
        self, method: _methods.Method[Any, Any], _request: object, **_options: object
    ) -> LoadJournalResponse:
        if method.name != _methods.LOAD_JOURNAL.name:
            self._guard.refuse("sends a request to the cluster")
        return self.journal

    stream = unary

    def send(self, _append: Append, /) -> None:
        self._guard.refuse("sends a request to the cluster")


class Checker(Runner):
    """Prepares a call as a worker does, but then only converts its arguments or replays its journal."""

    def __init__(self, instances: Instances, tools: ToolLoop) -> None:
        self._steps = _signatures.find_steps()
        self._guard = Guard()
        self._node = _JournalOnly(self._guard)
        # Nothing here streams, so there is no outbox.
        outbox: Any = None
        super().__init__(
            instances, cast(Any, self._node), outbox, tools, MESSAGE_BYTES_MAX, appends=self._node
        )

    def check(self, job: OpenJob) -> JobVerdict:
        """What would happen at the job's next attempt."""
        self._node.journal = LoadJournalResponse.FromString(job.journal)
        self._guard.refused = ""
        try:
            verdict = self.new_context().run(self._check, job)
        except BaseException as error:
            reason = f"the adapter raises {type(error).__name__} outside the tool's function"
            verdict = JobVerdict(effect="not_checked", reason=reason, is_aborted=True)
        effect = self._guard.refused
        if not effect and EffectRefused.__name__ in verdict.reason:
            effect = "waits for another thread's I/O"
        if effect:
            reason = f"its code {effect} outside a step; hint: {_EFFECT_HINT}"
            return JobVerdict(effect="not_checked", reason=reason, is_aborted=True)
        return verdict

    def close(self) -> None:
        """Allow effects again, for the adapter's cleanup."""
        self._guard.close()

    def _check(self, job: OpenJob) -> JobVerdict:
        invocation = Invocation(job.call, self._host.find(job.call.tool), time.monotonic())
        is_workflow = invocation.entry.is_workflow
        if is_workflow and self._node.journal.has_steps:
            return JobVerdict(effect="block", reason=f"the tool is now a @workflow; hint: {_NEW_NAME_HINT}")
        if job.call.job.has_journal and not is_workflow:
            reason = f"the tool is no longer a @workflow; hint: {_NEW_NAME_HINT}"
            return JobVerdict(effect="block", reason=reason)
        self._begin(invocation, None)
        if job.call.job.has_journal:
            with request_scope(is_async=False):
                verdict: JobVerdict = self._run_with_instance(invocation, self._interface.context(invocation))
            if not verdict.effect:
                verdict.MergeFrom(self._check_fields(invocation))
            if not job.call.job.safe_defaults:
                recorded = _stored_results.of_journal(self._node.journal, self._steps)
                verdict.retyped_steps.extend(_retyped_steps.find(recorded))
            return verdict
        if problem := self._find_rejected_argument(invocation):
            return JobVerdict(effect="fail", reason=problem)
        names = set(job.steps) - _signatures.BUILT_IN_STEPS
        if not names:
            return self._check_fields(invocation)
        return self._check_steps(job, names)

    def _check_steps(self, job: OpenJob, names: set[str]) -> JobVerdict:
        """A `@durable` job can't be replayed, but its results can be loaded."""
        results = list(_stored_results.of_durable_job(job.results, self._steps))
        if problem := next(filter(None, map(_stored_results.find_unloadable, results)), ""):
            return JobVerdict(effect="fail", reason=problem)
        safe_defaults = job.call.job.safe_defaults
        describe = functools.partial(_signatures.describe, safe_defaults=safe_defaults)
        return JobVerdict(
            steps={name: describe(self._steps.get(name, ())) for name in names},
            retyped_steps=() if safe_defaults else _retyped_steps.find(results),
        )

    def _check_fields(self, invocation: Invocation) -> JobVerdict:
        call, entry = invocation.call, invocation.entry
        if not entry.readers:
            return JobVerdict()
        if fields := sorted(
            set(defaulted_fields(_decode(call, entry), self._interface.arguments(call, entry)))
        ):
            reason = (
                f"its arguments have a field that the code ignores, and lack {', '.join(fields)}; "
                "hint: if you have renamed a field, keep its old name as an alias"
            )
            return JobVerdict(effect="not_checked", reason=reason)
        return JobVerdict()

    def _find_rejected_argument(self, invocation: Invocation) -> str:
        if mismatch := self._host.find_mismatch(invocation.call, invocation.entry):
            return mismatch
        try:
            self._interface.arguments(invocation.call, invocation.entry)
        except Exception as error:
            match = re.match(r"argument (\w+)", str(error))
            names = invocation.entry.signature.fields if invocation.entry.signature else ()
            subject = match[0] if match and match[1] in names else "an argument"
            return (
                f"{subject} doesn't fit its type; hint: accept the old values, and give new fields a default"
            )
        return ""

    def _run_workflow(self, invocation: Invocation, call: Callable[[], Any]) -> JobVerdict:
        encode = self._interface.encoder(invocation)
        attempt = Attempt(
            invocation, call, encode, self._tools, self._host.code, scope=request_scope, appends=self._appends
        )
        began = time.monotonic()
        with _mistakes.watch(self._refuse_effect):
            verdict, retimed, guess = attempt.check()
            # With jitter, a second replay wants yet another duration.
            timers = dict(retimed.items() & attempt.check().retimed.items()) if retimed else {}
        problem = ""
        if invocation.rejected_arguments:
            problem = self._find_rejected_argument(invocation) or _describe_parameters(verdict.value)
        if verdict.state == "blocked":
            reason = problem or verdict.reason.replace(NOT_DETERMINISTIC, _SAME_RELEASE_HINT)
            reason = _stored_results.name_class(reason, verdict.value)
            return JobVerdict(effect="block", reason=_former_records.explain_block(invocation, reason))
        if verdict.state == "raised":
            reason = problem or f"the workflow raises {type(verdict.value).__name__}"
            return JobVerdict(effect="fail", reason=reason)
        changes = self._try_other_answers(attempt, guess, began + _OTHER_ANSWERS_S)
        if timers:
            return JobVerdict(effect="retime", reason=_RETIMED, timers=timers, changes=changes)
        return JobVerdict(changes=changes)

    def _try_other_answers(self, attempt: Attempt, guess: Guess, until: float) -> dict[str, bool]:
        """For each name of `changed`: whether the job is past it, and gets True although False fits too."""
        changes = {name: False for name in guess.answers if not name.startswith(OWN_BRANCH)}
        refused = self._guard.refused
        undecided = [name for name in guess.unrecorded() if name in guess.passed and name in changes]
        for name in undecided:
            if time.monotonic() > until:
                break
            with _mistakes.watch(self._refuse_effect):
                changes[name] = attempt.fits(guess.answers | {name: False})
        # The job won't take those paths, so their effects don't count.
        self._guard.refused = refused
        return changes

    def _refuse_effect(self, mistake: _mistakes.Mistake) -> None:
        if mistake.kind == "tool":
            self._guard.refuse("calls a tool directly")
        if mistake.kind == "database":
            self._guard.refuse("uses a database")


def _describe_parameters(error: object) -> str:
    """Python's error for a call that doesn't fit a signature quotes only the names of parameters."""
    names = re.findall(r"'(\w+)'", str(error)) if isinstance(error, TypeError) else []
    details = f" ({', '.join(names)})" if names else ""
    return (
        f"its arguments don't fit the workflow's parameters{details}; "
        "hint: keep old parameters, and give new ones a default"
    )
