"""The client applies `user` itself, because nodes before 0.9.0 ignore it."""

from __future__ import annotations

from snakepit._client._ops import job_lists, log
from snakepit._client._scope import Scope
from snakepit._proto import cluster_v1_pb2 as cluster
from snakepit._proto import events_v1_pb2 as events
from snakepit._proto import session_v1_pb2 as pb

NO_FILTERS = dict.fromkeys(("principal", "tool", "worker", "code", "call_id", "request_id"), "")


def read_from_old_node(stored: list[events.Event], limit: int, **filters: str) -> list[int]:
    query = log.LogQuery("", (), NO_FILTERS | filters, None, None, start=1, end=0, limit=limit, follow=False)
    state, found = log.LogState(query), []
    while True:
        request = state.call().request
        for event in stored[request.from_position - 1 :][: request.limit or None]:
            message = cluster.StoredEvent(position=event.position, event=event.SerializeToString())
            found += [event.position] if state.accept(message) else []
        if state.ends:
            return found


def test_a_limit_counts_only_the_users_events() -> None:
    names = ["anna", "bob", "ann", "bob", "bob", "ann/support", "ann", "bob"]
    stored = [events.Event(position=n, principal=events.Principal(name=it)) for n, it in enumerate(names, 1)]
    for limit, expected in ((0, [3, 6, 7]), (1, [3]), (2, [3, 6]), (5, [3, 6, 7])):
        assert read_from_old_node(stored, limit, user="ann") == expected


def test_one_call_of_a_batch_must_match_all_filters() -> None:
    calls = [events.CallRecord(principal="ann/x", tool="pay"), events.CallRecord(principal="bob", tool="ask")]
    stored = [events.Event(position=1, calls_recorded=events.CallsRecorded(calls=calls))]
    assert read_from_old_node(stored, 0, user="ann", tool="pay") == [1]
    assert read_from_old_node(stored, 0, user="ann", tool="ask") == []


def test_a_page_that_claims_to_be_filtered_is_checked() -> None:
    jobs = [pb.Job(name=name, principal=name) for name in ("web/acme", "web/acme2", "web")]
    jobs.append(pb.Job(name="retried", principal="operator", first_principal="web/acme/bob"))
    filters = job_lists.Filters(None, None, None, None, None, None, user="web/acme")
    page = job_lists.list_jobs(Scope(""), filters, 10).read(pb.ListJobsResponse(jobs=jobs, filtered=True))
    assert [job.name for job in page.items] == ["web/acme", "retried"]
