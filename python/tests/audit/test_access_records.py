"""Denials and exports appear in the node's log."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from snakepit import connect, errors
from tests.audit import payout_tools
from tests.audit.commands import Cli
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster, metric, needs_nodes
from tests.support.waiting import wait_until

LIMIT = 600


def records(folder: Path, user: str, access: str) -> list[dict[str, Any]]:
    log = folder / "node-1/log"
    lines = [json.loads(line) for line in log.read_bytes().splitlines() if b'"snakepit_access"' in line]
    return [it for it in lines if (it["user"], it["access"]) == (user, access)]


@needs_nodes
def test_each_denial_and_export_is_recorded_once(tmp_path: Path) -> None:
    snakepit("cluster", "keygen", str(tmp_path / "node.key"))
    settings = {"SNAKEPIT_NODE__KEY": str(tmp_path / "node.key"), "SNAKEPIT_LOG__FORMAT": "json"}
    folder = tmp_path / "cluster"
    with local_cluster(adapter=payout_tools, workers=1, dir=folder, environment=settings) as cluster:
        cli = Cli(cluster.endpoints[0])
        ann, loud = (cli.add_user(name, "--sessions", "team/*") for name in ("ann", "loud"))
        with cluster.connect() as owner, connect(ann, principal="x") as client, connect(loud) as flooder:
            shared = owner.create_session("team/1")
            shared["limit"] = 1
            shared.submit("echo", job_name="theirs").result()
            shared.set_access("limit", {"read": {"principals": ["boss"]}, "write": {"principals": ["boss"]}})
            owner.create_session("open")
            for _ in range(LIMIT + 20):
                with pytest.raises(errors.Denied):
                    flooder.session("open").get("x")

            session = client.session("team/1")
            for attempt in (
                lambda: client.session("open").get("x"),
                lambda: list(client.log()),
                lambda: session.get("limit"),
                lambda: session.job("theirs").result(),
                lambda: client.call("overwrite", session),
                lambda: session.submit("overwrite").result(),
            ):
                with pytest.raises(errors.SnakepitError):
                    attempt()
            Cli(ann).run("session", "export", "team/1", code=1)
            shared.submit("echo", job_name="later", delay_s=3600)
            Cli(ann).run("job", "stop", "later@team/1")
            [token] = re.findall(r"sp_ann_[\w-]+", ann)
            for path in ("/v1/events", "/v1/variables?session=open", "/log"):
                url = cluster.mcp_urls[0].removesuffix("/mcp") + path
                request = Request(url, headers={"Authorization": f"Bearer {token}"})
                with pytest.raises(HTTPError, match="403") as caught:
                    build_opener(ProxyHandler({})).open(request)
                caught.value.close()

            auditor = Cli(cli.add_user("eve", "--role", "auditor"))
            auditor.run("session", "export", "open")
            auditor.run("log", "export", "--out", tmp_path / "events")
            counted = metric(cluster, "snakepit_refused_requests_total", "permission_denied")

            # A deleted session's jobs are only for those who may read the log.
            shared.delete_session()
            auditor.run("job", "show", "theirs@team/1")
            Cli(ann).run("job", "show", "theirs@team/1", code=1)

            cli.run("user", "rm", "eve")
            wait_until(lambda: subprocess.run(auditor.words("user", "ls"), check=False).returncode)

    denials = records(folder, "ann", "denial")
    assert [(it["operation"], it["session"]) for it in denials] == [
        ("GetVariable", "open"),
        ("ReadEvents", ""),
        ("GetVariable", "team/1"),
        ("GetJob", "team/1"),
        ("Commit", "team/1"),
        ("Commit", "team/1"),
        ("ExportSession", "team/1"),
        ("ReadEvents", ""),
        ("ListVariables", "open"),
        ("console", ""),
    ]
    assert denials[0]["principal"] == "ann/x"
    assert all(it["peer"].startswith("127.0.0.1:") for it in denials if it["operation"] != "Commit")
    assert sum(it.get("suppressed", 1) for it in records(folder, "loud", "denial")) == LIMIT + 20
    assert counted == LIMIT + 20 + len(denials)
    exports = [(it["operation"], it["session"]) for it in records(folder, "eve", "export")]
    assert exports == [("ExportSession", "open"), ("ReadEvents", "")]
    assert any(
        it.get("detail", "").startswith("claims to be user eve: ") for it in records(folder, "", "rejection")
    )


@needs_nodes
def test_a_diff_crowds_out_no_export(tmp_path: Path) -> None:
    snakepit("cluster", "keygen", str(tmp_path / "node.key"))
    settings = {"SNAKEPIT_NODE__KEY": str(tmp_path / "node.key"), "SNAKEPIT_LOG__FORMAT": "json"}
    folder = tmp_path / "cluster"
    with local_cluster(dir=folder, environment=settings) as cluster, cluster.connect() as client:
        auditor = Cli(Cli(cluster.endpoints[0]).add_user("eve", "--role", "auditor"))
        for number in range(LIMIT + 20):
            client.create_session(f"s{number}")
        *_, last = client.log()
        client.create_session("patient")
        auditor.run("log", "diff", 1, last.position)
        auditor.run("session", "export", "patient")
        auditor.run("log", "export", "-s", "patient", "--out", tmp_path / "receipt")
        auditor.run("log", "export", "-s", "patient")
        auditor.run("log", "export", "-s", "s0", "--from", 2, "--to", last.position)
        auditor.run("log", "export", "--out", tmp_path / "events")

    exports = [it for it in records(folder, "eve", "export") if "suppressed" not in it]
    named = [it["operation"] for it in exports if it["session"] == "patient"]
    assert set(named) == {"ExportSession", "GetCheckpoint", "ReadEvents"}
    assert any(it["session"] == "s0" and it["detail"].startswith("events 2 to") for it in exports)
    assert (exports[-1]["operation"], exports[-1]["session"]) == ("ReadEvents", "")
