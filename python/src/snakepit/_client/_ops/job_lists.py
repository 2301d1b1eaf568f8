"""Selects jobs with one set of filters, to list, retry, cancel or stop them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from datetime import datetime
from itertools import compress, groupby
from typing import Final, Literal

from snakepit._client._concurrent import concurrently
from snakepit._client._ops import jobs
from snakepit._client._ops.jobs import OPEN, STATES, Address, JobStatus
from snakepit._client._ops.log import filter_ms
from snakepit._client._ops.retries import RISKY_CHILD, RetriedJobs, Retry, refusal
from snakepit._client._scope import Call, Page, Scope, Steps, all_items
from snakepit._proto import session_v1_pb2 as pb
from snakepit._running import workflow_body
from snakepit._transport import _methods
from snakepit.errors import Invalid, NotFound, SnakepitError, Unavailable, Unknown

Action = Literal["retry", "cancel", "stop"]
# By job id: the ids of the jobs that it waits for.
Awaited = Mapping[str, list[str]]

# The states to which each action applies. The first one is its default.
_RETRY_STATES: Final = ("failed", "cancelled", "blocked", "waiting")
_RERUN_STATES: Final = (*_RETRY_STATES, "ready", "succeeded")
_END_STATES: Final = ("open", *OPEN, "blocked")
_FAILURES_NAMED_MAX: Final = 20


@dataclass(frozen=True, slots=True)
class Filters:
    """The arguments that select jobs."""

    state: str | Sequence[str] | None
    tool: str | None
    name: str | None
    reason: str | None
    since: datetime | None
    until: datetime | None
    user: str | None

    @property
    def states(self) -> list[str]:
        """The names in `state`."""
        if isinstance(self.state, str):
            return [self.state] if self.state else []
        return list(self.state or ())


def list_jobs(
    scope: Scope, filters: Filters, page_size: int, *, arguments: bool = False, asking: bool = False
) -> Call[Page[JobStatus]]:
    """The jobs of the scope's session, or of all sessions."""
    states = [each for name in filters.states for each in (OPEN if name == "open" else [name])]
    if unknown := [name for name in states if name not in (*STATES, "blocked")]:
        hint = f"use one of {', '.join(STATES)}, or open"
        raise Invalid(f"{unknown[0]!r} is no state of a job; {hint}", hint=hint)
    if asking:
        if states:
            raise Invalid("asking can't be combined with state", hint="only open jobs have questions")
        states = ["asking"]
    request = pb.ListJobsRequest(
        session_id=scope.session_id,
        states=states,
        tool=filters.tool or "",
        user=filters.user or "",
        name=filters.name or "",
        reason=filters.reason or "",
        since_ms=filter_ms(filters.since),
        until_ms=filter_ms(filters.until),
        page_size=page_size,
        with_submit=arguments,
    )
    return scope.pages(_methods.LIST_JOBS, request, lambda page: [jobs.listed(job) for job in page.jobs])


def retry_all(scope: Scope, filters: Filters, retry: Retry, *, dry_run: bool) -> Steps[RetriedJobs]:
    """Retry the matching jobs, and report their risks."""
    messages: dict[str, list[str]] = {}
    refusals: dict[str, SnakepitError] = {}
    selected = yield from _select(scope, "retry", filters, retry.from_step)
    # A forced retry gets to the selected children first, so they won't stop their parents.
    earlier = {job.id for job in selected} if dry_run and retry.is_forced else set()

    def change(job: JobStatus) -> Steps[bool]:
        address = jobs.address(scope, job.id)
        risks = yield from retry.risks(address, job.position)
        risks = [risk for risk in risks if risk.kind != RISKY_CHILD or risk.job not in earlier]
        if risks:
            messages[job.id] = [risk.message for risk in risks]
        if error := refusal(job.id, risks, force=retry.is_forced):
            refusals[job.id] = error
            return False
        return dry_run or bool((yield retry.send(address, job.position)))

    selected, awaited = yield from _sort(scope, "retry", selected)
    result = RetriedJobs((yield from _change_all("retry", selected, awaited, change, dry_run=dry_run)))
    result.skipped = [job for job in selected if job.id in refusals]
    result.risks = {job.id: messages[job.id] for job in selected if job.id in messages}
    if refusals and not (retry.skip_risky or dry_run):
        summary = _summary(refusals, len(result), selected)
        summary.add_note("To accept that risky jobs are skipped, pass skip_risky=True.")
        raise summary
    return result


def end_all(scope: Scope, action: Action, filters: Filters, *, dry_run: bool) -> Steps[list[JobStatus]]:
    """Cancel or stop the matching jobs."""
    request = jobs.cancel if action == "cancel" else jobs.stop

    def change(job: JobStatus) -> Steps[bool]:
        return dry_run or bool((yield request(jobs.address(scope, job.id), job.position)))

    selected = yield from _select(scope, action, filters, "")
    selected, awaited = yield from _sort(scope, action, selected)
    return (yield from _change_all(action, selected, awaited, change, dry_run=dry_run))


def _sort(scope: Scope, action: Action, selected: list[JobStatus]) -> Steps[tuple[list[JobStatus], Awaited]]:
    """The jobs in the order of `snakepit job retry --all` and its siblings, and their dependencies."""
    # Ready and running jobs end after all waiting ones, so their dependencies don't matter.
    ids = [job.id for job in selected if action == "retry" or job.state == "waiting"]
    found = yield from concurrently(_dependencies(jobs.address(scope, job_id)) for job_id in ids)
    awaited = dict(zip(ids, found, strict=True))
    selected = _dependencies_first(selected, awaited)
    if action != "retry":
        # The end of a job releases those that wait for it, and the end of a running one frees a slot.
        selected.reverse()
        selected.sort(key=lambda job: OPEN.index(job.state))
    return selected, awaited


def _change_all(
    action: Action,
    selected: list[JobStatus],
    awaited: Awaited,
    change: Callable[[JobStatus], Steps[bool]],
    *,
    dry_run: bool,
) -> Steps[list[JobStatus]]:
    """Change sorted jobs, those of independent sessions concurrently. The result keeps their order."""
    changed: set[str] = set()
    failures: dict[str, SnakepitError] = {}
    # A retry would be wasted without its dependencies, and a cancellation could start its session's next job.
    obstacles: set[str] = set()
    has_outage = False

    def change_in_order(sequence: list[JobStatus]) -> Steps[None]:
        nonlocal has_outage
        for job in sequence:
            if has_outage:
                return
            if obstacles.isdisjoint(awaited[job.id] if action == "retry" else [job.session_id]):
                try:
                    if (yield from change(job)):
                        changed.add(job.id)
                    continue
                except SnakepitError as error:
                    failures[job.id] = error
                    has_outage |= isinstance(error, Unavailable | Unknown)
            obstacles.add(job.id if action == "retry" else job.session_id)

    # The end of a running job frees a slot, which a ready job of any session could take.
    for _, stage in groupby(selected, lambda job: action == "retry" or job.state):
        sequences = _independent(list(stage), awaited, dry_run=dry_run)
        yield from concurrently(map(change_in_order, sequences))
    if failures:
        raise _summary(failures, 0 if dry_run else len(changed), selected)
    return [job for job in selected if job.id in changed]


def _independent(selected: list[JobStatus], awaited: Awaited, *, dry_run: bool) -> list[list[JobStatus]]:
    """Split sorted jobs into sequences that can be changed concurrently.

    A sequence has all sessions that dependencies connect. A dry run changes no session, so there it only has
    the connected jobs.
    """
    if workflow_body.get() is not None:
        # Journals have recorded the requests in this order.
        return [selected]

    def unit_of(job_id: str) -> str:
        return job_id if dry_run else job_id.partition("@")[2]

    neighbours = defaultdict[str, list[str]](list)
    for job_id, others in awaited.items():
        for other in others:
            neighbours[unit_of(job_id)].append(unit_of(other))
            neighbours[unit_of(other)].append(unit_of(job_id))
    sequences: list[list[JobStatus]] = []
    numbers: dict[str, int] = {}
    for job in selected:
        if unit_of(job.id) not in numbers:
            connected = [unit_of(job.id)]
            while connected:
                numbers[unit := connected.pop()] = len(sequences)
                connected += neighbours.pop(unit, ())
            sequences.append([])
        sequences[numbers[unit_of(job.id)]].append(job)
    return sequences


def _select(scope: Scope, action: Action, filters: Filters, from_step: str) -> Steps[list[JobStatus]]:
    given = [getattr(filters, field.name) for field in fields(filters)]
    states: Sequence[str] = _END_STATES
    if action == "retry":
        states = _RERUN_STATES if from_step else _RETRY_STATES
    if not scope.session_id and not any(given):
        raise Invalid(f"{action}_jobs needs a filter", hint=f"to select all jobs, pass state={states[0]!r}")
    if any(value is not None and not value for value in given):
        raise Invalid(f"a filter of {action}_jobs is empty", hint="omit it to select jobs with any value")
    if wrong := [state for state in filters.states if state not in states]:
        raise Invalid(f"{action}_jobs does not apply to {wrong[0]} jobs", hint=f"use {', '.join(states)}")
    filters = replace(filters, state=filters.state or states[0])
    found = yield from all_items(list_jobs(scope, filters, jobs.PAGE))
    if not from_step:
        return found
    reached = yield from concurrently(_has_reached(jobs.address(scope, job.id), from_step) for job in found)
    with_step = list(compress(found, reached))
    if found and not with_step:
        hint = "`snakepit job show` lists a job's steps"
        raise NotFound(f"none of the matching jobs has reached {from_step}", hint=hint)
    return with_step


def _has_reached(job: Address, step: str) -> Steps[bool]:
    try:
        yield Retry(step).plan(job)
    except NotFound:
        return False
    return True


def _dependencies(job: Address) -> Steps[list[str]]:
    """The ids of the jobs that one waits for."""
    session_id = job.scope.session_id
    request = pb.GetJobRequest(session_id=session_id, name=job.name, with_submit=True, with_children=True)
    try:
        found: pb.Job = yield job.scope.call(_methods.GET_JOB, request, lambda response: response)
    except NotFound:
        return []
    return [*found.children, *(f"{name}@{session_id}" for name in found.submit.when_ended)]


def _dependencies_first(selected: list[JobStatus], awaited: Awaited) -> list[JobStatus]:
    """Sort jobs by submission, but each after its dependencies."""
    by_id = {job.id: job for job in selected}
    stack = [(job, False) for job in sorted(by_id.values(), key=lambda job: -job.position)]
    ordered = []
    visited = set()
    while stack:
        job, is_ready = stack.pop()
        if is_ready:
            ordered.append(job)
        elif job.id not in visited:
            visited.add(job.id)
            others = [by_id[other] for other in awaited.get(job.id, ()) if other in by_id]
            stack.append((job, True))
            stack += [(other, False) for other in sorted(others, key=lambda job: -job.position)]
    return ordered


def _summary(failures: Mapping[str, SnakepitError], changed: int, selected: list[JobStatus]) -> SnakepitError:
    """The first error, with notes about the other jobs."""
    (job_id, error), *others = ((job.id, failures[job.id]) for job in selected if job.id in failures)
    error.job_id = job_id
    error.maybe_done = error.maybe_done or changed > 0
    error.add_note(
        f"{changed} of the {len(selected)} selected jobs were changed, and {len(failures)} failed."
    )
    for job_id, other in others[:_FAILURES_NAMED_MAX]:
        error.add_note(f"{job_id}: {other.message}")
    return error
