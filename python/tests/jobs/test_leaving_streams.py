"""Leaving the stream of a durable tool cancels its job, unless the reader is meant to come back."""

import gc
import sys
import uuid

import pytest

from snakepit import CallOptions, errors, testing
from snakepit._client._ops import tools
from tests.jobs import leaving_tools
from tests.support import surfaces
from tests.support.real_nodes import local_cluster
from tests.support.waiting import WAIT_S, wait_until


@pytest.fixture(scope="module")
def node():
    pool = {"adapter": leaving_tools.__name__, "python": sys.executable, "size": 1}
    with local_cluster(workers=0) as cluster, cluster.connect(timeout_s=WAIT_S) as client:
        client.put_pool("leaving", pool)
        wait_until(client.tools)
        yield cluster


@pytest.fixture(params=["sync", "async", "testing"])
def client(request):
    if request.param == "testing":
        with testing.connect(leaving_tools) as client:
            yield client
    else:
        endpoints = request.getfixturevalue("node").endpoints
        yield from surfaces.connect(request.param, endpoints, timeout_s=WAIT_S)


def test_leaving_cancels_the_job(client):
    with client.stream("endless") as stream:
        assert next(stream) == 0
    with pytest.raises(errors.JobCancelled):
        client.job(stream.job_id).result(WAIT_S)


def test_dropping_the_stream_cancels_the_job(client, monkeypatch):
    # The cancel takes longer than its reader waits, as on a busy machine or during an election.
    monkeypatch.setattr(tools, "LOOKUP_TIMEOUT_S", 1e-9)
    stream = client.stream("endless")
    assert next(stream) == 0
    job = client.job(stream.job_id)
    del stream

    def is_cancelled():
        # An async client's loop runs on another thread, which can still refer to the stream for a moment.
        gc.collect()
        return job.status().state == "cancelled"

    wait_until(is_cancelled)
    with pytest.raises(errors.JobCancelled):
        job.result(WAIT_S)


def test_a_short_timeout_of_the_client_does_not_limit_the_cancel(node):
    with node.connect(timeout_s=1e-9) as impatient, node.connect(timeout_s=WAIT_S) as client:
        with impatient.stream("endless", options=CallOptions(timeout_s=WAIT_S)) as stream:
            assert next(stream) == 0
        with pytest.raises(errors.JobCancelled):
            client.job(stream.job_id).result(WAIT_S)


def test_a_broken_request_resumes_and_leaving_still_cancels(node):
    with node.connect(timeout_s=WAIT_S) as client:
        with client.stream("endless") as stream:
            assert next(stream) == 0
            # To the node, this looks like a lost connection.
            stream._stream._call.cancel()
            assert [next(stream) for _ in range(30)] == list(range(1, 31))
        with pytest.raises(errors.JobCancelled):
            client.job(stream.job_id).result(WAIT_S)


@pytest.mark.parametrize("option", ["", "idempotency_key", "request_id"])
def test_a_job_with_a_key_or_a_limit_runs_on(client, option):
    options = CallOptions(**({option: uuid.uuid4().hex} if option else {}))
    with client.stream("endless" if option else "limited", options=options) as stream:
        assert next(stream) == 0
    job = client.job(stream.job_id)
    with job.stream() as again:
        assert [next(again) for _ in range(20)] == list(range(20))
    assert job.cancel()
