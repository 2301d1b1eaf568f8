"""Leaving the stream of a durable tool cancels its job, unless the reader is meant to come back."""

import sys

import pytest

from snakepit import CallOptions, errors, testing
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


@pytest.mark.parametrize("has_key", [False, True])
def test_a_job_with_a_key_or_a_limit_runs_on(client, has_key, request):
    options = CallOptions(idempotency_key=request.node.name if has_key else "")
    with client.stream("endless" if has_key else "limited", options=options) as stream:
        assert next(stream) == 0
    job = client.job(stream.job_id)
    with job.stream() as again:
        assert [next(again) for _ in range(20)] == list(range(20))
    assert job.cancel()
