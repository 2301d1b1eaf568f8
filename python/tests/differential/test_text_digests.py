"""Requests that are stored with digests of their JSON text still match their retries.

`text-digests.tar.xz` is a backup with such requests, from version 9 of the state machine. To record it again,
run this module with the `snakepit` of 0.10.0 in SNAKEPIT_BIN: python -m tests.differential.test_text_digests
"""

import contextlib
import tarfile
import tempfile
from pathlib import Path

from snakepit import connect, errors
from tests.api import tools
from tests.api.client import Api
from tests.api.test_equal_json import EQUAL, FIRST, REQUESTS, send
from tests.differential.table_programs import DECADES_S
from tests.jobs.nodes import pool_of
from tests.support.backups import restored
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

RECORDING = Path(__file__).with_name("text-digests.tar.xz")
PRINCIPAL = "recorded-caller"
# Jobs stay paused, because ended ones expire. So a call that runs as a job would never return.
ANSWERED = [request for request in REQUESTS if request[0] != "POST call/keep"]
UNSORTED = {"b": 2, "a": 1}


def session_at(url):
    return Api(url).having(x_snakepit_principal=PRINCIPAL).at(session="s")


def answers(api):
    """Without their ETags, which a restore changes."""
    return [send(api, request, FIRST) | {"etag": ""} for request in ANSWERED]


def start_jobs(client):
    """Submit one job by name, and one as a call with a request id."""
    client.submit("echo", "s", value=UNSORTED, job_name="named")
    with contextlib.suppress(errors.Unknown):
        client.call("keep", "s", value=UNSORTED, request_id="call", timeout_s=3)


def test_retries_find_the_requests_that_have_text_digests(tmp_path, reserve_port):
    with tarfile.open(RECORDING) as archive:
        archive.extractall(tmp_path, filter="data")
    web = f"127.0.0.1:{reserve_port()}"
    with (
        restored(tmp_path / "backup", tmp_path, {"SNAKEPIT_LISTEN__WEB": web}) as endpoint,
        connect(endpoint, principal=PRINCIPAL, timeout_s=WAIT_S) as client,
    ):
        client.put_pool("tools", pool_of(tools, 1))
        wait_until(lambda: [worker.state for worker in client.workers()] == ["ready"])
        api, session = session_at(f"http://{web}"), client.session("s")
        jobs = {job.id for job in session.jobs()}
        assert len(jobs) == 4

        assert answers(api) == session["answers"]
        # Value digests would match these too.
        assert {send(api, request, EQUAL)["reason"] for request in ANSWERED} == {"key_reused"}
        start_jobs(client)
        assert {job.id for job in session.jobs()} == jobs


def record():
    environment = {"SNAKEPIT_RAFT__MACHINE_VERSION_MAX": "9", "SNAKEPIT_PRINCIPAL": PRINCIPAL}
    with (
        tempfile.TemporaryDirectory() as folder,
        local_cluster(adapter=tools.__name__, workers=1, environment=environment) as cluster,
        connect(cluster.endpoints, principal=PRINCIPAL) as client,
    ):
        session = client.create_session("s", ttl_s=DECADES_S)
        client.pause_jobs()
        api = session_at(Api.of(cluster).url)
        session["answers"] = answers(api)
        start_jobs(client)
        snakepit("backup", f"{folder}/backup", "--endpoints", cluster.endpoints[0])
        with tarfile.open(RECORDING, "w:xz") as archive:
            archive.add(f"{folder}/backup", "backup")


if __name__ == "__main__":
    record()
