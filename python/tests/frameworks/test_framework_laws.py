"""The laws of agents, for every framework, with its real clients and a local provider.

A mode is a way to run an agent: as a chat `turn`, in a `workflow`, or in another `job`.
"""

import contextlib
import importlib
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from snakepit import (
    AsyncSession,
    AsyncTransaction,
    RetryLater,
    _running,
    current_job,
    durable,
    errors,
    step,
    testing,
    until_stopped,
    workflow,
)
from tests.frameworks.adapter import DEADLINE_S, Setup
from tests.frameworks.common import text_of
from tests.frameworks.provider import (
    ANSWER,
    INPUT_TOKENS,
    KEY,
    OUTPUT_TOKENS,
    Cut,
    Finish,
    Hang,
    Limit,
    Provider,
    Refuse,
)
from tests.support.waiting import WAIT_S

FOLDER = Path(__file__).parent
FRAMEWORKS = sorted(path.stem.removeprefix("adapter_") for path in FOLDER.glob("adapter_*.py"))
DAY = 86_400
RETRIES = 2
TOO_LARGE = "Request too large for gpt-4o on tokens per min (TPM): Limit 30000, Requested 41000"

every_mode = pytest.mark.parametrize("mode", ["turn", "workflow", "job"])
streamed_modes = pytest.mark.parametrize("mode", ["turn", "workflow"])
recorded_modes = pytest.mark.parametrize("mode", ["workflow", "job"])


def adapter_of(framework):
    return importlib.import_module(f"tests.frameworks.adapter_{framework}").Adapter


def pytest_generate_tests(metafunc):
    """Run each test with every framework, and one that takes `api` with each of that framework's clients."""
    if "api" in metafunc.fixturenames:
        cases = [(name, api) for name in FRAMEWORKS for api in adapter_of(name).apis]
        metafunc.parametrize(("stage", "api"), cases, indirect=["stage"])
    else:
        metafunc.parametrize("stage", FRAMEWORKS, indirect=True)


def pay(*recipients):
    return [("pay", {"to": it}) for it in recipients]


class Stage:
    """One framework's agent in the in-memory client. `paid` is what its tools have done."""

    def __init__(self, kind, provider, stack):
        self.kind, self.provider, self._stack = kind, provider, stack
        self.paid = []

        async def pay(to: str) -> str:
            """Pay somebody."""
            self.paid.append(to)
            return f"paid {to}"

        self.pay = pay

    def build(self, *rounds, api=None, more_tools=(), **options):
        self.provider.scripts["lead"] = rounds
        setup = Setup(api or self.kind.apis[0], self.provider.url, **{"tools": [self.pay]} | options)
        adapter = self.adapter = self.kind(setup)

        @durable(name="turn", serial=True, retries=RETRIES)
        async def turn(
            session: AsyncTransaction, text: Any, interrupt_id: str | None = None
        ) -> AsyncIterator[str]:
            async with contextlib.aclosing(adapter.turn(session, text, interrupt_id)) as tokens:
                async for token in tokens:
                    yield token

        @workflow(name="workflow", retries=RETRIES)
        async def in_workflow(session: AsyncSession, text: str) -> dict:
            return await adapter.run(session, text)

        @durable(name="job", retries=RETRIES)
        async def in_job(session: AsyncSession, text: str) -> dict:
            return await adapter.run(session, text)

        @durable(name="stored")
        async def stored(session: AsyncSession) -> str:
            return str(await adapter.stored(session))

        tools = [turn, in_workflow, in_job, stored, *more_tools, *adapter.tools]
        self.client = self._stack.enter_context(testing.connect(tools))
        self.session = self.client.create_session("chat-1")

    def start(self, mode, text="Go", *, advance_s=0, **arguments):
        job = self.session.submit(mode, text=text, **arguments)
        self.client.run_jobs(advance_s=advance_s)
        return job

    def answer(self, job):
        result = job.result()
        return result["text"] if isinstance(result, dict) else result

    def shown(self, job, mode):
        """What a reader sees."""
        if mode == "turn":
            return "".join(job.stream())
        return "".join(part.get("text", "") for part in self.session.get("chat", []))

    def reasons(self):
        """The reasons of the session's jobs. A workflow may leave its agent to a child."""
        return " ".join(it.reason for it in self.session.jobs())


@pytest.fixture
def stage(request):
    kind = adapter_of(request.param)
    for part, reason in kind.exempt.items():
        if all(word in request.node.name for word in part.split()):
            pytest.skip(f"not for this framework: {reason}")
    with Provider() as provider, contextlib.ExitStack() as stack:
        yield Stage(kind, provider, stack)


# --- 1. A stored answer is replayed only for the request that got it ---


@recorded_modes
@pytest.mark.parametrize("part", ["customer", "history"])
def test_law_1_another_request_blocks_the_job_until_its_part_is_ignored(stage, mode, part):
    code = {part: "ann", "ignore": []}
    is_first = [True]

    async def reply(session):
        return (await stage.adapter.run(session, "Write a reply.", **code))["text"]

    @workflow(name="workflow_that_waits")
    async def in_workflow(session: AsyncSession) -> str:
        text = await reply(session)
        await session.wait_for("go", timeout_s=60, default=None)
        return text

    @durable(name="job_that_waits")
    async def in_job(session: AsyncSession) -> str:
        text = await reply(session)
        if is_first and is_first.pop():
            raise RetryLater(60)
        return text

    stage.build(pay("ann"), "Dear Ann", more_tools=[in_workflow, in_job])
    job = stage.session.submit(f"{mode}_that_waits")
    stage.client.run_jobs()
    code[part] = "bob"
    name = "history" if part == "history" else f"{stage.adapter.deps_name}.customer"
    with pytest.raises(errors.Refused, match=f"blocked.*{name}"):
        stage.client.run_jobs(advance_s=61)
    code["ignore"] = [name]
    assert job.retry().result() == "Dear Ann"
    assert (stage.provider.names, stage.paid) == (["lead 0", "lead 1"], ["ann"])


# --- 2. Only a whole answer is saved as whole ---


@streamed_modes
def test_law_2_a_cut_stream_is_retried_and_each_word_is_shown_once(stage, mode, api):
    stage.build(pay("ann"), api=api)
    stage.provider.fail("lead 1", Cut())
    job = stage.start(mode, advance_s=10)
    assert (stage.answer(job), stage.shown(job, mode)) == (ANSWER, ANSWER)
    assert (stage.provider.names, stage.paid) == (["lead 0", "lead 1", "lead 1"], ["ann"])
    assert "tablets" not in stage.provider.requests[-1].text


@streamed_modes
@pytest.mark.parametrize("is_accepted", [False, True])
def test_law_2_a_provider_without_end_markers_needs_an_option(stage, mode, is_accepted):
    stage.build(api="chat", accepts_cut=is_accepted)
    stage.provider.fail("lead 0", *[Cut(None)] * 99)
    job = stage.start(mode, advance_s=60)
    if is_accepted:
        assert (stage.answer(job), stage.provider.names) == (ANSWER, ["lead 0"])
    else:
        assert stage.adapter.accept_option
        with pytest.raises(errors.ToolError, match=stage.adapter.accept_option):
            job.result()


@every_mode
@pytest.mark.parametrize("accepts_cut", [False, True])
def test_law_2_a_response_that_the_provider_aborts_is_retried(stage, mode, accepts_cut):
    stage.build(api="chat", accepts_cut=accepts_cut)
    stage.provider.fail("lead 0", Finish("error"), Finish("insufficient_system_resource"))
    job = stage.start(mode, advance_s=10)
    assert (stage.answer(job), stage.provider.names) == (ANSWER, ["lead 0"] * 3)
    assert mode == "job" or stage.shown(job, mode) == ANSWER


def test_law_2_an_end_marker_needs_no_delta(stage):
    stage.build(api="chat")
    stage.provider.fail("lead 0", Finish("stop", words=None, delta=None))
    assert (stage.answer(stage.start("turn", advance_s=10)), stage.provider.names) == (ANSWER, ["lead 0"])


@every_mode
def test_law_2_an_answer_at_its_token_limit_ends_as_in_a_plain_call(stage, mode, api):
    stage.build(api=api)
    stage.provider.fail("lead 0", *[Limit()] * 99)
    job = stage.start(mode, advance_s=60)
    if api in stage.adapter.raises_at_limit:
        with pytest.raises(errors.ToolError, match="max_output_tokens"):
            job.result()
    else:
        assert stage.answer(job) == ANSWER
    assert stage.provider.names == ["lead 0"]


@every_mode
def test_law_2_a_limit_that_leaves_no_answer_is_not_retried(stage, mode):
    stage.build(lambda _: [], api="chat")
    stage.provider.fail("lead 0", *[Limit()] * 99)
    status = stage.start(mode, advance_s=60).status()
    assert (status.has_ended, stage.provider.names) == (True, ["lead 0"])
    assert mode == "workflow" or status.attempt == 1


DOCUMENT = text_of(1, 30_000)
START, END = DOCUMENT[:100], DOCUMENT[-100:]
unanswered_parts = pytest.mark.parametrize("part", ["question", "result"])


def leave_unanswered(stage, part, fault, api=None):
    """Run a turn whose request with `DOCUMENT` gets a fault, and end it if it waits."""

    async def read() -> str:
        """Read the document."""
        return DOCUMENT

    stage.build(*[[("read", {})]] * (part == "result"), lambda _: [], tools=[read, stage.pay], api=api)
    stage.provider.refused[END] = fault or Hang(lambda: job.stop())  # noqa: PLW0108
    stage.client.pause_jobs()
    job = stage.session.submit("turn", text=DOCUMENT if part == "question" else "Read it")
    stage.client.resume_jobs()
    stage.client.run_jobs(advance_s=600)
    if not job.status().has_ended:
        job.cancel()
    stage.provider.scripts.clear()
    stage.provider.refused.clear()
    stage.provider.requests.clear()


@unanswered_parts
@pytest.mark.parametrize(
    "fault",
    [None, Refuse(429, {"retry-after": "3600"}), Refuse(503), Refuse(400, message="Bad temperature")],
    ids=["stop", "failure_cancel", "failure_outage", "failure_setting"],
)
def test_law_2_unanswered_input_is_kept_and_sent_whole(stage, part, fault):
    leave_unanswered(stage, part, fault)
    # This turn tries every version of its request in vain.
    stage.provider.refused["lead"] = Refuse(400, message="Bad temperature")
    with pytest.raises(errors.ToolError, match="Bad temperature"):
        stage.start("turn").result()
    stage.provider.refused.clear()
    stage.provider.fail("lead 0", Refuse(503), Cut())
    stage.provider.requests.clear()
    assert stage.answer(stage.start("turn", advance_s=60)) == ANSWER
    assert [DOCUMENT in it.text for it in stage.provider.requests] == [True] * 3
    assert DOCUMENT in stage.session.submit("stored").result()


@unanswered_parts
@pytest.mark.parametrize("refused", [START, END], ids=["content", "size"])
def test_law_2_refused_input_is_kept_but_does_not_fail_later_turns(stage, part, refused, api):
    # After a stop, no error has shown that anything is wrong with the input.
    leave_unanswered(stage, part, None if part == "question" else Refuse(400), api)
    stage.provider.refused[refused] = Refuse(403)
    long_question = text_of(2, 30_000)
    for text in (long_question, "Thanks"):
        job = stage.start("turn", text)
        assert (stage.shown(job, "turn"), job.status().attempt) == (ANSWER, 1)
        sent = stage.provider.requests[-1].text
        assert (START in sent, "omitted" in sent, sent.count(long_question)) == (refused == END, True, 1)
    stored = stage.session.submit("stored").result()
    assert (DOCUMENT in stored, "omitted" in stored) == (True, False)


def test_law_2_a_refused_question_is_never_answered_without_its_text(stage):
    leave_unanswered(stage, "question", None)
    stage.provider.refused[END] = Refuse(400, message="Filtered")
    with pytest.raises(errors.ToolError, match="Filtered"):
        stage.start("turn", DOCUMENT).result()
    assert stage.answer(stage.start("turn")) == ANSWER


def test_law_2_a_turn_sends_refused_input_only_once(stage):
    leave_unanswered(stage, "result", Refuse(400))
    stage.provider.refused[END] = Refuse(400)
    stage.provider.scripts["lead"] = [pay("ann")]
    assert (stage.answer(stage.start("turn")), stage.paid) == (ANSWER, ["ann"])
    assert stage.provider.names == ["lead 0", "lead 0", "lead 1"]


# --- 3. A provider's error gets the right wait ---


@every_mode
def test_law_3_retry_after_is_honoured_without_using_retries(stage, mode, api):
    stage.build(pay("ann"), api=api)
    # LangGraph's nodes sit out shorter pauses; see test_langgraph_laws.py.
    headers = [{"Retry-After": "400"}, {"retry-after-ms": "400000"}] * 3
    statuses = (408, 409, 429, 500, 503, 529)
    stage.provider.fail(
        "lead 1", *(Refuse(*it, f"No room for {KEY}") for it in zip(statuses, headers, strict=True))
    )
    job = stage.start(mode, advance_s=200)
    for count in range(1, len(statuses) + 1):
        assert stage.provider.names == ["lead 0", *["lead 1"] * count]
        assert "No room for" in stage.reasons()
        assert KEY not in stage.reasons()
        stage.client.run_jobs(advance_s=400)
    assert (stage.answer(job), stage.paid) == (ANSWER, ["ann"])
    assert mode == "job" or stage.shown(job, mode) == ANSWER


@every_mode
@pytest.mark.parametrize(
    ("refusal", "requests"),
    [
        (Refuse(400, message="The context is full"), 1),
        (Refuse(429, {"Retry-After": "1"}, TOO_LARGE, "rate_limit_exceeded"), 1),
        (Refuse(429, message="Check your plan", code="insufficient_quota"), 1),
        (Refuse(500, message="Our fault"), 1 + RETRIES),
    ],
    ids=["invalid", "too_large", "quota", "server"],
)
def test_law_3_a_job_fails_at_once_only_if_no_wait_can_help(stage, mode, refusal, requests):
    stage.build(api="chat")
    stage.provider.fail("lead 0", *[refusal] * 99)
    job = stage.start(mode, advance_s=600)
    with pytest.raises(errors.ToolError, match=refusal.message[:15]):
        job.result()
    assert len(stage.provider.requests) == requests


@every_mode
def test_law_3_a_tool_does_not_run_again_while_its_sub_agent_waits(stage, mode):
    stage.build(
        [("delegate", {"input": "Word the receipt"})],
        helper_tools=[],
        before_helper=lambda: stage.paid.append("ann"),
    )
    stage.provider.fail("helper 0", *[Refuse(429, {"Retry-After": "5"})] * 4)
    assert (stage.answer(stage.start(mode, advance_s=60)), stage.paid) == (ANSWER, ["ann"])
    assert stage.provider.names == ["lead 0", *["helper 0"] * 5, "lead 1"]


@every_mode
def test_law_3_a_long_wait_of_a_sub_agent_suspends_the_job(stage, mode):
    stage.build([("delegate", {"input": "Help"})], helper_tools=[], before_helper=lambda: None)
    stage.provider.fail("helper 0", *[Refuse(429, {"Retry-After": "400"}, "No room")] * (RETRIES + 1))
    job = stage.start(mode)
    assert "429: No room" in stage.reasons()
    stage.client.run_jobs(advance_s=1300)
    assert stage.answer(job) == ANSWER


@every_mode
def test_law_3_a_job_is_blocked_after_a_day(stage, mode):
    stage.build(pay("ann"))
    stage.provider.fail("lead 1", *[Refuse(429, {"Retry-After": str(DAY // 4)}, "No room")] * 99)
    job = stage.start(mode, advance_s=DAY - 60)
    with pytest.raises(errors.Refused, match=r"blocked.*No room"):
        stage.client.run_jobs(advance_s=DAY)
    stage.provider.faults.clear()
    [blocked] = [it for it in stage.session.jobs() if it.reason.startswith("blocked")]
    stage.client.job(blocked.id).retry()
    assert (stage.answer(job), stage.paid) == (ANSWER, ["ann"])


# --- 4. A finished tool isn't repeated ---


@every_mode
@pytest.mark.parametrize("refusal", [Refuse(429, {"Retry-After": "400"}), Refuse(500)], ids=["wait", "retry"])
def test_law_4_a_sub_agent_pays_once(stage, mode, refusal):
    stage.provider.scripts["helper"] = [pay("ann", "bob"), "Both are paid."]
    stage.build([("delegate", {"input": "Pay them"})], tools=[], helper_tools=[stage.pay])
    stage.provider.fail("helper 1", refusal)
    job = stage.start(mode, advance_s=410)
    assert (stage.answer(job), sorted(stage.paid)) == (ANSWER, ["ann", "bob"])
    assert stage.provider.names == ["lead 0", "helper 0", "helper 1", "helper 1", "lead 1"]
    assert "Both are paid." in stage.provider.requests[-1].results[0]
    assert mode == "job" or stage.shown(job, mode) == ANSWER


@every_mode
def test_law_4_each_call_has_its_own_idempotency_key(stage, mode):
    keys = []

    async def pay(to: str) -> str:
        """Pay somebody."""
        keys.append(current_job().idempotency_key)
        return f"paid {to}"

    ann, bob = (("pay", {"to": it}) for it in ("ann", "bob"))
    stage.build([ann, ann, bob], [ann], tools=[pay])
    stage.provider.fail("lead 1", Refuse(429, {"Retry-After": "400"}))
    assert stage.answer(stage.start(mode, advance_s=410)) == ANSWER
    assert len(keys) == len(set(keys)) == 4


@every_mode
@pytest.mark.parametrize("second", ["ann", "bob"])
def test_law_4_the_steps_of_two_calls_both_run(stage, mode, second, caplog, monkeypatch):
    monkeypatch.setattr(_running, "_warned", {})

    @step
    async def transfer(to: str) -> None:
        stage.paid.append((to, current_job().idempotency_key))

    async def pay(to: str) -> str:
        """Pay somebody."""
        await transfer(to)
        return f"paid {to}"

    stage.build(*([("pay", {"to": it})] for it in ("ann", second)), tools=[pay])
    stage.provider.fail("lead 1", Refuse(429, {"Retry-After": "400"}))
    assert stage.answer(stage.start(mode, advance_s=410)) == ANSWER
    assert [to for to, _ in stage.paid] == ["ann", second]
    assert len({key for _, key in stage.paid}) == 2
    assert "unused" not in caplog.text


# --- 5. An agent can do in a workflow what it does in a plain call ---


@recorded_modes
def test_law_5_usage_is_counted_once(stage, mode, api):
    stage.build(pay("ann"), api=api)
    stage.provider.fail("lead 1", Refuse(429, {"Retry-After": "5"}))
    assert stage.start(mode, advance_s=10).result()["tokens"] == 2 * (INPUT_TOKENS + OUTPUT_TOKENS)


@recorded_modes
def test_law_5_a_tool_may_return_more_than_one_value_holds(stage, mode):
    document = text_of(1, 4_500_000)

    async def read() -> str:
        """Read the document."""
        stage.paid.append("read")
        return document

    stage.build([("read", {})], tools=[read])
    stage.provider.fail("lead 1", Refuse(429, {"Retry-After": "5"}))
    assert (stage.answer(stage.start(mode, advance_s=10)), stage.paid) == (ANSWER, ["read"])
    assert document in stage.provider.requests[-1].results[0]


@recorded_modes
def test_law_5_an_mcp_server_may_change_its_tools(stage, mode):
    stage.build(
        [("enable", {})], [("refund", {})], tools=[], mcp=[sys.executable, str(FOLDER / "changing_server.py")]
    )
    assert stage.answer(stage.start(mode)) == ANSWER
    first, second, third = stage.provider.requests
    assert (first.tools, sorted(second.tools)) == (["enable"], ["enable", "refund"])
    assert "refunded" in third.results[-1]


@pytest.mark.parametrize("mode", ["turn", "workflow", "stoppable_job"])
def test_law_5_a_stop_ends_the_request(stage, mode, api):
    @durable(name="stoppable_job")
    async def stoppable_job(session: AsyncSession, text: str) -> None:
        await until_stopped(stage.adapter.run(session, text))

    stage.build(pay("ann"), api=api, more_tools=[stoppable_job])
    stage.provider.fail("lead 1", Hang(lambda: job.stop()))  # noqa: PLW0108
    stage.client.pause_jobs()
    job = stage.session.submit(mode, text="Go")
    stage.client.resume_jobs()
    stage.client.run_jobs()
    assert stage.provider.hung_up.wait(WAIT_S)
    assert job.status().has_ended
    assert job.status().state != "failed"
    assert (stage.provider.names, stage.paid) == (["lead 0", "lead 1"], ["ann"])


# --- 6. An approval is a question ---


@pytest.mark.parametrize("answer", [True, False, None], ids=["approved", "rejected", "late"])
def test_law_6_a_workflow_asks_an_approver_until_a_deadline(stage, answer):
    stage.build(pay("ann"), needs_approval=True)
    job = stage.start("workflow", advance_s=DEADLINE_S - 60)
    [question] = job.status().questions
    assert "ann" in str(question.value)
    assert not stage.paid
    with pytest.raises(errors.Denied):
        stage.session.with_options(principal="customer").job(job.name).answer(question.id, True)
    if answer is not None:
        stage.session.with_options(principal="staff-1").job(job.name).answer(question.id, answer)
    stage.client.run_jobs(advance_s=120)
    assert (stage.answer(job), stage.paid) == (ANSWER, ["ann"] if answer else [])
    assert stage.provider.names == ["lead 0", "lead 1"]


@pytest.mark.parametrize("answer", [True, False])
def test_law_6_the_caller_of_a_turn_can_tell_an_interrupt_from_an_answer(stage, answer):
    stage.build(pay("ann"), needs_approval=True)
    [interrupt_id] = stage.adapter.interrupts(stage.start("turn"))
    assert not stage.paid
    stage.provider.fail("lead 1", Refuse(429, {"Retry-After": "5"}))
    job = stage.start("turn", answer, interrupt_id=interrupt_id, advance_s=10)
    assert not stage.adapter.interrupts(job)
    assert (stage.answer(job), stage.paid) == (ANSWER, ["ann"] if answer else [])
    assert stage.provider.names == ["lead 0", "lead 1", "lead 1"]


# --- 7. Deleting a session removes the history that is named after it ---


def test_law_7_a_deleted_chat_does_not_come_back(stage):
    stage.build()
    deleted, other = stage.session, stage.client.create_session("chat-2")
    for stage.session in (deleted, other):
        stage.start("turn", "My password is hunter2").result()
    deleted.delete_session()
    stage.start("turn").result()
    assert "hunter2" in stage.provider.requests[-1].text
    stage.session = stage.client.create_session(deleted.id)
    stage.start("turn").result()
    assert "hunter2" not in stage.provider.requests[-1].text
