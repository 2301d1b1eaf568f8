"""Retries a job, after asking the node what that would risk."""

from __future__ import annotations

import logging
from dataclasses import dataclass

from snakepit._client._ops.jobs import Address, JobStatus
from snakepit._client._scope import Call, Steps
from snakepit._proto import session_v1_pb2 as pb
from snakepit._running import workflow_body
from snakepit._transport import _methods
from snakepit.errors import Refused, SnakepitError


class RetriedJobs(list[JobStatus]):
    """The jobs that `Client.retry_jobs` has retried, or would retry.

    `skipped` has those that `skip_risky` has left out. `risks` describes the risks of both, by job id.
    """

    skipped: list[JobStatus]
    risks: dict[str, list[str]]


@dataclass(frozen=True, slots=True)
class Retry:
    """The options of a retry."""

    from_step: str = ""
    skip_risky: bool = False

    def plan(self, job: Address, position: int = 0) -> Call[pb.RetryPlan]:
        """The dry run."""
        return job.scope.call(_methods.PLAN_RETRY, self._request(job, position), lambda plan: plan)

    def risks(self, job: Address, position: int = 0) -> Steps[list[str]]:
        """Describe a job's risks. Without `skip_risky`, they are only warnings, so errors don't matter."""
        if workflow_body.get() is not None and not self.skip_risky:
            return []
        try:
            plan: pb.RetryPlan = yield self.plan(job, position)
        except SnakepitError:
            if self.skip_risky:
                raise
            return []
        return [risk.message for risk in plan.risks]

    def send(self, job: Address, position: int = 0) -> Call[bool]:
        """Submit a failed or cancelled job again, or rerun a workflow from a step."""
        if self.from_step:
            return job.scope.call(_methods.RERUN_JOB, self._request(job, position), lambda _: True)
        request = pb.RetryJobRequest(session_id=job.scope.session_id, name=job.name, position=position)
        return job.scope.call(_methods.RETRY_JOB, request, lambda _: True)

    def run(self, job: Address) -> Steps[None]:
        """Retry a single job."""
        risks = yield from self.risks(job)
        if risks and self.skip_risky:
            hint = "check that this is harmless before you retry it without skip_risky"
            error = Refused(f"job {job.id} was not retried, because {'; '.join(risks)}", hint=hint)
            error.job_id = job.id
            raise error
        yield self.send(job)
        self.warn(job.id, risks)

    def warn(self, job_id: str, risks: list[str]) -> None:
        """Log a job's risks, if it has any."""
        if risks:
            verb = "skips" if self.skip_risky else "is risky for"
            logging.getLogger("snakepit").warning("the retry %s job %s: %s", verb, job_id, "; ".join(risks))

    def _request(self, job: Address, position: int) -> pb.RerunJobRequest:
        return pb.RerunJobRequest(
            session_id=job.scope.session_id,
            name=job.name,
            position=position,
            from_step=self.from_step,
            skip_risky=self.skip_risky,
        )
