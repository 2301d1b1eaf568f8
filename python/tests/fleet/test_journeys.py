"""Real projects give the same results on a fleet, directly and behind HAProxy."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import socket
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from cryptography import x509

import snakepit
from snakepit.integrations.pydantic_ai import ui_messages
from tests.fleet.site import Site, running
from tests.manual.examples import read
from tests.support import debian, mcp_node
from tests.support.authority import LOCALHOST, Authority
from tests.support.clock import Clock
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

BY_CONNECTION = """
defaults
    mode tcp
    timeout connect 5s
    timeout client 1d
    timeout server 1d
listen snakepit
    bind :443
    balance roundrobin
    server a 10.0.0.1:7001
    server b 10.0.0.2:7001
    server c 10.0.0.3:7001
"""
[BY_REQUEST] = (block.text for block in read("docs/operations/remote.md", "HAProxy"))
TUTORIAL = [block.text for block in read("docs/start/tutorial.md", language="python") if "ask(" in block.text]


@pytest.fixture(scope="module")
def clock(tmp_path_factory: pytest.TempPathFactory) -> Clock:
    return Clock(tmp_path_factory.mktemp("clock"))


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory: pytest.TempPathFactory, clock: Clock) -> Iterator[Site]:
    with running(tmp_path_factory.mktemp("site"), **clock.environment) as site:
        yield site


@pytest.fixture(scope="module")
def haproxy(shared_site: Site) -> tuple[str, str]:
    """The program, and the name in the nodes' certificates."""
    folder, authority = shared_site.folder, Authority()
    command = [os.environ["SNAKEPIT_BIN"], "cluster", "certificate", "--endpoints", shared_site.string("ann")]
    printed = subprocess.run(command, capture_output=True, text=True, check=True)
    (folder / "snakepit.pem").write_text(printed.stdout)
    private, public = authority.certify(x509.IPAddress(LOCALHOST))
    (folder / "ca.pem").write_bytes(authority.certificate())
    (folder / "certificate.pem").write_bytes(public + private)
    return debian.haproxy(folder), re.findall(r"\w+\.snakepit", printed.stderr)[0]


@pytest.fixture(params=["direct", "connections", "requests"])
def string(
    request: pytest.FixtureRequest, site: Site, haproxy: tuple[str, str], reserve_port: Callable[[], int]
) -> Iterator[str]:
    """The workers' connection string."""
    if request.param == "direct":
        yield site.string("shop")
        return
    (program, name), port = haproxy, reserve_port()
    text = BY_CONNECTION if request.param == "connections" else BY_REQUEST
    text = text.replace("NAME.snakepit", name).replace("/etc/haproxy", str(site.folder))
    text = text.replace(":443", f"127.0.0.1:{port}")
    for number, node in enumerate(site.cluster.endpoints, 1):
        text = text.replace(f"10.0.0.{number}:7001", node)
    (settings := site.folder / "haproxy.cfg").write_text(text)
    string = site.string("shop", [f"127.0.0.1:{port}"])
    if request.param == "requests":
        string = re.sub(r"key=[\w-]+", f"ca={site.folder}/ca.pem", string)
    with subprocess.Popen([program, "-db", "-n", "200", "-f", settings]) as process:
        try:
            wait_until(lambda: listens(port))
            yield string
        finally:
            process.kill()


def listens(port: int) -> bool:
    with contextlib.closing(socket.socket()) as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.parametrize("kind", ["fleet", "serve"])
def test_tools_use_their_sessions(site: Site, string: str, kind: str) -> None:
    if kind == "fleet":
        site.add_fleet()
    for _ in range(2):
        (site.start if kind == "fleet" else site.serve)(site.project(), string)
    site.wait_for_tool("add")
    for node in (1, 2, 3):
        client, session = site.connect("ann", node), site.new_session(node)
        assert [client.call("add", session, amount=2).value for _ in range(3)] == [2, 4, 6]
        assert client.call("write", session, value=node).value == node
        assert list(client.stream("count", session, to=5)) == list(range(5))
        assert (session["total"], session["x"], session["counted"]) == (6, node, 4)


def test_the_tutorial_and_a_schedule(site: Site, string: str, clock: Clock) -> None:
    site.add_fleet('schedules.often={tool = "nightly", cron = "* * * * *"}')
    site.add_fleet(name="tutorial")
    site.start(site.project(), string)
    worker = site.start(site.project(TUTORIAL[0], name="tutorial"), string)
    site.wait_for_tool("checkout")
    session = site.new_session()
    job = session.submit("checkout", amount=40)
    wait_until(lambda: job.status().questions)
    site.connect("staff-eve").job(job.id).answer(job.status().questions[0].id, True)
    assert (job.result(WAIT_S), session["paid"]) == ("shipped", 40)
    assert (worker.log.count("charging 40"), worker.log.count("Please ship")) == (1, 1)
    clock.skip_to_next_minute(site.cluster)
    wait_until(lambda: site.effects(name="nightly"))


async def history(site: Site, session_id: str) -> list[dict[str, Any]]:
    async with snakepit.connect_async(site.string("ann")) as client:
        return await ui_messages(client.session(session_id))


def test_the_agent_template(site: Site, string: str, request: pytest.FixtureRequest) -> None:
    mcp_node.snakepit(
        "init", str(project := site.folder / request.node.name / "support"), "--template", "agent"
    )
    [name] = re.findall('(?m)^name = "(.*)"', (project / "pyproject.toml").read_text())
    site.add_fleet(name=name)
    site.start(project, string)
    site.wait_for_tool("chat")
    session = site.new_session()

    def turn(message: dict[str, object]) -> list[dict[str, object]]:
        body = {"id": "chat", "trigger": "submit-message", "messages": [message]}
        return list(session.submit("chat", request=body).stream())

    chunks = turn({"id": "1", "role": "user", "parts": [{"type": "text", "text": "Please refund A17"}]})
    assert [it["toolName"] for it in chunks if it["type"] == "tool-input-available"] == [
        "find_order",
        "refund",
    ]
    answer = asyncio.run(history(site, session.id))[-1]
    call = answer["parts"][-1]
    call |= {"state": "approval-responded", "approval": call["approval"] | {"approved": True}}
    turn(answer)
    staff = site.connect("staff-eve")
    wait_until(lambda: list(staff.jobs(asking=True)))
    [refund] = staff.jobs(asking=True)
    staff.job(refund.id).answer(refund.questions[0].id, True)
    wait_until(lambda: session["refund-A17"] == "paid, approved by staff-eve")
