"""The questions of the auditing guide on a deployed project, and its recipe for shipping with rsyslog."""

from __future__ import annotations

import configparser
import contextlib
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from snakepit import LocalCluster, connect, errors
from tests.api.client import Api
from tests.audit import payout_workflow
from tests.audit.commands import Cli, put_all
from tests.deploy.projects import Deployer, version
from tests.deploy.test_deploy import running
from tests.manual.examples import Block, examples_of
from tests.manual.manual import commands
from tests.support.debian import program
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

PAGE = "docs/operations/evidence.md"


def environment(endpoints: str) -> dict[str, str]:
    folders = (Path(os.environ["SNAKEPIT_BIN"]).parent, Path(sys.executable).parent, os.environ["PATH"])
    return os.environ | {"SNAKEPIT_ENDPOINTS": endpoints, "PATH": os.pathsep.join(map(str, folders))}


@examples_of(PAGE, "Common questions")
def test_questions(tmp_path: Path, examples: list[Block]) -> None:
    deployer = Deployer(tmp_path)
    deployer.node_environment["SNAKEPIT_NODE__KEY"] = str(tmp_path / "node.key")
    snakepit("cluster", "keygen", str(tmp_path / "node.key"))
    manifest = str(version("")["pyproject.toml"])
    source = Path(payout_workflow.__file__).read_text()
    project: dict[str, str | bytes] = {
        "pyproject.toml": manifest.replace("app.Tools", "app"),
        "app.py": source,
    }
    with running(deployer, 1) as cluster:
        cli, release = Cli(cluster.endpoints[0]), deployer.deploy(project)
        service = cli.add_user("web")
        with connect(service, principal="ann") as web:
            web.create_session("case-2").submit("payout", account="DE1", amount=50).result()
            session = web.create_session("case-1")
            job = session.submit("payout", job_name="pay", account="DE2", amount=200)
            wait_until(lambda: bool(job.status().questions))
            [question] = job.status().questions
            session.with_options(principal="staff-eve").job("pay").answer(question.id, True)
            job.result()
        with (
            connect(cli.add_user("intern", "--sessions", "drafts/*")) as intern,
            pytest.raises(errors.Denied),
        ):
            intern.session("case-1").get("approved")
        key = cli.json("log", "checkpoint", "--out", tmp_path / "saved.checkpoint")["key"]
        (tmp_path / "cluster.pub").write_text(key)
        (tmp_path / "node.log").symlink_to(cluster.dir / "node-1/log")
        # After two more deploys, only the log knows the first release.
        for number in range(2):
            deployer.deploy(project | {"app.py": f"{source}# {number}\n"})
        with connect(service, principal="acme") as acme:
            order = acme.create_session("case-3").submit(
                "payout", job_name="order-7", account="DE3", amount=300
            )
            wait_until(lambda: order.status().state == "waiting")
        api = Api.of(cluster).having(authorization=f"Bearer {urlsplit(service).username}")
        api = api.having(x_snakepit_principal="acme", idempotency_key="pay-1001")
        api("PUT variable", {"value": 40}, session="case-3", name="paid")
        with connect(cli.add_user("ann"), principal="support") as ann:
            ann.session("case-3")["credit"] = 9000
        # The guide's Tuesday is today.
        first, last = (f"{datetime.now(UTC) + timedelta(days):%Y-%m-%d}" for days in (-1, 2))

        variables = environment(cli.add_user("audit", "--role", "auditor"))
        for command in (command for block in examples for command in commands(block.text)):
            text = command.text.replace("2026-11-24", first).replace("2026-11-25", last)
            shell = ["bash", "-o", "pipefail", "-c", text]
            output = subprocess.check_output(shell, cwd=tmp_path, env=variables, text=True)
            print(output)
            command.check(output)
            assert "DE1" not in output
        [digest] = cli.json("log", "verify", tmp_path / "receipt.jsonl", "--key", key)["releases"]
    assert (len(digest), digest[:12]) == (64, release)
    assert (tmp_path / "source/app.py").read_text() == source
    assert b"definition" not in (tmp_path / "receipt.jsonl").read_bytes()


@contextlib.contextmanager
def until_killed(command: list[str], **options: Any) -> Iterator[None]:
    with subprocess.Popen(command, **options) as process:
        try:
            yield
        finally:
            process.kill()


@examples_of(PAGE, "Ship the log")
def test_rsyslog_gets_every_event(cluster: LocalCluster, tmp_path: Path, examples: list[Block]) -> None:
    unit_text, rules = (it.text.replace("/var/log", str(tmp_path)) for it in examples)
    unit = configparser.ConfigParser()
    unit.read_string(unit_text.replace("/var/lib/snakepit-audit", str(tmp_path)))
    tail = unit["Service"]["ExecStart"].split()
    output = Path(unit["Service"]["StandardOutput"].removeprefix("append:"))
    rsyslogd = [program("rsyslog", "usr/sbin/rsyslogd", tmp_path), "-n", "-iNONE", f"-f{tmp_path}/rules"]
    rsyslogd += [f"-M{modules}" for modules in tmp_path.glob("usr/lib/*/rsyslog")]
    with contextlib.ExitStack() as stack:
        siem = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        siem.settimeout(WAIT_S)
        target = 'target="siem.example.com" port="514"'
        assert target in rules
        rules = rules.replace(target, f'target="127.0.0.1" port="{siem.getsockname()[1]}"')
        (tmp_path / "rules").write_text(f'global(workDirectory="{tmp_path}")\n{rules}')
        options = {"stdout": stack.enter_context(output.open("ab")), "env": environment(cluster.endpoints[0])}
        stack.enter_context(until_killed(rsyslogd))
        client = stack.enter_context(cluster.connect())
        session = client.create_session("s")
        for number in range(3):
            put_all(session, {f"while stopped {it}": number for it in range(50)})
            with until_killed(tail, **options):
                session["text"] = f"run {number}"
                wait_until(lambda: session["text"].encode() in output.read_bytes())
        session["long"] = "é\n" * 300_000
        stack.enter_context(until_killed(tail, **options))

        missing = {event.hash.hex() for event in client.log()}
        connection = stack.enter_context(siem.accept()[0])
        connection.settimeout(WAIT_S)
        lines = stack.enter_context(connection.makefile("rb"))
        while missing:
            event = json.loads(lines.readline())
            missing.discard(event["hash"])
        assert event["change"]["value"] == session["long"]
