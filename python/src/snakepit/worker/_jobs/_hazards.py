"""Finds jobs that rely on a replay that only `@workflow` provides, and reports a workflow's lost data.

A harmful suspension is refused. The other hazards can be seen only afterwards, so they are warnings.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from snakepit._client._scope import CLUSTER_SCOPE, Steps
from snakepit._proto.session_v1_pb2 import GetJobRequest, Job
from snakepit._proto.worker_v1_pb2 import Result
from snakepit._running import warn_once
from snakepit._tools._durable import mark_final
from snakepit._transport import _methods
from snakepit.errors import Refused, SnakepitError
from snakepit.worker._calls._trail import Trail

if TYPE_CHECKING:
    from snakepit.worker._calls._invocation import Invocation

# The key in a result's metadata that nodes add to the job's status.
WARNING: Final = "snakepit.warning"
# The key for the step whose exception has failed a workflow. Nodes move it to the job's reason.
FAILED_STEP: Final = "snakepit.failed_step"
_NAMES_MAX: Final = 5
_REMEDIES: Final = {
    "divergence": "stops before it repeats an effect",
    "polling": "runs a step on every call, and can sleep in between",
}


def warn(invocation: Invocation, kind: str, problem: str) -> None:
    """Report one hazard of an attempt, before its result is sent. `problem` has names, but never values."""
    tool = invocation.call.tool
    message = f"a job of the tool {tool} {problem}; hint: use @workflow, which {_REMEDIES[kind]}"
    warn_once(message, key=f"{kind} in {tool}")
    trail = invocation.steps.trail
    trail.warning = trail.warning or message


def warn_of_loss(invocation: Invocation, problem: str) -> None:
    """Report that a workflow has lost data, for as long as its job exists. `problem` has no values."""
    message = f"the workflow {invocation.call.tool} {problem}"
    warn_once(message)
    invocation.steps.trail.add_loss(message, message)


def check(invocation: Invocation, result: Result) -> None:
    """Warn of the hazards of an attempt that ends with this result."""
    trail = invocation.steps.trail
    is_suspended = result.error.HasField("wait")
    is_polling = result.error.postpone and not is_suspended and not result.error.HasField("suspension")
    if is_polling and trail.finished and not trail.has_run_step:
        names = _list(name for name, _ in trail.finished.copy().values())
        warn(
            invocation,
            "polling",
            f"raised RetryLater after only replaying {names}, whose results never change",
        )
    if result.success or is_suspended:
        invocation.key_reads.checks.finish(trail)
    # An attempt that has failed may just not have reached its stored results.
    if (result.success or is_suspended) and (unused := _run_despite_result(trail)):
        problem = f"ran {_list(unused)} anew, and left the result of an earlier attempt unused"
        warn(invocation, "divergence", problem)
    if warning := _join(trail.warning, early_warning(invocation, result)):
        result.metadata[WARNING] = warning


def early_warning(invocation: Invocation, result: Result) -> str:
    """What unit tests must point out: lost data, and what goes wrong only after an erasure or in a retry."""
    trail = invocation.steps.trail
    # A warning replaces the hint in the job's status, and a blocked job needs its own.
    if result.error.suspension.state == "blocked":
        return trail.agent_warning
    return _join(trail.agent_warning, *trail.losses)


def _join(*warnings: str) -> str:
    return "; warning: ".join(filter(None, warnings))


def before_step(invocation: Invocation) -> Steps[None]:
    """Note that a step is about to run. The first one of a later attempt reads the job's timeline."""
    trail, attempt = invocation.steps.trail, invocation.call.job
    is_first = not trail.has_run_step
    trail.has_run_step = True
    if not is_first or attempt.attempt == 1:
        return
    name, _, session_id = attempt.id.partition("@")
    request = GetJobRequest(session_id=session_id, name=name, with_history=True, with_steps=True)
    with contextlib.suppress(SnakepitError):
        job: Job = yield CLUSTER_SCOPE.call(_methods.GET_JOB, request, lambda it: it)
        # The timeline of a cron job includes its earlier runs.
        since_ms = max((it.started_ms for it in job.history if it.number == 1), default=0)
        trail.earlier = [
            it.name for it in job.steps if it.stored_ms >= since_ms and it.attempt < attempt.attempt
        ]


def refusal(invocation: Invocation) -> Refused | None:
    """The error that replaces an attempt's outcome. Call this after its cleanup and its steps have ended."""
    steps = invocation.steps
    # A wait without a timeout only restarts an outdated transaction.
    if steps.refusal is not None or not (steps.safe_defaults and steps.wait and steps.wait.retry_after_ms):
        return steps.refusal
    if discarded := _uncommitted(invocation):
        harm = f"discard its uncommitted changes: {_list(discarded)}"
        hint = "use @workflow, which commits them before it waits, or make them after the wait"
    elif writes := steps.trail.repeated("write"):
        harm = f"repeat its writes: {_list(writes)}"
        hint = "use @workflow, which makes each write once, or move them into a step"
    elif failures := steps.trail.repeated("failure"):
        harm = f"run a step again whose failure it has caught: {_list(failures)}"
        hint = "use @workflow, which replays failures too, or catch the failure inside a step"
    else:
        return None
    problem = f"{invocation.call.tool} is no @workflow, so waiting would {harm}"
    return mark_final(Refused(problem, hint=hint))


def _uncommitted(invocation: Invocation) -> list[str]:
    """Waits keep track of the deletion of their own variables, so it isn't lost."""
    if (draft := invocation.draft) is None:
        return []
    awaited = invocation.steps.awaited
    names = [name for name, it in draft.changes() if not (name in awaited and it.deleted and not it.creates)]
    return [*(f"job {tool}" for tool in draft.submitted_tools), *(f"variable {name}" for name in names)]


def _run_despite_result(trail: Trail) -> list[str]:
    """The steps that ran although an earlier result of the same function was never replayed.

    The timeline has no keys, so this compares names. A replay skips the steps that are nested in it. Those
    precede it in the timeline, so only the results after the latest replay count.
    """
    unused: dict[str, list[int]] = {}
    for index, name in enumerate(trail.earlier):
        unused.setdefault(_without_module(name), []).append(index)
    latest = -1
    ran: list[tuple[str, int]] = []
    for name, is_replayed in trail.finished.copy().values():
        if not is_replayed:
            ran.append((name, latest))
        elif indexes := unused.get(_without_module(name)):
            index = next((it for it in indexes if it > latest), indexes[-1])
            indexes.remove(index)
            latest = max(latest, index)
    return [name for name, after in ran if max(unused.get(_without_module(name), ()), default=-1) > after]


def _without_module(name: str) -> str:
    return name.rpartition(".")[2]


def _list(names: Iterable[str]) -> str:
    distinct = list(dict.fromkeys(names))
    return ", ".join(distinct[:_NAMES_MAX]) + (" and more" if len(distinct) > _NAMES_MAX else "")
