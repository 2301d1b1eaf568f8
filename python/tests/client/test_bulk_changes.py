"""Which requests of a bulk change are sent together, and what a failure does to the others."""

from __future__ import annotations

import contextvars
from collections.abc import Mapping, Sequence
from typing import Any

import pytest

from snakepit import durable, errors, testing
from snakepit._client._concurrent import CONCURRENT_MAX
from snakepit._client._ops import job_lists
from snakepit._client._ops.retries import Retry
from snakepit._client._scope import CLUSTER_SCOPE, Batch, Call, Steps
from snakepit._proto import session_v1_pb2 as pb
from snakepit._running import workflow_body

FILTERS = job_lists.Filters(None, "tool", None, None, None, None, None)


class Cluster:
    """Has jobs by id, in submission order. `batches` has the job ids of each method's batches."""

    def __init__(
        self,
        states: Mapping[str, str],
        children: Mapping[str, Sequence[str]] | None = None,
        failures: Mapping[str, errors.SnakepitError] | None = None,
    ) -> None:
        self.batches: dict[str, list[list[str]]] = {}
        self._children, self._failures = children or {}, failures or {}
        self._listing = pb.ListJobsResponse()
        for position, (job_id, state) in enumerate(states.items(), 1):
            name, session_id = job_id.split("@")
            self._listing.jobs.add(name=name, session_id=session_id, state=state, position=position)

    def cancel(self) -> list[str]:
        return [
            job.id for job in self.run(job_lists.end_all(CLUSTER_SCOPE, "cancel", FILTERS, dry_run=False))
        ]

    def retry(self, *, dry_run: bool = False) -> list[str]:
        return [
            job.id for job in self.run(job_lists.retry_all(CLUSTER_SCOPE, FILTERS, Retry(), dry_run=dry_run))
        ]

    def run(self, steps: Steps[Any]) -> Any:
        listing = next(steps)
        assert isinstance(listing, Call)
        outcome = listing.read(self._listing)
        while True:
            try:
                batch = steps.send(outcome)
            except StopIteration as end:
                return end.value
            assert isinstance(batch, Batch)
            ids = [id_of(call.request) for call in batch.calls]
            self.batches.setdefault(batch.calls[0].method.name, []).append(ids)
            outcome = list(map(self._answer, batch.calls, ids))

    def _answer(self, call: Call[Any], job_id: str) -> Any:
        if call.method.name == "GetJob":
            return call.read(pb.Job(children=self._children.get(job_id, ())))
        return self._failures.get(job_id) or (True if call.method.name != "PlanRetry" else pb.RetryPlan())


def id_of(request: Any) -> str:
    name = request.names[0] if isinstance(request, pb.CancelJobsRequest) else request.name
    return f"{name}@{request.session_id}"


def test_only_unconnected_sessions_are_changed_together() -> None:
    ids = ["a@left", "a@alone", "a@right", "a@parent", "b@alone"]
    cluster = Cluster(dict.fromkeys(ids, "failed"), {"a@parent": ["a@left", "a@right"]})
    assert cluster.retry() == ids
    assert cluster.batches["GetJob"] == [ids]
    assert cluster.batches["RetryJob"] == [["a@left", "a@alone"], ["a@right", "b@alone"], ["a@parent"]]


def test_a_dry_run_plans_the_jobs_of_one_session_together() -> None:
    ids = [f"{number}@s" for number in range(CONCURRENT_MAX + 1)]
    cluster = Cluster(dict.fromkeys(ids, "failed"))
    assert cluster.retry(dry_run=True) == ids
    assert cluster.batches == {"GetJob": [ids[:-1], ids[-1:]], "PlanRetry": [ids[:-1], ids[-1:]]}


def test_all_sessions_end_their_jobs_of_one_state_before_the_next() -> None:
    cluster = Cluster({"a@1": "running", "a@2": "ready", "b@2": "ready", "a@3": "waiting", "a@4": "ready"})
    assert cluster.cancel() == ["a@3", "a@4", "b@2", "a@2", "a@1"]
    assert cluster.batches["CancelJobs"] == [["a@3"], ["a@4", "b@2"], ["a@2"], ["a@1"]]


def test_failures_skip_the_rest_of_their_sessions_and_are_raised_in_order() -> None:
    ids = ["a@3", "a@2", "b@3", "a@1", "b@2", "b@1"]
    failures = {"a@1": errors.Refused("late"), "b@3": errors.Refused("early")}
    cluster = Cluster(dict.fromkeys(ids, "ready"), failures=failures)
    with pytest.raises(errors.Refused, match="3 of the 6 selected jobs were changed, and 2 failed") as raised:
        cluster.cancel()
    assert cluster.batches["CancelJobs"] == [["b@1", "b@2", "b@3"], ["a@1", "a@2"]]
    assert (raised.value.job_id, raised.value.maybe_done) == ("a@1", True)


def test_an_outage_ends_all_sessions_and_counts_the_changes_in_flight() -> None:
    ids = [f"{name}@{number}" for name in "ab" for number in range(2 * CONCURRENT_MAX)]
    cluster = Cluster(dict.fromkeys(ids, "ready"), failures={ids[-1]: errors.Unavailable("down")})
    with pytest.raises(errors.Unavailable, match=f"{CONCURRENT_MAX - 1} of the {len(ids)} selected"):
        cluster.cancel()
    assert len(cluster.batches["CancelJobs"]) == 1


def test_a_workflow_keeps_the_order_of_its_journal() -> None:
    cluster = Cluster(dict.fromkeys(["a@1", "a@2", "b@1"], "ready"))
    context = contextvars.copy_context()
    context.run(workflow_body.set, object())
    context.run(cluster.cancel)
    assert cluster.batches["CancelJobs"] == [["b@1"], ["a@2"], ["a@1"]]


def test_the_in_memory_client_retries_jobs_in_order() -> None:
    runs: list[int] = []

    @durable
    def note(number: int) -> None:
        runs.append(number)

    with testing.connect([note]) as client:
        ids = [client.create_session(f"s{number}").submit("note", number=number).id for number in range(70)]
        assert [job.id for job in client.cancel_jobs(tool="note")] == ids[::-1]
        assert [job.id for job in client.retry_jobs(state="cancelled")] == ids
        assert not client._endpoints.may_overlap
        client.run_jobs()
    assert runs == list(range(70))
