"""MCP toolsets connect only inside a workflow's steps, and each attempt releases what it has opened."""

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import sys

import pydantic_ai as ai
import pytest
from fastmcp import FastMCP
from pydantic_ai.capabilities import Hooks
from pydantic_ai.mcp import MCPToolset

from snakepit import durable, until_stopped, workflow
from snakepit._local import _ports
from snakepit.errors import Refused
from tests.frameworks import mcp_server, mcp_tools
from tests.frameworks.agent_stage import World
from tests.frameworks.mcp_tools import HELD, over_stdio, pay
from tests.jobs.nodes import running
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import wait_until
from tests.workflows.test_patterns import Stage


class Ledger:
    def __init__(self, path):
        self.path = path

    def lines(self, kind):
        return [it.split()[1] for it in self.path.read_text().splitlines() if it.startswith(kind)]

    def running_servers(self):
        return [pid for pid in self.lines("pid") if os.path.exists(f"/proc/{pid}")]


@pytest.fixture
def ledger(tmp_path, monkeypatch):
    (tmp_path / "ledger").touch()
    monkeypatch.setenv("LEDGER", str(tmp_path / "ledger"))
    monkeypatch.setenv("FASTMCP_CHECK_FOR_UPDATES", "off")
    return Ledger(tmp_path / "ledger")


def test_a_run_has_one_process_and_a_replay_has_none(ledger):
    world = World()

    @workflow
    async def run() -> str:
        agent = world.agent("banker", pay("ann", "bob"), pay("eve"), toolsets=[over_stdio()])
        async with agent:
            result = await agent.run("Go")
        await asyncio.sleep(60)
        return result.output

    with world.stage(run) as stage:
        job = stage.suspended(stage.submit("run"))
        assert not ledger.running_servers()
        stage.client.run_jobs(advance_s=61)
        assert stage.result(job) == "banker: {'paid': 'eve'}"
        assert world.journal(job) == ["list tools", "model", *["tool pay"] * 2, "model", "tool pay", "model"]
    assert (len(ledger.lines("pid")), sorted(ledger.lines("pay"))) == (1, ["ann", "bob", "eve"])


def test_a_server_that_has_died_is_started_again(ledger):
    world = World()
    world.hooks["banker 0"] = lambda: os.kill(int(ledger.lines("pid")[0]), signal.SIGKILL)

    @workflow(retries=1)
    async def run() -> None:
        await world.agent("banker", pay("ann"), pay("bob"), toolsets=[over_stdio()]).run("Go")

    with world.stage(run) as stage:
        stage.result(stage.submit("run"))
    assert "bob" in ledger.lines("pay")


@pytest.mark.parametrize("source", ["prefixed", "factory", "uncached"])
@pytest.mark.usefixtures("ledger")
def test_the_model_sees_the_same_as_in_another_job(source):
    seen = []

    def look(_ctx, request):
        given = request.model_request_parameters
        results = [getattr(it.content, "data", it.content) for it in request.messages[-1].parts]
        seen.append([given.function_tools, [it.content for it in given.instruction_parts], results])
        return request

    async def use_server() -> None:
        toolset = MCPToolset(mcp_server.server, include_instructions=True, cache_tools=source != "uncached")
        prefixed = toolset.prefixed("bank")
        calls = [("bank_pay", {"to": "nobody"}), ("bank_cheque", {})]
        toolsets = [(lambda _: prefixed) if source == "factory" else prefixed]
        hooks = Hooks(before_model_request=look)
        await World().agent("banker", calls, toolsets=toolsets, capabilities=[hooks]).run("Go")

    async def run() -> None:
        await use_server()

    async def run_as_workflow() -> None:
        await use_server()

    with World().stage(durable(run), workflow(run_as_workflow)) as stage:
        stage.result(stage.submit("run"))
        expected = seen.copy()
        stage.result(stage.submit("run_as_workflow"))
    assert "Pay only once." in expected[0][1]
    assert expected[1][2] == ["no such account", b"\x89PNG\xff"]
    assert seen[2:4] == expected


@pytest.mark.usefixtures("ledger")
def test_the_workflow_itself_cannot_use_the_server():
    @workflow
    async def run() -> None:
        await over_stdio().list_resources()

    with World().stage(run) as stage, pytest.raises(Refused, match=r"(?s)a process.*into a step"):
        stage.submit("run")


def test_until_stopped_ends_a_slow_call():
    server, world = FastMCP("slow"), World()

    @server.tool
    async def hang() -> None:
        await world.stop_and_hang()

    async def until_a_stop(_ctx, call, name, arguments):
        return await until_stopped(call(name, arguments))

    @workflow
    async def run() -> None:
        toolset = MCPToolset(server, process_tool_call=until_a_stop)
        await world.agent("banker", [("hang", {})], toolsets=[toolset]).run("Go")

    with world.stage(run) as stage:
        assert stage.ended(stage.submit("run")) == "cancelled"
    assert world.events == ["banker 0"]


def test_other_toolsets_gain_no_steps():
    world = World()

    @workflow
    async def run() -> None:
        toolsets = [ai.FunctionToolset(), lambda _: ai.FunctionToolset().prefixed("a")]
        await world.agent("plain", toolsets=toolsets).run("Go")

    with world.stage(run) as stage:
        assert world.journal(stage.submit("run")) == ["model"]


@needs_nodes
def test_jobs_share_a_subprocess_until_the_last_one_has_released_it(ledger):
    with running(1, mcp_tools, 1, env={"LEDGER": str(ledger.path)}, slots=8) as nodes:
        stage = Stage(nodes.client)
        holder = stage.submit("hold_the_toolset")
        wait_until(lambda: ledger.lines("pay"))
        jobs = [stage.submit("pay_and_wait", to=f"n{number}") for number in range(4)]
        for job in jobs:
            stage.suspended(job)
        stage.session["release"] = True
        assert "after" in stage.result(holder)
        assert len(ledger.lines("pid")) == 1

        jobs += [stage.submit("pay_and_wait", to=f"n{number}") for number in range(4, 8)]
        stage.session["go"] = True
        assert [stage.result(job) for job in jobs] == [f"banker: {{'paid': 'n{it}'}}" for it in range(8)]
        assert not ledger.running_servers()
    assert len(ledger.lines("pay")) == 10


@pytest.mark.usefixtures("ledger")
def test_runs_have_their_own_sessions():
    toolset, world = MCPToolset(mcp_server.server), World()
    clients, both_running = [], asyncio.Barrier(2)

    async def note_client(_ctx, call, name, arguments):
        await both_running.wait()
        clients.append(call.func.__self__.client.session)
        return await call(name, arguments)

    toolset.process_tool_call = note_client

    @workflow
    async def run() -> None:
        await asyncio.gather(*(world.agent(it, pay(it), toolsets=[toolset]).run("Go") for it in "ab"))

    with world.stage(run) as stage:
        stage.result(stage.submit("run"))
    assert len(set(map(id, clients))) == 2


def accepts(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@needs_nodes
def test_credentials_stay_out_of_the_log(ledger):
    with contextlib.ExitStack() as stack:
        port = _ports.reserve_base(1, stack)
        stage = Stage(stack.enter_context(running(1, mcp_tools, 1)).client)
        url = f"http://127.0.0.1:{port}/mcp"
        assert stage.ended(stage.submit("pay_over_http", url=url)) == "failed"
        server = stack.enter_context(subprocess.Popen([sys.executable, mcp_tools.SERVER, str(port)]))
        stack.callback(server.kill)
        wait_until(lambda: accepts(port))
        assert stage.ended(stage.submit("pay_over_http", url=f"{url}/wrong")) == "failed"
        assert "paid" in stage.result(stage.submit("pay_over_http", url=url))
        logged = repr([(event.fields, event.data) for event in stage.client.log(session=stage.session.id)])
    assert ledger.lines("pay") == ["ann"]
    assert "list tools" in logged
    assert HELD not in logged
