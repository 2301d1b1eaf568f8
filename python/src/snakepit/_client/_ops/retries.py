"""Retries a job, after asking the node what that would risk."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from snakepit._client._ops.jobs import Address, JobStatus
from snakepit._client._scope import Call, Steps
from snakepit._proto import session_v1_pb2 as pb
from snakepit._running import has_safe_defaults, workflow_body
from snakepit._transport import _methods
from snakepit.errors import Invalid, Refused, SnakepitError

# The kind of risk that `force` doesn't accept.
RISKY_CHILD: Final = "risky_child"


class RetriedJobs(list[JobStatus]):
    """The jobs that `Client.retry_jobs` has retried, or would retry.

    `skipped` has the risky ones that were left out. `risks` describes the risks of both, by job id.
    """

    skipped: list[JobStatus]
    risks: dict[str, list[str]]


def refusal(job_id: str, risks: Sequence[pb.RetryRisk], *, force: bool) -> Refused | None:
    """The error for a retry with these risks, if they prevent it."""
    if any(risk.kind == RISKY_CHILD for risk in risks):
        hint = (
            "retry those children first, with force=True if that is harmless; "
            "a parent's force doesn't extend to them"
        )
    elif risks and not force:
        hint = "check that this is harmless, and then retry it with force=True"
    else:
        return None
    causes = "; ".join(risk.message for risk in risks)
    error = Refused(f"job {job_id} was not retried, because {causes}", hint=hint)
    error.job_id = job_id
    return error


@dataclass(frozen=True, slots=True)
class Retry:
    """The options of a retry. A `skip_risky` of False means `force`."""

    from_step: str = ""
    skip_risky: bool | None = None
    force: bool = False

    def __post_init__(self) -> None:
        if self.force and self.skip_risky:
            raise Invalid("force contradicts skip_risky", hint="pass only one of them")

    @property
    def is_forced(self) -> bool:
        """Whether the caller accepts the job's own risks, as a job without `safe_defaults` does."""
        if self.skip_risky is None and not has_safe_defaults() and workflow_body.get() is None:
            return True
        return self.force or self.skip_risky is False

    def plan(self, job: Address, position: int = 0) -> Call[pb.RetryPlan]:
        """The dry run."""
        return job.scope.call(_methods.PLAN_RETRY, self._request(job, position), lambda plan: plan)

    def risks(self, job: Address, position: int = 0) -> Steps[list[pb.RetryRisk]]:
        """A job's risks. Clients ask first, because nodes of 0.10.0 don't refuse a risky retry."""
        if workflow_body.get() is not None and not self.skip_risky:
            return []
        try:
            plan: pb.RetryPlan = yield self.plan(job, position)
        except SnakepitError:
            # A plan may need archived events that a forced retry doesn't.
            if self.is_forced:
                return []
            raise
        return list(plan.risks)

    def send(self, job: Address, position: int = 0) -> Call[bool]:
        """Submit a failed or cancelled job again, or rerun a workflow from a step."""
        if self.from_step:
            return job.scope.call(_methods.RERUN_JOB, self._request(job, position), lambda _: True)
        request = pb.RetryJobRequest(
            session_id=job.scope.session_id, name=job.name, position=position, force=self.is_forced
        )
        return job.scope.call(_methods.RETRY_JOB, request, lambda _: True)

    def run(self, job: Address) -> Steps[None]:
        """Retry a single job."""
        risks = yield from self.risks(job)
        if error := refusal(job.id, risks, force=self.is_forced):
            raise error
        yield self.send(job)

    def _request(self, job: Address, position: int) -> pb.RerunJobRequest:
        return pb.RerunJobRequest(
            session_id=job.scope.session_id,
            name=job.name,
            position=position,
            from_step=self.from_step,
            skip_risky=not self.is_forced,
            force=self.is_forced,
        )
