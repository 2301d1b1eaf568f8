"""An operator finds the jobs that matter behind more jobs than one request scans."""

from __future__ import annotations

import http.client
import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import closing
from typing import Any
from urllib.parse import urlsplit

import grpc
import pytest

from snakepit import LocalCluster
from snakepit._proto import session_v1_pb2 as pb
from tests.jobs import tools
from tests.jobs.nodes import state_at_end
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S

pytestmark = needs_nodes

FAILED = [f"fails@z{number}" for number in (1, 2, 0)]


@pytest.fixture(scope="module")
def shop() -> Iterator[LocalCluster]:
    with local_cluster(adapter=tools, workers=1) as cluster, cluster.connect(timeout_s=WAIT_S) as client:
        for number in range(21):
            with client.create_session(f"order-{number:02}").transaction() as draft:
                for name in range(500):
                    draft.submit("echo", job_name=str(name), delay_s=3600)
        for job_id in FAILED:
            session = client.create_session(job_id.partition("@")[2])
            assert state_at_end(session.submit("fail", job_name="fails")) == "failed"
        session.submit("echo", job_name="leap", cron="0 0 29 2 *")
        yield cluster


def command(shop: LocalCluster, line: str) -> Any:
    words = [os.environ["SNAKEPIT_BIN"], *line.split(), "-o", "json", "--endpoints", shop.endpoints[0]]
    # `doctor` fails if something is missing on this machine.
    return json.loads(subprocess.run(words, stdout=subprocess.PIPE, check=line != "doctor").stdout)


def pages(shop: LocalCluster, **fields: Any) -> list[list[str]]:
    """The job ids on each page of a list."""
    request, found = pb.ListJobsRequest(**fields), []
    with grpc.insecure_channel(shop.endpoints[0], options=(("grpc.enable_http_proxy", 0),)) as channel:
        call = channel.unary_unary("/snakepit.session.v1.Jobs/ListJobs")
        while True:
            page = pb.ListJobsResponse.FromString(call(request.SerializeToString(), timeout=WAIT_S))
            found.append([f"{job.name}@{job.session_id}" for job in page.jobs])
            request.page_token = page.next_page_token
            if not request.page_token:
                return found


def console(shop: LocalCluster, path: str) -> str:
    with closing(http.client.HTTPConnection(urlsplit(shop.mcp_urls[0]).netloc, timeout=WAIT_S)) as web:
        web.request("GET", path)
        return web.getresponse().read().decode()


def test_job_ls_shows_the_newest_jobs(shop: LocalCluster) -> None:
    def ids(options: str) -> list[str]:
        return [job["id"] for job in command(shop, f"job ls {options}")]

    assert ids("--limit 2") == ["leap@z0", "499@order-20"]
    assert ids("--limit 2 --session order-03") == ["499@order-03", "498@order-03"]
    assert ids("--state failed") == ids("--tool fail") == FAILED[::-1]


def test_selective_lists_take_one_request(shop: LocalCluster) -> None:
    assert pages(shop, states=["open"], only_cron=True) == [["leap@z0"]]
    assert pages(shop, states=["ready", "failed"]) == [sorted(FAILED)]


def test_pages_continue_in_both_orders(shop: LocalCluster) -> None:
    assert pages(shop, states=["failed"], page_size=1) == [[job] for job in sorted(FAILED)]
    last, _, first = command(shop, "job ls --state failed")
    recent = {"newest_first": True, "since_ms": first["ended_ms"]}
    assert pages(shop, page_size=1, **recent) == [[job] for job in ["leap@z0", *FAILED[::-1]]]
    assert pages(shop, until_ms=last["ended_ms"], **recent) == [FAILED[1::-1]]


def test_doctor_and_the_console_find_failures_and_schedules(shop: LocalCluster) -> None:
    [check] = [check for check in command(shop, "doctor") if check["name"] == "failed jobs"]
    assert check["found"].startswith("3 jobs of tool fail failed")
    for path in ("/", "/jobs", "/schedules"):
        assert ">leap<" in console(shop, path), path


def test_an_unfinished_search_does_not_look_empty(shop: LocalCluster) -> None:
    assert "The search is not finished" not in console(shop, "/jobs?tool=fail"), "tools have an index"
    page = console(shop, "/jobs?name=fails")
    assert "The search is not finished" in page
    assert "Search further" in page


def test_bulk_changes_of_many_sessions_keep_the_order_of_the_dry_run() -> None:
    with local_cluster(adapter=tools, workers=1) as cluster, cluster.connect(timeout_s=WAIT_S) as client:
        for number in range(10):
            session = client.create_session(f"s{number}")
            session.submit("echo", when_ended=[session.submit("echo", delay_s=3600)])
        for line in ("job cancel --all", "job retry --all --state cancelled"):
            assert not list(client.log(events=["JobStarted"]))
            planned = [job["id"] for job in command(cluster, f"{line} --dry-run")]
            assert len(planned) == 20
            assert command(cluster, line)["changed"] == planned
