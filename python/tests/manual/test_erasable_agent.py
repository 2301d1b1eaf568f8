"""The agent template, changed as its README says under "Make chats erasable"."""

from __future__ import annotations

import contextlib
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx

from snakepit import LocalCluster
from tests.manual.examples import ROOT, Block, examples_of
from tests.manual.test_chat_example import running, shell
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

ADDRESS = "12 Marker Street"
QUESTION = {"id": "q", "role": "user", "parts": [{"type": "text", "text": f"Refund A17 to {ADDRESS}"}]}


def seal(backend: str, lines: str, route: str) -> str:
    for line in lines.splitlines():
        backend, count = re.subn(f"{re.escape(line[:15])}.*", line, backend, count=1)
        assert count == 1, line
    backend = backend.replace('app.mount("/",', f'{route}\napp.mount("/",')
    return backend.replace("not is_local_demo(request)", "False")


@contextlib.contextmanager
def serve(home: Path, examples: list[Block]) -> Iterator[tuple[LocalCluster, str]]:
    lines, route, add_user = (block.text for block in examples)
    project = shutil.copytree(ROOT / "python/examples/agent", home / "support")
    (project / "web.py").write_text(seal((project / "web.py").read_text(), lines, route))
    snakepit("cluster", "keygen", str(home / "node.key"))
    settings = {"SNAKEPIT_NODE__KEY": str(home / "node.key"), "PYTHONPATH": str(project), "MODEL": ""}
    with (
        local_cluster(adapter="support", workers=1, environment=settings) as cluster,
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):
        environment = shell(home, cluster.endpoints)
        subprocess.run(["bash", "-ec", add_user], env=environment, check=True)
        environment["SNAKEPIT_ENDPOINTS"] = str(home / "web.token")
        command = f"'{sys.executable}' -m uvicorn web:app --fd {listener.fileno()}"
        with running(command, project, environment, pass_fds=[listener.fileno()]):
            yield cluster, f"http://127.0.0.1:{listener.getsockname()[1]}/api"


def send(customer: httpx.Client, chat: str, message: dict[str, Any]) -> int:
    return customer.post("chat/", json={"id": chat, "messages": [message]}).status_code


def request_refund(customer: httpx.Client, chat: str) -> None:
    assert send(customer, chat, QUESTION) == 200
    answer = customer.get(f"chat/{chat}").json()[-1]
    answer["parts"][-1]["state"] = "approval-responded"
    answer["parts"][-1]["approval"]["approved"] = True
    assert send(customer, chat, answer) == 200


def statuses(response: httpx.Response) -> list[str]:
    return [refund["status"] for refund in response.raise_for_status().json()]


@examples_of("python/examples/agent/README.md", "Make chats erasable", count=3)
def test_a_customer_is_refunded_and_erased(tmp_path: Path, examples: list[Block]) -> None:
    with serve(tmp_path, examples) as (cluster, address), contextlib.ExitStack() as stack:
        admin = stack.enter_context(cluster.connect())
        ann, anna, eve, star = (
            stack.enter_context(httpx.Client(base_url=address, cookies={"user": user}, timeout=WAIT_S))
            for user in ("ann", "anna", "eve", "*")
        )
        request_refund(ann, "c1")
        request_refund(anna, "c1")
        wait_until(lambda: len(eve.get("inbox").json()) == 2)
        questions = sorted(eve.get("inbox").json(), key=lambda question: question["customer"])
        jobs = {"job": [question["job"] for question in questions]}
        eve.put("inbox", params={"job": questions[0]["job"], "question": questions[0]["id"]}, json=True)
        wait_until(lambda: statuses(ann.get("refunds/c1")) == ["paid, approved by web/staff-eve"])
        stored = b"".join(path.read_bytes() for path in cluster.dir.rglob("*.log"))
        assert b"refund-A17" in stored
        assert ADDRESS.encode() not in stored

        for user in (star, ann, ann):
            user.delete("account").raise_for_status()
        assert [subject.name for subject in admin.subjects() if subject.erased_at] == ["ann"]
        assert ann.get("chat/c1").status_code == 404
        assert statuses(ann.get("refunds/c1")) == []
        assert send(ann, "c2", QUESTION) == 410
        assert statuses(eve.get("inbox/outcomes", params=jobs)) == ["waiting for staff"]
        assert ADDRESS in anna.get("chat/c1").text

        # An administrator's erasure leaves the sessions behind.
        admin.erase_subject("anna")
        assert eve.get("inbox").json() == []
        assert statuses(anna.get("refunds/c1")) == ["erased"]
        assert statuses(eve.get("inbox/outcomes", params=jobs)) == ["erased"]
        assert anna.get("chat/c1").status_code == 410
        assert send(anna, "c1", QUESTION | {"id": "q2"}) == 410
        anna.delete("account").raise_for_status()
        assert list(admin.sessions("sealed:*")) == []
