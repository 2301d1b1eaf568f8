"""What is special about the OpenAI Agents SDK. `test_framework_laws.py` has the laws of all frameworks."""

import asyncio
import contextlib
import json
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import agents
import openai
import pytest
from agents.mcp import MCPServerStdio

from snakepit import (
    AsyncSession,
    AsyncTransaction,
    RetryLater,
    current_job,
    durable,
    errors,
    step,
    testing,
    until_stopped,
    workflow,
)
from snakepit.integrations._job_turn import INTERRUPTED
from snakepit.integrations.openai_agents import SnakepitRunner, SnakepitSession, run_turn, stream_turn
from tests.frameworks import sdk_tools
from tests.frameworks.adapter_sdk import agent_of
from tests.frameworks.provider import ANSWER, KEY, Cut, Hang, Limit, Provider, Refuse
from tests.jobs.nodes import running
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

BUSY = Refuse(429, {"Retry-After": "5"})
recorded_modes = pytest.mark.parametrize("mode", ["in_workflow", "in_job"])


@dataclass
class Receipt:
    to: str


@dataclass
class Cart:
    items: list[str] = field(default_factory=list)


def pay(*recipients):
    return [("pay", {"to": it}) for it in recipients]


class Shop:
    def __init__(self, provider, stack):
        self.provider, self._stack = provider, stack
        self.paid = []

    def pay(self, **options):
        def pay(to: str) -> Receipt:
            self.paid.append(to)
            return Receipt(to)

        return agents.function_tool(pay, **options)

    def agent(self, name, *rounds, tools=None, **options):
        self.provider.scripts[name] = rounds
        return agent_of(self.provider.url, name, [self.pay()] if tools is None else tools, **options)

    def connect(self, *tools):
        self.client = self._stack.enter_context(testing.connect(list(tools)))
        self.session = self.client.create_session("chat")

    def submit(self, mode, run):
        """A job that returns what `run` returns in a replay."""

        @workflow(retries=1)
        async def in_workflow() -> Any:
            result = await run()
            await asyncio.sleep(5)
            return result

        @durable(retries=1)
        async def in_job() -> Any:
            result = await run()
            if not ended:
                ended.append(True)
                raise RetryLater(5)
            return result

        ended = []
        self.connect(in_workflow, in_job)
        job = self.session.submit(mode)
        self.client.run_jobs()
        return job

    def result(self, job):
        self.client.run_jobs(advance_s=60)
        return job.result()

    def chat(self, agent, **options):
        @durable(serial=True, retries=1)
        async def turn(
            session: AsyncTransaction, content: Any, interrupt_id: str | None = None
        ) -> AsyncIterator[Any]:
            async for text in stream_turn(
                agent, SnakepitSession(session.id), content, interrupt_id=interrupt_id, **options
            ):
                yield text

        @workflow
        async def supervised(session: AsyncSession) -> str:
            return await run_turn(session, turn, "Go", by="*", timeout_s=600)

        self.connect(turn, supervised)
        return lambda content, **options: self.result(self.session.submit("turn", content=content, **options))


@pytest.fixture
def shop():
    with Provider() as provider, contextlib.ExitStack() as stack:
        yield Shop(provider, stack)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    # It has no login, which would name a cluster.
    with running(1, sdk_tools, 1, slots=4, env={"HOME": str(tmp_path_factory.mktemp("home"))}) as nodes:
        yield nodes


@recorded_modes
@pytest.mark.parametrize("streams", [False, True])
def test_a_replay_equals_a_plain_run(shop, mode, streams):
    clerk = shop.agent("clerk", "unused", pay("ann", "bob"), output_type=None)
    lead = shop.agent("lead", [("transfer_to_clerk", {})], handoffs=[agents.handoff(clerk)])
    clerk.handoffs = [lead]

    async def summary(runner):
        result = await runner.run(lead, "Go")
        outputs = [repr(it.output) for it in result.new_items if it.type == "tool_call_output_item"]
        usage = agents.usage.serialize_usage(result.context_wrapper.usage)
        return [result.final_output, result.last_agent.name, outputs, usage, result.last_response_id]

    runner = SnakepitRunner(on_text=len if streams else None)
    *replayed, response_id = shop.result(shop.submit(mode, lambda: summary(runner)))
    assert (response_id, sorted(shop.paid)) == ("resp_3", ["ann", "bob"])
    assert replayed == asyncio.run(summary(agents.Runner))[:-1] == asyncio.run(summary(runner))[:-1]


@recorded_modes
def test_a_model_may_be_a_name(shop, mode):
    client = openai.AsyncOpenAI(base_url=f"{shop.provider.url}/v1", api_key=KEY)
    config = agents.RunConfig(model_provider=agents.OpenAIProvider(openai_client=client))

    async def run():
        return (
            await SnakepitRunner().run(agents.Agent("a", model="lead"), "Go", run_config=config)
        ).final_output

    assert (shop.result(shop.submit(mode, run)), shop.provider.names) == (ANSWER, ["lead 0"])


def test_two_agents_with_one_prompt_keep_their_own_answers(shop):
    pending = [shop.agent(name, f"I am {name}") for name in ("ann", "bob")]

    async def run():
        return (await SnakepitRunner().run(pending.pop(0), "Who are you?")).final_output

    assert shop.result(shop.submit("in_job", run)) == "I am bob"


@recorded_modes
def test_a_history_gets_each_item_once(shop, mode):
    agent = shop.agent("lead", pay("ann"))
    shop.provider.fail("lead 1", BUSY)

    @step
    async def count() -> int:
        return len(await SnakepitSession("history").get_items())

    async def run():
        for text in ("First", "Second"):
            await SnakepitRunner().run(agent, text, session=SnakepitSession("history"))
        return await count()

    assert (shop.result(shop.submit(mode, run)), shop.paid) == (8, ["ann", "ann"])
    assert shop.provider.requests[-1].text.count("First") == 1


@recorded_modes
def test_a_tool_that_changes_the_context_blocks_the_job(shop, mode):
    ignore = []

    @agents.function_tool
    async def add(run: agents.RunContextWrapper[Cart]) -> str:
        shop.paid.append("added")
        run.context.items.append("tea")
        return "ok"

    agent = shop.agent("lead", [("add", {})], tools=[add])

    async def run():
        return (await SnakepitRunner(ignore=ignore).run(agent, "Go", context=Cart())).final_output

    with pytest.raises(errors.Refused, match=r"add has changed context\.items"):
        shop.submit(mode, run)
    ignore.append("context.items")
    [status] = shop.session.jobs()
    assert (shop.result(shop.client.job(status.id).retry()), shop.paid) == (ANSWER, ["added"])


def delegating_tool(helper):
    @agents.function_tool
    async def delegate() -> str:
        return (await agents.Runner.run(helper, "Pay")).final_output

    return delegate


@pytest.mark.parametrize("mode", ["in_workflow", "in_job", "turn"])
def test_a_sub_agent_in_a_handwritten_tool_pays_once(shop, mode):
    lead = shop.agent("lead", [("delegate", {})], tools=[delegating_tool(shop.agent("helper", pay("ann")))])
    shop.provider.fail("helper 1", Refuse(500))
    inline = []

    async def run():
        return (await SnakepitRunner(inline=inline).run(lead, "Go")).final_output

    if mode == "in_workflow":
        with pytest.raises(errors.Refused, match=r"(?s)delegate runs a sub-agent.*inline="):
            shop.submit(mode, run)
        assert shop.provider.names == ["lead 0"]
        inline.append("delegate")
        answer = shop.result(shop.client.job(next(iter(shop.session.jobs())).id).retry())
    else:
        answer = shop.chat(lead)("Go") if mode == "turn" else shop.result(shop.submit(mode, run))
    assert (answer, shop.paid) == (ANSWER, ["ann"])
    assert shop.provider.names == ["lead 0", "helper 0", "helper 1", "helper 1", "lead 1"]


@pytest.mark.parametrize("mode", ["in_workflow", "in_job", "turn"])
def test_a_busy_sub_agent_does_not_interrupt_another_tool(shop, mode):
    @agents.function_tool
    async def slow() -> str:
        shop.paid.append("began")
        while "helper 0" not in shop.provider.names:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await asyncio.sleep(0.3)
        return "finished"

    tools = [slow, shop.agent("helper").as_tool("delegate", "", on_stream=lambda _: None)]
    lead = shop.agent("lead", [("slow", {}), ("delegate", {"input": "Go"})], tools=tools)
    shop.provider.fail("helper 0", BUSY)

    async def run():
        return (await SnakepitRunner().run(lead, "Go")).final_output

    assert (shop.chat(lead)("Go") if mode == "turn" else shop.result(shop.submit(mode, run))) == ANSWER
    assert (sorted(shop.provider.requests[-1].results), shop.paid) == ([ANSWER, "finished"], ["began"])


def test_a_workflow_asks_about_all_calls_of_a_sub_agent_after_a_handoff(shop):
    helper = shop.agent("helper", pay("ann", "bob"), tools=[shop.pay(needs_approval=True)])
    clerk = shop.agent(
        "clerk", "unused", [("delegate", {"input": "Pay"})], tools=[helper.as_tool("delegate", "")]
    )
    lead = shop.agent("lead", [("transfer_to_clerk", {})], handoffs=[agents.handoff(clerk)])

    async def run():
        result = await SnakepitRunner(by="*", timeout_s=600).run(lead, "Go", context=Cart())
        return result.context_wrapper.usage.requests

    job = shop.submit("in_workflow", run)
    for question in job.status().questions:
        job.answer(question.id, question.value == {"tool": "pay", "arguments": {"to": "bob"}} or "yes")
    assert (shop.result(job), shop.paid, len(shop.provider.requests)) == (5, ["bob"], 5)


def test_a_policy_never_sees_other_arguments_than_its_tool(shop):
    async def is_large(_context, arguments, _call_id):
        return arguments["amount"] == 1000

    @agents.function_tool(needs_approval=is_large)
    def refund(amount: int) -> None:
        shop.paid.append(amount)

    result = shop.chat(
        shop.agent("lead", [("refund", {"amount": it}) for it in (1, "1000")], tools=[refund])
    )("Go")
    assert ([it["value"]["arguments"] for it in result["interrupts"]], shop.paid) == (
        [{"amount": "1000"}],
        [1],
    )


def test_a_turn_takes_one_answer_for_each_call(shop):
    chat = shop.chat(shop.agent("lead", pay("ann", "bob"), pay("eve"), tools=[shop.pay(needs_approval=True)]))
    ann, bob = chat("Go")["interrupts"]
    assert chat(True, interrupt_id=bob["id"])["interrupts"] == [ann]
    with pytest.raises(errors.ToolError, match="no longer pending"):
        chat(True, interrupt_id=bob["id"])
    [eve] = chat("yes", interrupt_id=ann["id"])["interrupts"]
    assert (chat(True, interrupt_id=eve["id"]), shop.paid) == (ANSWER, ["bob", "eve"])
    assert shop.provider.names == ["lead 0", "lead 1", "lead 2"]
    last = shop.provider.requests[-1]
    kinds = [it.get("type", "").removeprefix("function_") for it in json.loads(last.text)["input"][1:]]
    assert kinds == ["call", "call", "call_output", "call_output", "call", "call_output"]
    assert INTERRUPTED not in last.text


def test_an_approval_does_not_repeat_a_call_whose_tool_has_an_output_schema(shop):
    def look() -> Receipt:
        shop.paid.append("look")
        return Receipt("ann")

    tools = [agents.function_tool(look, output_type=Receipt), shop.pay(needs_approval=True)]
    assert tools[0].output_json_schema
    chat = shop.chat(shop.agent("lead", [("look", {}), *pay("ann")], tools=tools))
    [pending] = chat("Go")["interrupts"]
    assert (chat(True, interrupt_id=pending["id"]), shop.paid) == (ANSWER, ["look", "ann"])


def test_max_turns_counts_the_rounds_of_all_attempts(shop):
    chat = shop.chat(shop.agent("lead", *[pay("ann", "bob")] * 9), max_turns=3)
    shop.provider.fail("lead 2", BUSY)
    with pytest.raises(errors.ToolError, match="Max turns"):
        chat("Go")
    assert shop.provider.names == ["lead 0", "lead 1", "lead 2", "lead 2"]


@pytest.mark.parametrize("mode", ["turn", "in_job"])
@pytest.mark.parametrize("side", ["input", "output"])
def test_a_guardrail_that_trips_gets_no_second_try(shop, side, mode):
    verdicts = [False, True]
    guardrail = getattr(agents, f"{side}_guardrail")(
        lambda *_: agents.GuardrailFunctionOutput(None, verdicts.pop())
    )
    agent = shop.agent("lead", **{f"{side}_guardrails": [guardrail]})

    def run():
        if mode == "turn":
            return shop.chat(agent)("Go")
        return shop.result(shop.submit(mode, lambda: SnakepitRunner().run(agent, "Go")))

    with pytest.raises(errors.ToolError, match="tripwire"):
        run()
    assert verdicts == [False]


def test_a_turn_keeps_no_answer_that_its_guardrail_has_not_checked(shop):
    failures = [RetryLater(5)]

    @agents.output_guardrail
    def check(*_):
        if failures:
            raise failures.pop()
        return agents.GuardrailFunctionOutput(None, True)

    with pytest.raises(errors.ToolError, match="tripwire"):
        shop.chat(shop.agent("lead", pay("ann"), output_guardrails=[check]))("Go")
    assert shop.paid == ["ann"]


def test_a_question_that_trips_a_guardrail_is_hidden_from_later_turns(shop):
    @agents.input_guardrail(run_in_parallel=False)
    def check(_context, _agent, items):
        return agents.GuardrailFunctionOutput(None, tripwire_triggered="forbidden" in str(items))

    ask = shop.chat(shop.agent("lead", input_guardrails=[check]))
    with pytest.raises(errors.ToolError, match="tripwire"):
        ask("Something forbidden")
    assert ask("Go") == ANSWER
    assert "forbidden" not in shop.provider.requests[-1].text


def test_a_handoff_to_another_model_gets_the_input_that_the_first_has_refused(shop):
    ask = shop.chat(shop.agent("lead", [("transfer_to_expert", {})], handoffs=[shop.agent("expert")]))
    shop.provider.fail("lead 0", Refuse(400), Refuse(400))
    with pytest.raises(errors.ToolError):
        ask("My contract")
    assert ask("Check it") == ANSWER
    assert ["My contract" in it.text for it in shop.provider.requests] == [True, True, False, True]


def test_a_call_that_the_model_repeats_after_its_failure_keeps_its_idempotency_key(shop):
    keys = []

    @agents.function_tool(name_override="pay")
    def flaky(to: str) -> str:
        keys.append(current_job().idempotency_key)
        if len(keys) == 1:
            raise ConnectionError
        return f"paid {to}"

    assert shop.chat(shop.agent("lead", *[pay("ann")] * 3, tools=[flaky]))("Go") == ANSWER
    assert keys[0] == keys[1] != keys[2]


def test_a_turn_does_not_send_reasoning_that_no_output_follows(shop):
    @durable(serial=True)
    async def turn(session: AsyncTransaction) -> AsyncIterator[str]:
        history = SnakepitSession(session.id)
        lone, followed = ({"type": "reasoning", "id": it, "summary": []} for it in ("rs_lone", "rs_followed"))
        question, answer = ({"role": it, "content": "Hello"} for it in ("user", "assistant"))
        await history.add_items([question, lone, question, followed, answer, question, lone])
        async for text in stream_turn(shop.agent("lead"), history, "Go"):
            yield text

    shop.connect(turn)
    shop.session.submit("turn").result()
    sent = shop.provider.requests[-1].text
    assert ("rs_lone" in sent, "rs_followed" in sent) == (False, True)


def test_the_guardrails_of_a_continued_turn_see_its_question(shop):
    seen = []

    @agents.input_guardrail(run_in_parallel=False)
    def check(_context, _agent, items):
        seen.append(items[-1]["content"])
        return agents.GuardrailFunctionOutput(None, tripwire_triggered=False)

    clerk = shop.agent("clerk")
    lead = shop.agent("lead", [("transfer_to_clerk", {})], handoffs=[clerk], input_guardrails=[check])
    shop.provider.fail("clerk 1", BUSY)
    assert shop.chat(lead, run_config=agents.RunConfig(input_guardrails=[check]))("Go") == ANSWER
    assert seen == ["Go"] * 4


def test_a_new_message_drops_a_pending_approval(shop):
    chat = shop.chat(shop.agent("lead", pay("ann"), tools=[shop.pay(needs_approval=True)]))
    [pending] = chat("Go")["interrupts"]
    shop.provider.scripts.clear()
    assert chat("Never mind") == ANSWER
    text = shop.provider.requests[-1].text
    assert text.count('"function_call"') == text.count('"function_call_output"')
    with pytest.raises(errors.ToolError, match="no longer pending"):
        chat(True, interrupt_id=pending["id"])
    assert not shop.paid


def test_a_workflow_may_run_a_turn_as_its_child(shop):
    shop.chat(shop.agent("lead", pay("ann"), tools=[shop.pay(needs_approval=True)]))
    job = shop.session.submit("supervised")
    shop.client.run_jobs()
    job.answer(job.status().questions[0].id, True)
    assert (shop.result(job), shop.paid) == (ANSWER, ["ann"])


def test_a_turn_cannot_ask_for_a_sub_agent(shop):
    helper = shop.agent("helper", pay("ann"), tools=[shop.pay(needs_approval=True)])
    chat = shop.chat(
        shop.agent("lead", [("delegate", {"input": "Pay"})], tools=[helper.as_tool("delegate", "")])
    )
    with pytest.raises(errors.ToolError, match="SnakepitRunner"):
        chat("Go")
    assert not shop.paid


def test_a_retried_tool_keeps_its_idempotency_key(shop):
    keys = []

    @agents.function_tool(failure_error_function=None)
    def charge() -> None:
        keys.append(current_job().idempotency_key)
        if len(keys) == 1:
            raise ConnectionError

    async def run():
        await SnakepitRunner().run(
            shop.agent("lead", [("charge", {})], [("charge", {})], tools=[charge]), "Go"
        )

    shop.result(shop.submit("in_workflow", run))
    assert keys[0] == keys[1] != keys[2]


def test_a_local_tool_without_steps_blocks_the_job(shop):
    async def run():
        await SnakepitRunner().run(shop.agent("lead", tools=[agents.ShellTool(executor=str)]), "Go")

    with pytest.raises(errors.Refused, match="ShellTool"):
        shop.submit("in_job", run)


def test_a_local_tool_of_a_sub_agent_blocks_a_turn(shop):
    helper = shop.agent("helper", tools=[agents.ShellTool(executor=str)])
    lead = shop.agent("lead", [("delegate", {"input": "Go"})], tools=[helper.as_tool("delegate", "")])
    with pytest.raises(errors.Refused, match="ShellTool"):
        shop.chat(lead)("Go")
    assert shop.provider.names == ["lead 0"]


def test_a_local_tool_may_run_outside_a_job(shop):
    agent = shop.agent("lead", tools=[agents.ShellTool(executor=str)])
    assert asyncio.run(SnakepitRunner().run(agent, "Go")).final_output == ANSWER


def test_a_failed_write_leaves_no_gap_in_the_history(shop, monkeypatch):
    add_items, failures = SnakepitSession.add_items, [ConnectionError()]

    async def fail_once(session, items):
        if failures and any(it.get("type") == "function_call" for it in items):
            raise failures.pop()
        await add_items(session, items)

    monkeypatch.setattr(SnakepitSession, "add_items", fail_once)
    tool = shop.agent("helper", pay("ann")).as_tool("delegate", "")
    chat = shop.chat(shop.agent("lead", [("delegate", {"input": "Pay"})], tools=[tool]))
    assert (chat("Go"), shop.paid) == (ANSWER, ["ann"])
    shop.provider.scripts.clear()
    chat("Thanks")
    text = shop.provider.requests[-1].text
    assert text.count('"function_call"') == text.count('"function_call_output"') == 1


def test_a_workflow_connects_to_an_mcp_server_only_while_it_needs_to(shop, tmp_path):
    ledger = tmp_path / "ledger"
    environment = {"LEDGER": str(ledger), "FASTMCP_CHECK_FOR_UPDATES": "off"}
    command = {"command": sys.executable, "args": [str(Path(__file__).with_name("mcp_server.py"))]}
    server = MCPServerStdio(command | {"env": environment}, client_session_timeout_seconds=None)
    agent = shop.agent("lead", pay("ann"), pay("bob"), tools=[], mcp_servers=[server])
    shop.provider.fail("lead 1", BUSY)

    async def run():
        return (await SnakepitRunner().run(agent, "Go")).final_output

    job = shop.submit("in_workflow", run)
    assert server.session is None
    assert (shop.result(job), server.session) == (ANSWER, None)
    assert [line.split()[0] for line in ledger.read_text().splitlines()] == ["pid", "pay", "pid", "pay"]


def test_a_program_may_answer_interruptions_itself(shop):
    agent = shop.agent("lead", pay("ann"), tools=[shop.pay(needs_approval=True)])

    async def run():
        state = (await SnakepitRunner().run(agent, "Go")).to_state()
        state.approve(state.get_interruptions()[0])
        with pytest.raises(errors.Refused, match="saved RunState"):
            await SnakepitRunner().run(agent, await agents.RunState.from_json(agent, state.to_json()))
        return (await SnakepitRunner().run(agent, state)).final_output

    assert (shop.result(shop.submit("in_job", run)), shop.paid) == (ANSWER, ["ann"])


def test_until_stopped_ends_a_request_in_another_job(shop):
    @durable
    async def ask() -> None:
        await until_stopped(SnakepitRunner().run(shop.agent("lead"), "Go"))

    shop.connect(ask)
    job = shop.session.submit("ask")
    shop.provider.fail("lead 0", Hang(job.stop))
    job.result()
    assert shop.provider.hung_up.wait(WAIT_S)


@needs_nodes
@pytest.mark.parametrize("tool", ["turn", "flow"])
def test_a_real_chat_keeps_its_order_while_it_waits(shop, nodes, tool):
    shop.provider.scripts["lead"] = [pay("ann")]
    shop.provider.fail(
        "lead 1", Cut(), Refuse(529, {"Retry-After": "2"}, "No room"), Refuse(429, {"Retry-After": "0"})
    )
    session = nodes.client.create_session(tool)
    first, second = (session.submit(tool, url=shop.provider.url, text=it) for it in ("First", "Second"))
    wait_until(lambda: first.status().reason.endswith("which answered 529: No room"))
    assert (first.result(WAIT_S), second.result(WAIT_S)) == (ANSWER, ANSWER)
    assert shop.provider.names == ["lead 0", *["lead 1"] * 4, "lead 0", "lead 1"]

    sealed = nodes.client.create_session(f"sealed:{tool}", subject="ann")
    shop.provider.fail("lead 0", Refuse(429, {"Retry-After": "3600"}, "You asked about tablets"))
    job = sealed.submit(tool, url=shop.provider.url, text="Tablets?")
    wait_until(lambda: job.status().reason.endswith("which answered 429"))
    job.stop()
    wait_until(lambda: job.status().has_ended)
    assert not any(b"You asked" in event.data for event in nodes.client.log())


def test_structured_output_at_its_token_limit_is_not_retried(shop):
    shop.provider.fail("lead 0", Limit(), Limit())
    ask = shop.chat(shop.agent("lead", '{"to": "a', api="chat", output_type=Receipt))
    with pytest.raises(errors.ToolError, match="ModelBehaviorError"):
        ask("Go")
    assert shop.provider.names == ["lead 0"]
