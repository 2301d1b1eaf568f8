"""Features that only recent releases of the Agents SDK have, such as skills, plugins and sandboxes."""

import asyncio
import runpy
import sys
from pathlib import Path

import agents
import pytest
from agents.mcp import MCPServerStdio
from agents.sandbox import SandboxAgent, SandboxRunConfig
from agents.sandbox.sandboxes import UnixLocalSandboxClient
from agents.sandbox.snapshot import NoopSnapshotSpec
from agents.skills import ScriptRuntime
from agents.testing import (
    ModelStep,
    ScriptedModel,
    assistant_message,
    function_call,
    scripted_sandbox_session,
)
from openai.types.responses import (
    Response,
    ResponseCompletedEvent,
    ResponseCustomToolCall,
    ResponseIncompleteEvent,
)

from snakepit import RetryLater, errors
from snakepit.integrations import openai_agents
from snakepit.integrations.openai_agents import SnakepitRunner
from tests.frameworks.provider import ANSWER
from tests.frameworks.test_sdk_runner import BUSY, delegating_tool, pay, shop  # noqa: F401

# ruff: noqa: F811

READ = ("read_skill", {"skill_name": "refund"})
SCRIPT = ("run_skill_script", {"skill_name": "refund", "path": "scripts/pay.py", "args": ["ann"]})
all_modes = pytest.mark.parametrize("mode", ["in_workflow", "in_job", "turn"])


@pytest.fixture
def skill(shop, tmp_path):
    """Returns a skill whose script pays its arguments."""
    (tmp_path / "refund/scripts").mkdir(parents=True)
    (tmp_path / "refund/SKILL.md").write_text("---\nname: refund\ndescription: Refunds\n---\nRun the script.")
    (tmp_path / "refund/scripts/pay.py").write_text("pass")

    async def run(_skill, _path, arguments, _check):
        shop.paid += arguments
        return "paid"

    def create(**options):
        runtime = ScriptRuntime(runner=run, runtime_id="test", extensions=[".py"], **options)
        return agents.Skill.from_directory(tmp_path / "refund", allow_scripts=True, script_runtime=runtime)

    return create


def answer(shop, mode, agent):
    async def run():
        return (await SnakepitRunner().run(agent, "Go")).final_output

    return shop.chat(agent)("Go") if mode == "turn" else shop.result(shop.submit(mode, run))


@all_modes
@pytest.mark.parametrize("is_lazy", [False, True])
def test_a_skill_stays_selected_and_its_script_runs_once(shop, skill, mode, is_lazy):
    async def load():
        return skill()

    agent = shop.agent("lead", [READ], [SCRIPT], tools=[], skills=[agents.lazy(load) if is_lazy else skill()])
    shop.provider.fail("lead 1", BUSY)
    shop.provider.fail("lead 2", BUSY)
    assert (answer(shop, mode, agent), shop.paid) == (ANSWER, ["ann"])


@all_modes
def test_a_read_does_not_enable_a_script_of_the_same_response(shop, skill, mode):
    agent = shop.agent("lead", [READ, SCRIPT], tools=[], skills=[skill()])
    assert (answer(shop, mode, agent), shop.paid) == (ANSWER, [])


@pytest.mark.parametrize("mode", ["in_workflow", "supervised"])
def test_an_approved_script_runs(shop, skill, mode):
    agent = shop.agent("lead", [READ], [SCRIPT], tools=[], skills=[skill(needs_approval=True)])

    async def run():
        return (await SnakepitRunner(by="*", timeout_s=600).run(agent, "Go")).final_output

    if mode == "supervised":
        shop.chat(agent)
        job = shop.session.submit(mode)
        shop.client.run_jobs()
    else:
        job = shop.submit(mode, run)
    assert not shop.paid
    job.answer(job.status().questions[0].id, True)
    assert (shop.result(job), shop.paid) == (ANSWER, ["ann"])


@pytest.mark.parametrize("source", ["skill", "plugin", "lazy tool"])
def test_a_sub_agent_with_other_sources_of_tools_blocks_a_workflow(shop, skill, source):
    async def load():
        return shop.pay()

    options = {
        "skill": {"tools": [], "skills": [skill()]},
        "plugin": {"tools": [], "plugins": [agents.Plugin("shop", skills=[skill()])]},
        "lazy tool": {"tools": [agents.lazy(load)]},
    }[source]
    lead = shop.agent("lead", [("delegate", {})], tools=[delegating_tool(shop.agent("helper", **options))])
    with pytest.raises(errors.Refused, match="delegate runs a sub-agent"):
        answer(shop, "in_workflow", lead)
    assert shop.provider.names == ["lead 0"]


@pytest.mark.parametrize("is_also_direct", [False, True])
def test_a_workflow_connects_to_the_server_of_a_plugin(shop, tmp_path, is_also_direct):
    ledger = tmp_path / "ledger"
    environment = {"LEDGER": str(ledger), "FASTMCP_CHECK_FOR_UPDATES": "off"}
    command = {"command": sys.executable, "args": [str(Path(__file__).with_name("mcp_server.py"))]}
    server = MCPServerStdio(command | {"env": environment}, client_session_timeout_seconds=None)
    plugins = [agents.Plugin("bank", servers=[server])]
    agent = shop.agent("lead", pay("ann"), tools=[], plugins=plugins, mcp_servers=[server] * is_also_direct)
    assert answer(shop, "in_workflow", agent) == ANSWER
    # The replay has started no second process.
    assert [line.split()[0] for line in ledger.read_text().splitlines()] == ["pid", "pay"]


def test_a_message_after_a_call_does_not_end_its_turn(shop):
    first = [function_call("pay", {"to": "ann"}, call_id="1"), assistant_message("Paying. ", item_id="a")]
    model = ScriptedModel([first, [assistant_message("Paid.", item_id="b")]])
    chat = shop.chat(agents.Agent("lead", model=model, tools=[shop.pay(needs_approval=True)]))
    [question] = chat("Go")["interrupts"]
    assert (chat(True, interrupt_id=question["id"]), shop.paid) == ("Paying. Paid.", ["ann"])


def test_a_progress_message_does_not_end_its_turn(shop):
    progress = ModelStep([assistant_message("Looking. ", item_id="a")], end_turn=False)
    steps = [progress, ModelStep.raise_error(RetryLater(5)), [assistant_message("Found.", item_id="b")]]
    assert shop.chat(agents.Agent("lead", model=ScriptedModel(steps)))("Go") == "Found."


def test_a_checkpoint_fails_its_turn(shop):
    paused = ModelStep([assistant_message("Looking. ")], checkpoint_reason="reasoning_deadline_exceeded")
    with pytest.raises(errors.ToolError, match="reasoning_deadline_exceeded"):
        shop.chat(agents.Agent("lead", model=ScriptedModel([paused])))("Go")


@pytest.mark.parametrize("mode", ["in_workflow", "in_job"])
@pytest.mark.parametrize("streams", [False, True])
def test_a_run_pauses_at_a_checkpoint_and_resumes_like_a_plain_one(shop, mode, streams):
    def create():
        paused = ModelStep([assistant_message("Looking. ")], checkpoint_reason="reasoning_deadline_exceeded")
        return agents.Agent("lead", model=ScriptedModel([paused, [assistant_message("Found.", item_id="b")]]))

    async def run(runner, agent):
        paused = await runner.run(agent, "Go")
        resumed = await runner.run(agent, paused.to_state())
        return [paused.final_output, paused.checkpoint_reason, resumed.final_output]

    runner, agent = SnakepitRunner(on_text=len if streams else None), create()
    replayed = shop.result(shop.submit(mode, lambda: run(runner, agent)))
    assert replayed == asyncio.run(run(agents.Runner, create()))
    assert replayed == [None, "reasoning_deadline_exceeded", "Found."]


def test_a_run_that_resumes_from_a_checkpoint_never_gets_the_answer_of_another(shop):
    paused = ModelStep([assistant_message("Looking. ")], checkpoint_reason="reasoning_deadline_exceeded")
    answers = [[assistant_message(f"For {name}", item_id="b")] for name in ("ann", "bob")]
    agent = agents.Agent("lead", model=ScriptedModel([paused, paused, *answers]))
    orders = [("ann", "bob"), ("bob", "ann")]

    async def run():
        runner = SnakepitRunner()
        states = {name: (await runner.run(agent, name)).to_state() for name in orders.pop(0)}
        return {name: (await runner.run(agent, state)).final_output for name, state in states.items()}

    with pytest.raises(errors.Refused, match="history"):
        shop.result(shop.submit("in_job", run))


def test_an_incomplete_stream_of_a_custom_model_is_no_answer(shop):
    response = Response.model_construct(id="r", output=[assistant_message("Take two tablets, ")], usage=None)
    event = ResponseIncompleteEvent(type="response.incomplete", response=response, sequence_number=0)
    agent = agents.Agent("lead", model=ScriptedModel([ModelStep.stream([event])]))

    async def run():
        return (await SnakepitRunner(on_text=len).run(agent, "Go")).final_output

    with pytest.raises(errors.ToolError, match="ModelBehaviorError"):
        shop.result(shop.submit("in_job", run))


def test_a_skill_stays_selected_across_handoffs(shop, skill):
    rounds = [READ], [("transfer_to_other", {})], [], [SCRIPT]
    lead = shop.agent("lead", *rounds, tools=[], skills=[skill()])
    lead.handoffs = [shop.agent("other", [], [], [("transfer_to_lead", {})], handoffs=[lead])]
    shop.provider.fail("other 2", BUSY)
    assert (answer(shop, "turn", lead), shop.paid) == (ANSWER, ["ann"])


def test_a_run_leaves_a_lazy_agent_unchanged(shop):
    async def load():
        return shop.pay()

    agent = shop.agent("lead", pay("ann"), tools=[agents.lazy(load)])
    assert (answer(shop, "in_job", agent), shop.paid) == (ANSWER, ["ann"])
    assert agent.clone(name="second").name == "second"


@pytest.mark.parametrize("mode", ["in_workflow", "in_job"])
@pytest.mark.parametrize("place", ["first", "handoff", "sub-agent"])
def test_a_sandbox_agent_blocks_a_recorded_run(shop, mode, place):
    coder = SandboxAgent("coder", model=ScriptedModel([]))
    agent = {
        "first": coder,
        "handoff": shop.agent("other", handoffs=[coder]),
        "sub-agent": shop.agent("lead", [("code", {"input": "Go"})], tools=[coder.as_tool("code", "")]),
    }[place]
    with pytest.raises(errors.Refused, match="SandboxAgent"):
        answer(shop, mode, agent)


def sandbox_agent(shop, name, *rounds, tools, **options):
    return SandboxAgent(name, model=shop.agent(name, *rounds).model, tools=tools, capabilities=[], **options)


def sandbox_chat(shop, agent):
    sandbox = SandboxRunConfig(session=scripted_sandbox_session())
    return shop.chat(agent, run_config=agents.RunConfig(sandbox=sandbox))


def test_a_turn_cannot_ask_for_a_sandbox_agent(shop):
    coder = sandbox_agent(shop, "coder", pay("ann"), tools=[shop.pay(needs_approval=True)])
    with pytest.raises(errors.ToolError, match="approvals of a SandboxAgent"):
        sandbox_chat(shop, coder)("Go")
    assert (shop.provider.names, shop.paid) == (["coder 0"], [])


def test_a_sandbox_agent_blocks_a_turn_as_its_sub_agent(shop):
    coder = sandbox_agent(shop, "coder", pay("ann"), tools=[shop.pay()])
    lead = shop.agent("lead", [("code", {"input": "Go"})], tools=[coder.as_tool("code", "")])
    shop.provider.fail("coder 1", BUSY)
    with pytest.raises(errors.Refused, match="SandboxAgent"):
        sandbox_chat(shop, lead)("Go")
    assert (shop.provider.names, shop.paid) == (["lead 0"], [])


def test_a_turn_continues_the_sub_agent_of_a_sandbox_agent(shop):
    tool = shop.agent("helper", pay("ann")).as_tool("delegate", "")
    coder = sandbox_agent(shop, "coder", [("delegate", {"input": "Pay"})], tools=[tool])
    shop.provider.fail("helper 1", BUSY)
    assert (sandbox_chat(shop, coder)("Go"), shop.paid) == (ANSWER, ["ann"])
    assert shop.provider.requests[-1].results == [ANSWER]


def test_the_skill_of_a_sandbox_agent_stays_selected(shop, skill):
    coder = sandbox_agent(shop, "coder", [READ], [SCRIPT], tools=[], skills=[skill()])
    shop.provider.fail("coder 1", BUSY)
    assert (sandbox_chat(shop, coder)("Go"), shop.paid) == (ANSWER, ["ann"])


def test_a_turn_may_hand_off_to_a_sandbox_agent_that_uses_its_workspace(shop):
    patch = "*** Begin Patch\n*** Add File: note.txt\n+tablets\n*** End Patch"
    write = ResponseCustomToolCall(type="custom_tool_call", name="apply_patch", call_id="1", input=patch)
    read = function_call("exec_command", {"cmd": "cat note.txt"}, call_id="2")
    response = Response.model_construct(id="r", output=[write], usage=None)
    written = ResponseCompletedEvent(type="response.completed", response=response, sequence_number=0)
    model = ScriptedModel([ModelStep.stream([written]), [read], [assistant_message("Done.")]])
    lead = shop.agent("lead", [("transfer_to_coder", {})], handoffs=[SandboxAgent("coder", model=model)])
    sandbox = SandboxRunConfig(client=UnixLocalSandboxClient(), snapshot=NoopSnapshotSpec())
    assert shop.chat(lead, run_config=agents.RunConfig(sandbox=sandbox))("Go") == "Done."
    assert "tablets" in model.calls[-1].input[-1]["output"]


def test_a_missing_private_name_is_found_on_import(monkeypatch):
    monkeypatch.delattr("agents.agent.AgentBase._bind_configuration")
    with pytest.raises(ImportError, match=r"lacks \S*_bind_configuration .* pin openai-agents"):
        runpy.run_path(openai_agents.__file__)
