"""Agents with MCP toolsets, in workflows and in other jobs."""

import asyncio
import os
import sys
from pathlib import Path

from fastmcp.client.transports import StdioTransport
from pydantic_ai.mcp import MCPToolset

from snakepit import AsyncSession, durable, workflow
from tests.frameworks.agent_stage import World

SERVER = str(Path(__file__).with_name("mcp_server.py"))
# No redaction would recognise this.
HELD = "marmalade"
DAY = 86400


def over_stdio(**options):
    env = {"LEDGER": os.environ["LEDGER"], "KEY": HELD, "FASTMCP_CHECK_FOR_UPDATES": "off"}
    transport = StdioTransport(sys.executable, [SERVER], env, log_file=Path(os.devnull))
    # On a busy machine, the server takes longer to start than the default allows.
    return MCPToolset(transport, **{"init_timeout": 60} | options)


def pay(*recipients):
    return [("pay", {"to": it}) for it in recipients]


shared = []


def banker(*rounds, **options):
    if not shared:
        shared.append(over_stdio())
    return World().agent("banker", *rounds, toolsets=shared, **options)


@workflow
async def pay_and_wait(session: AsyncSession, to: str) -> str:
    result = await banker(pay(to)).run("Go")
    await session.wait_for("go", by="*", timeout_s=DAY)
    return result.output


@durable
async def hold_the_toolset(session: AsyncSession) -> str:
    """Uses its session before and after workflows have released the toolset."""
    agent = banker(pay("before"), [("linger", {})], pay("after"))

    @agent.tool_plain
    async def linger() -> None:
        while "release" not in await session.names():  # noqa: ASYNC110
            await asyncio.sleep(0.02)

    return (await agent.run("Go")).output


@workflow(retries=1, retry_delay_s=0)
async def pay_over_http(url: str) -> str:
    address = f"{url.replace('//', f'//user:{HELD}-url@')}?key={HELD}-query"
    toolset = MCPToolset(address, headers=lambda _: {"X-Tenant": f"{HELD}-header"}, auth=f"{HELD}-token")
    result = await World().agent("banker", pay("ann"), toolsets=[toolset]).run("Go")
    await asyncio.sleep(0.1)
    return result.output
