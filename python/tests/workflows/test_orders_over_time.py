"""Orders across an upgrade of the state machine, and after their session's old events are gone."""

import contextlib

from snakepit import Client, Job
from snakepit._local import _ports
from tests.deploy.test_without_old_events import LOCAL_BYTES, lose_old_events
from tests.jobs.nodes import pool_of
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until
from tests.workflows import order_tools
from tests.workflows.order_tools import DAY

pytestmark = needs_nodes


@contextlib.contextmanager
def started(folder, port, environment):
    cluster = local_cluster(dir=folder / "cluster", base_port=port, environment=environment)
    with cluster, cluster.connect(timeout_s=WAIT_S) as client:
        yield cluster, client


def serve(client: Client) -> None:
    client.put_pool("jobs", pool_of(order_tools, 1))
    wait_until(lambda: any(worker.state == "ready" for worker in client.workers()))


def wait_for_reason(job: Job, text: str) -> None:
    wait_until(lambda: text in job.status().reason)


def test_jobs_that_began_before_version_18_keep_their_rules(tmp_path):
    with contextlib.ExitStack() as stack:
        port = _ports.reserve_base(1, stack)
        with started(tmp_path, port, {"SNAKEPIT_RAFT__MACHINE_VERSION_MAX": "16"}) as (_, client):
            serve(client)
            session, *customers = (client.create_session(name) for name in ("shop", "ann", "bob"))
            wait_for_reason(session.submit("order", job_name="open"), "waits for a variable")
            parent = session.submit("parent", job_name="parent", tool="invoice", target="shop", pause=DAY)
            wait_for_reason(parent, "waits for other jobs")
            session.submit("order", job_name="retried", delay_s=DAY).cancel()
            session.submit("bill", job_name="bill", customers=["ann", "bob"], delay_s=DAY).cancel()

        with started(tmp_path, port, {}) as (_, client):
            session, *customers = (client.session(name) for name in ("shop", "ann", "bob"))
            session["paid"] = 1
            assert session.job("open").result() == 1
            wait_for_reason(session.submit("order"), "skipped a write")
            assert session.job("retried").retry().result() == 1
            session.job("bill").retry().result()
            assert len({customer.job("invoice").result() for customer in customers}) == 1
            session.job("parent").cancel()
            assert session.job("child").status().state == "waiting"


def test_skipping_earlier_payments_needs_none_of_their_events(tmp_path):
    archive = tmp_path / "archive"
    archive.mkdir()
    snakepit("cluster", "keygen", str(tmp_path / "node.key"))
    environment = {
        "SNAKEPIT_NODE__KEY": str(tmp_path / "node.key"),
        "SNAKEPIT_ARCHIVE__URL": str(archive),
        "SNAKEPIT_ARCHIVE__INTERVAL_S": "1",
        "SNAKEPIT_ARCHIVE__LOCAL_BYTES_MAX": str(LOCAL_BYTES),
    }
    with contextlib.ExitStack() as stack:
        cluster, client = stack.enter_context(started(tmp_path, _ports.reserve_base(1, stack), environment))
        serve(client)
        session = client.create_session("shop")
        for amount in range(10):
            session["paid"] = amount
            assert session.submit("order").result() == amount
        lose_old_events(cluster, client, archive)

        for amount, tool in enumerate(["order", "durable_order"], start=10):
            job = session.submit(tool)
            wait_for_reason(job, "skipped a write")
            session["paid"] = amount
            assert job.result(WAIT_S) == amount
