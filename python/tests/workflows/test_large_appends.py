"""A write that exceeds the limit of a message fails its workflow with an error that names the limit."""

import sys

import pytest

from snakepit import Session, errors, serve, workflow
from tests.jobs.nodes import running
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S

pytestmark = needs_nodes

BYTES_MAX = 1 << 20
LIMITS = {"SNAKEPIT_LIMITS__MESSAGE_BYTES_MAX": str(BYTES_MAX), "SNAKEPIT_LIMITS__VALUE_BYTES_MAX": "100000"}


@workflow
def fill(session: Session, count: int) -> int:
    with session.transaction() as transaction:
        transaction.update({f"v{number}": "x" * 50_000 for number in range(count)})
    return count


def check(client):
    session = client.create_session("s")
    with pytest.raises(errors.ToolError, match=str(BYTES_MAX)):
        session.submit("fill", count=30).result(WAIT_S)
    assert not session.names()
    assert session.submit("fill", count=1).result(WAIT_S) == 1


def test_a_worker_of_the_node():
    with running(1, sys.modules[__name__], 1, LIMITS) as nodes:
        check(nodes.client)


def test_an_external_worker():
    with (
        local_cluster(environment=LIMITS) as cluster,
        serve([fill], cluster.endpoints, name="outside"),
        cluster.connect() as client,
    ):
        check(client)
