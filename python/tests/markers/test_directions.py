"""Sealed values and those behind a read rule reach no other session, and no reader of a job in any state."""

import contextlib
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from snakepit import connect, testing
from snakepit._proto.session_v1_pb2 import GetJobRequest
from snakepit._transport._methods import GET_JOB
from snakepit.errors import Denied, Invalid, SnakepitError, ToolError
from tests.jobs.nodes import running, state_at_end
from tests.markers import direction_tools, search
from tests.markers.value_tools import mark
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

STAFF_ONLY = {"read": {"principals": ["staff"]}, "write": {"principals": ["staff"], "tools": ["claim"]}}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    key = str(tmp_path_factory.mktemp("key") / "node.key")
    snakepit("cluster", "keygen", key)
    with running(1, direction_tools, 1, {"SNAKEPIT_NODE__KEY": key}, concurrency="thread", slots=8) as nodes:
        yield nodes


def user(nodes, name):
    return connect(nodes.command("user", "add", name).strip(), timeout_s=WAIT_S)


@pytest.fixture(scope="module")
def staff(nodes):
    with user(nodes, "staff") as client:
        yield client


@pytest.fixture(scope="module")
def customer(nodes):
    with user(nodes, "customer") as client:
        yield client


def new_session(client, subject=None):
    """A session with a marker if it is sealed. The subject "" is a new one."""
    name = uuid.uuid4().hex
    if subject is None:
        return client.create_session(name)
    session = client.create_session(f"sealed:{name}", subject=subject or name)
    session["document"] = mark("sealed")
    return session


def until_asking(job):
    wait_until(lambda: job.status().questions or job.status().state == "failed")
    assert job.status().questions, job.status()
    return job


def answer(job):
    job.answer(job.status().questions[0].id, True)
    return job


def timeline(client, job):
    name, _, session_id = job.id.partition("@")
    request = GetJobRequest(session_id=session_id, name=name, with_history=True, with_steps=True)
    steps = client._sender.transport.unary(GET_JOB, request).steps
    assert steps
    return search.markers(repr(steps).encode())


def assert_nothing_in_plaintext(nodes):
    assert "sealed" not in search.in_events(nodes.client) | search.in_files(nodes.cluster.dir)


@pytest.mark.parametrize("subject", [None, ""], ids=["unsealed", "another subject"])
def test_a_journal_keeps_sealed_values_under_their_own_key(nodes, subject):
    source, own = new_session(nodes.client, ""), new_session(nodes.client, subject)
    jobs = [own.submit("pull", source=source.id, may_send=subject is None) for _ in range(2)]
    finishes, outlives = map(until_asking, jobs)
    subject_of_source = source.info().subject
    source.delete_session()
    assert answer(finishes).result() is True
    assert_nothing_in_plaintext(nodes)
    assert timeline(nodes.client, finishes) == timeline(nodes.client, outlives) == {"sealed"}

    nodes.client.erase_subject(subject_of_source)
    assert timeline(nodes.client, finishes) == timeline(nodes.client, outlives) == set()
    with pytest.raises(ToolError, match="erased since"):
        answer(outlives).result()


def test_a_workflows_error_does_not_quote_a_sealed_child(nodes):
    source = new_session(nodes.client, "")
    with pytest.raises(ToolError, match="ToolError: details withheld"):
        nodes.client.submit("fails_with_its_child", source=source.id).result()
    assert_nothing_in_plaintext(nodes)


def test_a_workflow_encrypts_the_error_of_a_step_that_got_a_sealed_value(nodes):
    source = new_session(nodes.client, "")
    with pytest.raises(ToolError, match="ValueError: details withheld"):
        nodes.client.submit("fails_in_a_later_step", source=source.id).result()
    assert_nothing_in_plaintext(nodes)


@pytest.fixture(params=["node", "memory"])
def client(request, nodes):
    if request.param == "node":
        yield nodes.client
    else:
        with testing.connect(direction_tools) as client:
            yield client


def with_failed_job(session):
    with pytest.raises(ToolError, match=mark("sealed")):
        session.submit("complain", job_name="failed").result()
    return session


def error_of(client, own, tool, **arguments):
    def run():
        if tool == "stumble_in_job":
            return own.submit(tool, **arguments).result()
        return client.call(tool, own.id, **arguments)

    with pytest.raises(ToolError) as caught:
        run()
    return caught.value


@pytest.mark.parametrize("subject", [None, ""], ids=["unsealed", "another subject"])
@pytest.mark.parametrize("tool", ["stumble_in_call", "stumble_in_task", "stumble_in_job"])
def test_errors_outside_workflows_do_not_quote_other_subjects(nodes, client, tool, subject):
    source, own = with_failed_job(new_session(client, "")), new_session(client, subject)
    ways = direction_tools.WAYS_TO_FAIL + ("call",) * (subject is None)
    errors = {how: error_of(client, own, tool, source=source.id, how=how) for how in ways}
    for error in errors.values():
        assert error.tool_message.endswith("the tool has read another subject's sealed session")
        assert "in stumble\n" in error.traceback
        assert search.markers(repr(vars(error)).encode()) == set()
    assert (errors["quoted"].type, errors["own refusal"].type) == ("ValueError", "Denied")
    assert (
        errors["job"].hint
        == errors["wrapped"].hint
        == f"`snakepit job show failed@{source.id}` has the cause"
    )
    assert_nothing_in_plaintext(nodes)


def test_a_job_keeps_its_errors_within_its_subject(client):
    subject = uuid.uuid4().hex
    source, own = with_failed_job(new_session(client, subject)), new_session(client, subject)
    assert mark("sealed") in str(error_of(client, own, "stumble_in_job", source=source.id, how="job"))


@pytest.mark.parametrize("subject", [None, ""], ids=["unsealed", "another subject"])
def test_stored_steps_keep_sealed_values_under_their_own_key(nodes, subject):
    source, own = new_session(nodes.client, ""), new_session(nodes.client, subject)
    ways = ["step", "step_error"] + ["call"] * (subject is None)
    finishes, outlives = jobs = [own.submit("collect", source=source.id, ways=ways) for _ in range(2)]
    assert [state_at_end(job) for job in jobs] == ["failed"] * 2
    nested = own.submit("collect_nested", source=source.id)
    assert nested.result() == 1
    own["go"] = True
    finishes = finishes.retry(force=True)
    assert finishes.result() is True
    assert source["runs"] == 2 * len(ways)
    assert_nothing_in_plaintext(nodes)
    assert timeline(nodes.client, nested) == timeline(nodes.client, outlives) == {"sealed"}

    nodes.client.erase_subject(source.info().subject)
    assert timeline(nodes.client, nested) == timeline(nodes.client, outlives) == set()
    with pytest.raises(ToolError, match=r"keep can't be replayed, .* erased since"):
        outlives.retry(force=True).result()


def test_a_step_inherits_the_subject_of_a_deleted_session(nodes):
    source, own = new_session(nodes.client, ""), new_session(nodes.client)
    assert own.submit("collect_nested", source=source.id, deletes=True).result() == 1
    assert_nothing_in_plaintext(nodes)


def test_a_retry_does_not_take_an_erased_step_for_a_failed_one(nodes):
    source, own = new_session(nodes.client, ""), new_session(nodes.client)
    jobs = [own.submit("falls_back", source=source.id, keeps_value=it) for it in (True, False)]
    assert [state_at_end(job) for job in jobs] == ["failed"] * 2
    nodes.client.erase_subject(source.info().subject)
    own["go"] = True
    with pytest.raises(ToolError, match="erased since"):
        jobs[0].retry(force=True).result()
    jobs[1].retry(force=True).result()
    assert "fallback" not in own


def test_replays_after_an_erasure(nodes):
    sources = [new_session(nodes.client, "") for _ in range(2)]
    own, ids = new_session(nodes.client), [source.id for source in sources]
    jobs = {
        policy: until_asking(own.submit("nightly", sources=ids, policy=policy))
        for policy in ("child", "no value", "caught", "catches all", "status")
    }
    jobs["one step"] = until_asking(own.submit("gather", sources=ids))
    nodes.client.erase_subject(sources[0].info().subject)
    for job in jobs.values():
        answer(job)
    assert jobs.pop("child").result() == jobs.pop("no value").result() == 2
    for job in jobs.values():
        with pytest.raises(ToolError, match=r"erased since; hint: .* child workflow"):
            job.result()
    assert "fallback" not in own
    assert answer(until_asking(own.submit("nightly", sources=ids, policy="child"))).result() == 1


def test_a_workflow_exports_erases_and_confirms(nodes):
    source, own = new_session(nodes.client, ""), new_session(nodes.client)
    job = answer(until_asking(own.submit("forget", source=source.id, subject=source.info().subject)))
    wait_until(lambda: "waits for a variable" in job.status().reason or job.status().has_ended)
    with pytest.raises(SnakepitError, match="erased"):
        source["document"]
    own["confirm"] = True
    assert job.result() == "confirmed"
    assert_nothing_in_plaintext(nodes)


@pytest.mark.parametrize("tool", ["gather", "collect_nested"])
def test_a_timeline_follows_the_read_rules_of_other_sessions(nodes, customer, tool):
    source, own = new_session(nodes.client), new_session(customer)
    source["document"] = mark("guarded")
    if tool == "gather":
        job = until_asking(own.submit(tool, sources=[source.id]))
    else:
        job = own.submit(tool, source=source.id)
        job.result()
    assert timeline(customer, job) == {"guarded"}
    source.set_access("document", {"read": {"principals": ["staff"]}})
    assert timeline(customer, job) == set()
    del source["document"]
    assert state_at_end(answer(job) if tool == "gather" else job) == "succeeded"
    assert timeline(customer, job) == set()
    assert timeline(nodes.client, job) == {"guarded"}


@pytest.mark.parametrize("tool", ["push_in_call", "push_in_job", "push_in_step"])
def test_sealed_work_sends_values_only_to_its_own_subject(nodes, tool):
    own = new_session(nodes.client, "bob")

    def push(target, how):
        if tool == "push_in_call":
            return nodes.client.call(tool, own.id, target=target.id, how=how)
        return own.submit(tool, target=target.id, how=how).result()

    outside = [new_session(nodes.client)]
    if tool != "push_in_call":
        outside.append(new_session(nodes.client, ""))
    sibling = new_session(nodes.client, "bob")
    for how in direction_tools.WAYS_OUT:
        push(sibling, how)
        for target in outside:
            with pytest.raises(ToolError, match="outside its subject"):
                push(target, how)
    for how in ("metadata", "import"):
        with pytest.raises(ToolError, match="outside its subject"):
            push(outside[0], how)
    push(outside[0], "add")
    assert dict(outside[0]) == {"count": 1}
    assert_nothing_in_plaintext(nodes)


def drafts(client, job):
    """The markers in a job's progress, and in as much of its stream as there is."""
    job = client.job(job.id)
    seen = [job.status().progress]
    stream = job.stream()
    if job.status().state in ("running", "waiting"):
        threading.Timer(0.3, stream.close).start()
    with contextlib.suppress(SnakepitError):
        for item in stream:
            seen.append(item)  # noqa: PERF402
    return search.markers(repr(seen).encode())


@pytest.mark.parametrize("is_deleted", [False, True], ids=["kept", "deleted"])
@pytest.mark.parametrize("state", ["running", "waiting", "succeeded", "failed", "cancelled"])
def test_drafts_follow_read_rules_in_every_state(nodes, staff, customer, state, is_deleted):
    case = new_session(staff)
    case["notes"] = []
    case.set_access("notes", STAFF_ONLY)
    job = customer.session(case.id).submit("claim", ending=state)
    wait_until(lambda: nodes.client.job(job.id).status().progress)
    if is_deleted:
        del case["notes"]
    if state == "cancelled":
        job.cancel()
    elif state != "running":
        case["go"] = True
    wait_until(lambda: job.status().state == state)
    assert drafts(customer, job) == set()
    if state in ("running", "succeeded"):
        assert drafts(nodes.client, job) == {"draft_text", "draft_data"}
    case["go"] = True


def test_deleting_a_list_does_not_show_its_drafts_to_a_watch(nodes, staff, customer):
    case = new_session(staff)
    case["notes"] = []
    case.set_access("notes", STAFF_ONLY)
    job = customer.session(case.id).submit("claim", ending="failed")
    wait_until(lambda: nodes.client.job(job.id).status().progress)
    del case["notes"]
    seen = []
    with customer.session(case.id).watch(drafts=True) as watch, ThreadPoolExecutor(1) as threads:

        def read():
            for update in watch:
                seen.append(update)
                if update.name == "end":
                    return

        reading = threads.submit(read)
        assert drafts(nodes.client, job)
        case["end"] = True
        reading.result(WAIT_S)
    case["go"] = True
    assert search.markers(repr(seen).encode()) == set()


@pytest.mark.parametrize("where", ["node", "memory"])
def test_changing_rules_needs_the_right_to_read(nodes, where):
    rules = {"read": {"principals": ["staff"]}}
    with contextlib.ExitStack() as stack:
        client = nodes.client if where == "node" else stack.enter_context(testing.connect(direction_tools))
        session = new_session(client).with_options(principal="staff")
        session.register("salary", 1, "integer", access=rules)
        other = session.with_options(principal="customer")
        with pytest.raises(Denied):
            other.set_access("salary", None)
        with pytest.raises(Denied):
            other.register("salary", 2, "integer", access={"read": {"principals": ["*"]}})
        other.set_access("salary", rules)
        other.register("salary", 3, "integer", access=rules)
        session.set_access("salary", None)
        assert other["salary"] == 3


def test_add_in_a_sealed_session(nodes):
    session = new_session(nodes.client, "")
    jobs = [session.submit("counts") for _ in range(8)]
    with ThreadPoolExecutor(4) as threads:
        sums = list(threads.map(lambda _: session.add("tokens", 1), range(20)))
    assert [job.result() for job in jobs] == [1] * 8
    assert (len(set(sums)), session["tokens"]) == (20, 980)
    job = until_asking(session.submit("counts_and_replays"))
    session["tokens"] = 0
    assert answer(job).result() == 980.5

    session.register("stock", 7_654_321, "integer", constraints={"min": 0})
    for name, amount, problem in [
        ("stock", -8_888_888, "violates its constraints"),
        ("stock", 0.5, "whole number"),
        ("document", 1, "not a number"),
    ]:
        with pytest.raises(Invalid, match=problem):
            session.add(name, amount)
    assert session.add("stock", -1) == 7_654_320
