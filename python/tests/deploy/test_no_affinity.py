"""Pools with `affinity = "none"`."""

from tests.api import tools
from tests.api.client import Api
from tests.jobs.nodes import pool_of
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes
POOL = pool_of(tools, 1) | {"slots": 4, "affinity": "none"}


def test_calls_run_where_they_arrive_and_jobs_run_too():
    with local_cluster(3) as cluster, cluster.connect() as client:
        client.put_pool("local", POOL)
        session = client.create_session("s")
        for node in (1, 2, 3):
            api = Api.of(cluster, node).at(session="s")
            wait_until(lambda api=api: [1, 2, 3] in [tool["nodes"] for tool in Api(api.url).all("tools")])
            assert [api("POST call/add")["node"] for _ in range(3)] == [node] * 3
        assert session.submit("add").result() == 10
