"""Who may answer a question, read a timeline or erase a subject, with real tokens."""

import contextlib
import json
import subprocess
import sys
import uuid

import pytest

from snakepit import connect, testing
from snakepit.errors import Denied, NotFound
from tests.api.client import Api
from tests.deploy.projects import Deployer
from tests.jobs import nodes
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until
from tests.workflows import access_tools

pytestmark = needs_nodes

USERS = {
    "web": "--role client --role eraser --sessions s-* --sessions sealed:web-*",
    "staff-eve": "--sessions s-*",
    "staff-max": "--sessions s-*",
    "bob": "",
    "leaver": "",
    "ops": "--role admin",
}
SALARY = "salary-marker"


class Office:
    def __init__(self, cluster, folder, stack):
        self.cluster = cluster
        self.folder = folder
        self.stack = stack
        endpoints = ["--endpoints", cluster.endpoints[0]]
        self.tokens = {
            name: snakepit("user", "add", name, *options.split(), *endpoints).strip()
            for name, options in USERS.items()
        }

    def client(self, principal):
        user, _, claim = principal.partition("/")
        return self.stack.enter_context(connect(self.tokens[user], principal=claim, timeout_s=WAIT_S))

    def cli(self, user, *words):
        return snakepit(*words, "--endpoints", self.tokens[user])

    def json(self, user, *words):
        return json.loads(self.cli(user, *words, "-o", "json"))


@pytest.fixture(scope="module")
def office(tmp_path_factory):
    folder = tmp_path_factory.mktemp("office")
    snakepit("cluster", "keygen", str(folder / "node.key"))
    environment = {"SNAKEPIT_NODE__KEY": str(folder / "node.key"), "SNAKEPIT_LIMITS__TTL_MIN_MS": "1000"}
    with contextlib.ExitStack() as stack:
        cluster = local_cluster(adapter=access_tools.__name__, workers=1, environment=environment)
        yield Office(stack.enter_context(cluster), folder, stack)


def new_id():
    return f"s-{uuid.uuid4().hex[:8]}"


@pytest.fixture(params=["node", "memory"])
def session_of(request):
    """Returns one session, as a principal sees it."""
    if request.param == "memory":
        with testing.connect(access_tools) as client:
            session = client.create_session("s")

            def after_due_jobs(principal):
                client.run_jobs()
                return session.with_options(principal=principal)

            yield after_due_jobs
    else:
        office = request.getfixturevalue("office")
        session = office.client("ops").create_session(new_id())
        yield lambda principal: office.client(principal).session(session.id)
        office.cli("ops", "session", "rm", session.id)


def question_of(job):
    wait_until(lambda: job.status().questions and job.status().state == "waiting")
    return job.status().questions[0]


def check_answerers(session_of, name, refused, accepted):
    job = session_of("ops").job(name)
    question = question_of(job)
    assert all(question.by)
    for principal in refused:
        assert list(session_of(principal).jobs(asking=True)) == []
        with pytest.raises(Denied, match="excludes its submitter"):
            session_of(principal).job(name).answer(question.id, True)
    assert [it.name for it in session_of(accepted).jobs(asking=True)] == [name]
    session_of(accepted).job(name).answer(question.id, True)
    assert job.result() == accepted


@pytest.mark.parametrize(
    ("submitter", "by", "refused", "accepted"),
    [
        ("staff-eve", "staff-*", "staff-eve staff-eve/manager", "staff-max"),
        ("staff-eve/x", "staff-* staff-eve*", "staff-eve staff-eve/x staff-eve/y", "staff-max/x"),
        ("bob/x", "*/staff-*", "bob/staff-eve", "web/staff-eve"),
        ("web/ann", "* web/staff-*", "web web/ann web/bea", "web/staff-eve"),
        ("web/staff-eve", "web/staff-*", "web/staff-eve web/staff-eve/boss", "web/staff-evelyn"),
        ("web", "web/staff-* staff-*", "web/staff-eve", "staff-eve"),
    ],
)
def test_the_submitter_cannot_answer_under_any_name(session_of, submitter, by, refused, accepted):
    job = session_of(submitter).submit("refund", by=by.split())
    check_answerers(session_of, job.name, refused.split(), accepted)


def test_without_the_option_the_submitter_can_answer(session_of):
    job = session_of("staff-eve").submit("refund", by=["staff-*"], exclude=False)
    check_answerers(session_of, job.name, [], "staff-eve")


@pytest.mark.parametrize(("tool", "asking"), [("refund", "first"), ("delegate", "child")])
def test_retries_and_their_children_keep_the_first_submitter(session_of, tool, asking):
    job = session_of("web/staff-eve").submit(tool, by=["web/staff-*"], job_name="first")
    for principal in ("ops", "web/staff-max"):
        wait_until(lambda: session_of("ops").job("first").status().state == "waiting")
        job.cancel()
        session_of(principal).job("first").retry()
    if tool == "delegate":
        session_of("ops")["go"] = True
        session_of("ops").job("first").result()
    check_answerers(session_of, asking, ["web/staff-eve"], "web/staff-max")


def test_doctor_names_the_questions_that_no_user_can_answer(office):
    session_id = office.client("ops").create_session(new_id()).id
    outside = office.client("ops").create_session("outside").id
    expected = {}
    for session, submitter, by, is_named in [
        (session_id, "web/ann", "manager-*", True),
        (session_id, "web", "web/staff-*", True),
        (session_id, "staff-eve/x", "staff-e*", True),
        (outside, "bob", "staff-*", True),
        (session_id, "web/ann", "web/staff-*", False),
        (session_id, "staff-eve", "staff-*", False),
        (session_id, "bob", "*/manager", False),
    ]:
        job = office.client(submitter).session(session).submit("refund", by=[by])
        question_of(job)
        expected[job.id] = is_named
    command = Deployer(office.folder)
    command.endpoints = [office.tokens["ops"]]
    report, _ = command.start("doctor", "--principal", "me").communicate()
    assert {job: job in report for job in expected} == expected


def test_a_search_by_tool_shows_who_has_stopped_a_job(office):
    session = office.client("web/ann").create_session(new_id())
    job = session.submit("refund", by=["web/staff-*"])
    question_of(job)
    office.client("ops/bob").job(job.id).stop()
    nodes.state_at_end(job)
    with office.client("ops") as client:
        of_job = [it.position for it in client.log(session=session.id) if it.kind.startswith("Job")]
        [stop] = client.log(session=session.id, events=["JobStopRequested"])
        for start in (1, stop.position):
            found = client.log(session=session.id, tool="refund", start=start)
            assert [it.position for it in found if it.kind.startswith("Job")] == [
                n for n in of_job if n >= start
            ]
            assert not list(client.log(session=session.id, tool="band", start=start))
    lines = office.cli("ops", "log", "replay", "--tool", "refund", "--from", str(stop.position)).splitlines()
    assert [line for line in lines if "JobStopRequested" in line and "ops/bob" in line]


def test_logs_and_receipts_name_the_approver(office, tmp_path):
    session = office.client("web/ann").create_session(new_id())
    job = session.submit("refund", by=["web/staff-*"])
    office.client("web/staff-eve").job(job.id).answer(question_of(job).id, True)
    job.result()
    for options, expected in [
        ("--tool refund", "JobAnswered"),
        ("--principal web/ann", "web/staff-eve to web/ann"),
    ]:
        assert expected in office.cli("ops", "log", "replay", "--session", session.id, *options.split())

    assert "JobAnswered" not in office.cli("ops", "log", "replay", "--session", session.id, "--tool", "band")

    key = tmp_path / "cluster.pub"
    key.write_text(office.json("ops", "log", "checkpoint", "--out", str(tmp_path / "checkpoint"))["key"])

    def verify(path, *options):
        command = [sys.executable, "-m", "snakepit.verify", path, "--key", key, *options]
        return subprocess.check_output(command, text=True)

    office.cli("ops", "log", "export", "--session", session.id, "--out", str(tmp_path / "receipt.jsonl"))
    timeline = verify(tmp_path / "receipt.jsonl", "--timeline")
    assert "asked web/staff-*, except its submitter" in timeline
    assert "received the answer of web/staff-eve" in timeline
    office.cli("ops", "log", "export", "--out", str(tmp_path / "all.jsonl"))
    verify(tmp_path / "all.jsonl")


@pytest.mark.parametrize("tool", ["band", "durable_band"])
@pytest.mark.parametrize("then", ["keep", "delete", "expire"])
def test_a_timeline_has_values_only_for_those_who_may_read_the_variables(office, tool, then):
    session = office.client("ops").create_session(new_id())
    session["salary"] = SALARY
    session.set_access("salary", {"read": {"tools": [tool], "principals": ["web/hr"]}})
    job = office.client("web/ann").session(session.id).submit(tool)
    assert job.result() == "high"
    if then == "delete":
        del session["salary"]
        session["salary"] = "public"
    elif then == "expire":
        Api.of(office.cluster)("PATCH session", {"ttl_s": 1}, session=session.id)
        log = office.client("ops").log
        wait_until(lambda: list(log(session=session.id, events=["SessionExpired"])))

    shown = office.json("web", "job", "show", job.id, "--principal", "ann")
    assert SALARY not in json.dumps(shown)
    assert "a variable that you may not read" in shown["hidden"]
    assert shown["result"] == "high"
    for user in ("web", "ops"):
        steps = office.json(user, "job", "show", job.id, "--principal", "hr")["steps"]
        assert [SALARY in json.dumps(step) for step in steps] == [True] * len(shown["steps"])


def test_removing_a_user_names_their_waiting_workflows(office):
    job = office.client("leaver/x").create_session(new_id()).submit("refund", by=["staff-*"])
    question_of(job)
    removed = office.json("ops", "user", "rm", "leaver")
    assert (removed["open_jobs"], removed["running_jobs"]) == ([job.id], [])

    # The command suggests this.
    job = office.client("ops").job(job.id)
    job.cancel()
    question = question_of(job.retry())
    office.client("staff-eve").job(job.id).answer(question.id, True)
    assert job.result() == "staff-eve"


def test_an_erasure_names_open_jobs_and_takes_them_out_of_the_inbox(office):
    web = office.client("web/ann")
    sessions = [web.create_session(f"sealed:web-{name}", subject=name) for name in ("ann", "bea")]
    erased, kept = (session.submit("refund", by=["web/clerk"]) for session in sessions)
    question_of(erased)
    question_of(kept)
    assert web.erase_subject("ann").open_jobs == (erased.id,)
    assert [job.id for job in office.client("web/clerk").jobs(asking=True)] == [kept.id]
    assert office.json("web", "subject", "erase", "ann")["open_jobs"] == [erased.id]
    response = Api.of(office.cluster)("DELETE subject", subject="bea")
    assert response == {"erased": True, "pending_nodes": [], "open_jobs": [kept.id]}


def test_a_service_erases_only_its_own_subjects(office):
    web, bob = office.client("web"), office.client("bob")
    bob.create_session("sealed:bob-1", subject="of-bob")
    office.cli("bob", "session", "rm", "sealed:bob-1")
    web.create_session("sealed:web-1", subject="of-bob")
    web.create_session("sealed:web-2", subject="shared")
    bob.create_session("sealed:bob-2", subject="shared")
    for client, subject, reason in [
        (web, "of-bob", "somebody else created it"),
        (web, "shared", "outside the user's patterns"),
        (bob, "of-bob", "eraser"),
    ]:
        with pytest.raises(Denied, match=reason):
            client.erase_subject(subject)
    with pytest.raises(NotFound):
        web.erase_subject("nobody")
    assert office.client("ops").erase_subject("shared").erased


def test_a_running_step_is_told_about_a_stop(office):
    job = office.client("ops").submit("listen")
    wait_until(lambda: office.json("ops", "job", "show", job.id)["steps"])
    job.stop()
    nodes.state_at_end(job)
    assert office.json("ops", "job", "show", job.id)["steps"][0]["outcome"] == "ok"
