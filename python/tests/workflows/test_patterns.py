"""Each scenario runs on a real node, and in memory with a crash before and after each commit of a journal."""

import contextlib
import itertools
import uuid

import pytest

from snakepit import testing
from snakepit._testing._jobs import Jobs
from snakepit.errors import Denied, Refused, Unknown
from tests.jobs.nodes import running
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import wait_until
from tests.workflows import pattern_tools
from tests.workflows.pattern_tools import DAY, effects

SCENARIOS = []


def scenario(function):
    SCENARIOS.append(function)
    return function


class Stage:
    def __init__(self, client, *, is_sealed=False):
        self.client = client
        name = uuid.uuid4().hex
        self.session = client.create_session(
            f"sealed:{name}" if is_sealed else name, subject="someone" if is_sealed else ""
        )
        self.submit = self.session.submit

    def until(self, condition):
        if not hasattr(self.client, "run_jobs"):
            wait_until(condition)
            return
        for advance_s in (0, 2, 2, 10):
            self.client.run_jobs(advance_s=advance_s)
            if condition():
                return
        pytest.fail("the condition doesn't hold")

    def suspended(self, job):
        self.until(lambda: job.status().reason.startswith("waits for"))
        return job

    def ended(self, job):
        self.until(lambda: job.status().has_ended or "blocked" in job.status().reason)
        return job.status().state

    def result(self, job):
        self.ended(job)
        return job.result()

    def question(self, job):
        self.until(lambda: job.status().questions)
        return job.status().questions[0]

    def acting_as(self, principal):
        return self.session.with_options(principal=principal)

    @contextlib.contextmanager
    def paused(self):
        self.client.pause_jobs()
        yield
        self.client.resume_jobs()


@scenario
def reminders(stage):
    job = stage.submit("remind", pauses=[0.1, 0.2, 30 * DAY])
    stage.until(lambda: effects() == ["mail"] * 2)
    stage.suspended(job).cancel()


@scenario
def debounce(stage):
    job = stage.suspended(stage.submit("debounce", text="", quiet_s=0.1))
    with stage.paused():
        for text in ("a", None, "ab", "abc"):
            stage.session["text"] = text
        del stage.session["text"]
    stage.result(job)
    assert effects() == ["abc"]


@scenario
def progress(stage):
    stage.result(stage.submit("load"))
    assert [version.value for version in stage.session.history("progress")] == [3, 2, 1]


@scenario
def fan_out(stage):
    assert stage.result(stage.submit("fan_out", count=3)) == 5
    assert len(list(stage.session.jobs())) == 4


@scenario
def result_of_a_child(stage):
    assert stage.result(stage.submit("parent")) == 50


@scenario
def polling(stage):
    job = stage.suspended(stage.submit("poll", pause_s=2))
    stage.session["ready"] = True
    stage.result(job)
    assert effects() == ["ready"]


@scenario
def stop_while_polling(stage):
    job = stage.suspended(stage.submit("poll", pause_s=DAY))
    job.stop()
    assert stage.ended(job) == "cancelled"


@scenario
def retries_per_step(stage):
    stage.result(stage.submit("retry_each"))
    assert effects() == list("0123")


@scenario
def queue_per_tenant(stage):
    for n in (2, 2, 3, 0):
        stage.session["a"] = n
    stage.result(stage.submit("consume", tenant="a"))
    assert effects() == ["4", "4", "9"]


@scenario
def checkout(stage):
    stage.session["stock"] = 1
    first = stage.suspended(stage.submit("checkout", order="A"))
    assert stage.result(stage.submit("checkout", order="B")) == "sold out"
    stage.session["paid-A"] = True
    assert stage.result(first) == "ship A"
    assert (stage.session["stock"], effects()) == (0, ["link A", "ship A"])


@scenario
def race(stage):
    job = stage.suspended(stage.submit("race"))
    with stage.paused():
        stage.session["withdrawn"] = "close"
        stage.session["paid"] = "ship"
    stage.result(job)
    assert effects() == ["close"]


@scenario
def transfer(stage):
    other = stage.client.create_session(uuid.uuid4().hex)
    stage.result(stage.submit("transfer", to=other.id, amount=10))
    other["closed"] = True
    assert stage.ended(stage.submit("transfer", to=other.id, amount=5)) == "failed"
    assert (stage.session["balance"], other["balance"]) == (-10, 10)


@scenario
def compensation_on_stop(stage):
    job = stage.suspended(stage.submit("rent"))
    assert effects() == ["create"]
    job.stop()
    stage.until(lambda: {status.state for status in stage.session.jobs()} == {"cancelled"})
    assert effects() == ["create", "delete"]
    assert job.status().stopped


@scenario
def approvals(stage):
    job = stage.submit("refunds", amounts=[5, 500])
    twin = stage.submit("refunds", amounts=[5])
    first = stage.question(job)
    stage.question(twin)
    eve = stage.acting_as("staff-eve")
    assert [status.questions[0].value for status in eve.jobs(asking=True)] == [{"refund": 5}] * 2
    assert not list(stage.acting_as("customer").jobs(asking=True))
    with pytest.raises(Denied):
        stage.acting_as("customer").job(job.name).answer(first.id, True)
    eve.job(job.name).answer(first.id, True)
    second = stage.question(job)
    for name, stale in ((job.name, first), (twin.name, second)):
        with pytest.raises(Refused, match="not open"):
            eve.job(name).answer(stale.id, True)
    stage.acting_as("boss").job(job.name).answer(second.id, "false")
    assert (stage.result(job), effects()) == (["staff-eve"], ["5"])


@scenario
def a_retry_asks_again(stage):
    job = stage.submit("refunds", amounts=[5])
    old = stage.question(job)
    job.cancel()
    new = stage.question(job.retry())
    assert (new.id > old.id, new.value, new.deadline) == (True, old.value, old.deadline)
    stage.acting_as("boss").job(job.name).answer(new.id, True)
    assert stage.result(job) == ["boss"]


@scenario
def a_retry_keeps_an_answer_that_the_job_has_not_read(stage):
    job = stage.suspended(stage.submit("refunds", amounts=[5]))
    with stage.paused():
        stage.acting_as("boss").job(job.name).answer(job.status().questions[0].id, True)
        job.cancel()
    assert stage.result(job.retry()) == ["boss"]


@scenario
def a_retry_reruns_only_a_final_failure(stage):
    jobs = [stage.submit("trip", compensates=compensates) for compensates in (False, True)]
    assert [stage.ended(job) for job in jobs] == ["failed"] * 2
    assert "hotel" not in stage.session
    stage.session["rooms"] = 1
    assert [stage.ended(job.retry()) for job in jobs] == ["succeeded", "failed"]
    assert sorted(effects()) == ["cancel flight", "flight", "flight"]


@scenario
def session_methods(stage):
    in_function = [1, 2, 5, 10, 3, "x", {"old": 2}, True]
    in_step = [12, 3, ["b", "c"], ["log", "n", "new"], {"new": [1, 2], "old": 0}]
    assert stage.result(stage.submit("edit")) == in_function + in_step
    assert dict(stage.session.items()) == {"log": ["a", "b", "c"], "n": 12, "new": [1, 2]}
    assert stage.result(stage.session.job("from-step")) == 4


@scenario
def without_a_session(stage):
    assert stage.result(stage.client.submit("without_session")) == ["A", 9]


def timeout_of_a_running_step(stage):
    stage.result(stage.submit("give_up"))
    # On a busy machine, the timeout can come before the step.
    assert effects() in (["cancelled", "fallback"], ["fallback"])
    assert "slow" not in stage.session


@pytest.fixture(scope="module")
def effects_file(tmp_path_factory):
    path = tmp_path_factory.mktemp("outside") / "effects"
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("EFFECTS", str(path))
        yield path


@pytest.mark.parametrize("run", SCENARIOS)
def test_in_memory_with_a_crash_at_every_boundary(run, effects_file, monkeypatch):
    answer = Jobs.answer_workflow

    def cross_boundary(request):
        nonlocal remaining
        if hasattr(request, "entries"):
            remaining -= 1
            if remaining == 0:
                raise Unknown("the connection was lost")

    def answer_or_crash(jobs, job, request, cause):
        cross_boundary(request)
        response = answer(jobs, job, request, cause)
        cross_boundary(request)
        return response

    monkeypatch.setattr(Jobs, "answer_workflow", answer_or_crash)
    for boundary in itertools.count(1):
        remaining = boundary
        effects_file.write_text("")
        with testing.connect(pattern_tools) as client:
            run(Stage(client))
        if remaining > 0:
            break


@pytest.fixture(scope="module", params=["process", "thread", "asyncio"])
def node(request, effects_file):
    pool = {"concurrency": request.param, "slots": 1 if request.param == "process" else 4}
    # A workflow holds its slot while it calls a tool.
    size = 2 if request.param == "process" else 1
    with running(1, pattern_tools, size, env={"EFFECTS": str(effects_file)}, **pool) as nodes:
        yield nodes.client, request.param


@needs_nodes
@pytest.mark.parametrize("run", [*SCENARIOS, timeout_of_a_running_step])
def test_on_a_node(run, node, effects_file):
    client, concurrency = node
    effects_file.write_text("")
    # A sealed job can't submit to an unsealed session, as `transfer` does.
    run(Stage(client, is_sealed=concurrency == "thread" and run is not transfer))
