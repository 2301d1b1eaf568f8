"""A deploy's check replays a real agent, without taking its library's work for an effect."""

from __future__ import annotations

import sysconfig
from pathlib import Path

import pytest

from tests.deploy.open_jobs import effects, project, wait_until_suspended
from tests.deploy.projects import Deployer, succeeds
from tests.deploy.test_deploy import running
from tests.support.real_nodes import needs_nodes

pytest.importorskip("pydantic_ai")
pytestmark = needs_nodes

AGENT = f"""
import sys
sys.path.append({sysconfig.get_path("purelib")!r})
from pydantic_ai import Agent
from snakepit.integrations.pydantic_ai import SnakepitSteps

agent = Agent("test", name="agent", capabilities=[SnakepitSteps()])

@agent.tool_plain
def look_up() -> str:
    effect("look_up")
    return "found"

@workflow
async def kept():
    await agent.run("hello")
    await asyncio.sleep(3600)

@workflow
async def edited():
    await agent.run("bye")
    await asyncio.sleep(3600)
"""


def test_an_agent_is_replayed(tmp_path: Path) -> None:
    deployer = Deployer(tmp_path)
    with running(deployer, 1) as cluster, cluster.connect() as client:
        deployer.deploy(project(AGENT))
        wait_until_suspended([client.submit("kept"), client.submit("edited")])
        result = succeeds(deployer.begin(project(AGENT.replace('await agent.run("bye")', "")), "--force"))
    assert effects(result) == {"edited": ("block", 1)}, result
    assert (tmp_path / "holds/effects").read_text().split() == ["look_up"] * 2
