"""Rollbacks, and what a deployer may do and learns about a release."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.deploy.projects import Deployer, fails, version
from tests.deploy.test_deploy import running
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes


@pytest.fixture
def deployer(tmp_path: Path) -> Deployer:
    return Deployer(tmp_path)


def test_a_rollback_passes_old_jobs_and_spares_other_projects(deployer: Deployer, tmp_path: Path) -> None:
    with running(deployer, 1) as cluster, cluster.connect() as client:
        session, jobs = client.create_session("s"), []
        for number in range(5):
            deployer.deploy(version(f"v{number}"))
            jobs.append(session.submit("plain", name="x", seconds=10 * WAIT_S))
            wait_until(lambda: jobs[-1].status().state == "running")

        manifest = str(version("")["pyproject.toml"])
        for text, cause in [
            (manifest.replace('"app"', '"other"'), "other, the project in this directory, is not deployed"),
            (manifest.replace("adapter", "adaptor"), "name the pool with --pool"),
        ]:
            (tmp_path / "pyproject.toml").write_text(text)
            assert cause in fails(deployer.start("release", "rollback"))
        assert client.call("about").value["version"] == "v4"

        deployer.ask("release", "rollback", "--pool", "app")
        assert client.call("about").value["version"] == "v3"
        assert [job.status().state for job in jobs] == ["running"] * 5
        cluster.kill(1)


def test_a_deployer_sees_causes_but_cannot_manage_users(deployer: Deployer, tmp_path: Path) -> None:
    key = str(tmp_path / "node.key")
    snakepit("cluster", "keygen", key)
    deployer.node_environment["SNAKEPIT_NODE__KEY"] = key
    with running(deployer, 1) as cluster:
        endpoints = ["--endpoints", cluster.endpoints[0]]
        deployer.endpoints = [snakepit("user", "add", "ci", "--role", "deployer", *endpoints).strip()]
        first = deployer.deploy(version("v1"))
        fails(deployer.begin(version("v2", imports="import missing")))
        deployer.deploy(version("v3"))
        assert deployer.ask("release", "rollback")["release"] == first

        [failed] = [release for release, state in deployer.states() if state == "failed"]
        shown = deployer.ask("release", "show", failed)
        assert shown["principal"] == "ci"
        assert "No module named 'missing'" in shown["cause"]
        assert "import missing" in shown["output"]

        for words in (["user", "add", "eve"], ["user", "set", "ci", "--role", "admin"], ["call", "about"]):
            assert "do not allow this request" in fails(deployer.start(*words))
