"""The in-memory client lists sessions and erases subjects. The same tests run on a node."""

from __future__ import annotations

import time
import uuid

import pytest

from snakepit import errors, testing
from tests.support import erasure_tools
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until


@pytest.fixture(scope="module")
def node():
    with local_cluster(adapter=erasure_tools.__name__, workers=1) as cluster:
        yield cluster


@pytest.fixture(params=["memory", pytest.param("node", marks=needs_nodes)])
def client(request):
    if request.param == "memory":
        with testing.connect(erasure_tools) as client:
            yield client
    else:
        with request.getfixturevalue("node").connect(timeout_s=WAIT_S) as client:
            yield client


@pytest.fixture
def name():
    return uuid.uuid4().hex


@pytest.fixture
def sealed(client, name):
    session = client.create_session(f"sealed:{name}", subject=name)
    session["x"], session["items"] = "secret", [1]
    return session


def settle(client, condition):
    getattr(client, "run_jobs", lambda: None)()
    wait_until(condition)


def test_sessions_are_listed_by_id_with_all_filters(client, name):
    def listed(pattern="*", **filters):
        return [it.id.removeprefix(name) for it in client.sessions(name + pattern, page_size=1, **filters)]

    client.create_session(f"{name}b", metadata={"team": "x", "plan": "free"})["v"] = 1
    time.sleep(0.02)
    client.create_session(f"{name}a[1]", metadata={"team": "x"})
    client.create_session(f"{name}deleted").delete_session()
    # The cluster's time can differ from this process's clock.
    later, earlier = (it.created_at for it in client.sessions(f"{name}*"))
    between = earlier + (later - earlier) / 2
    assert listed() == listed(metadata={"team": "x"}) == ["a[1]", "b"]
    assert (
        listed("?")
        == listed(metadata={"team": "x", "plan": "free"})
        == listed(created_before=between)
        == ["b"]
    )
    assert listed("a[1]") == listed(created_after=between) == ["a[1]"]
    assert listed(idle_s=3600) == []
    [info] = client.sessions(f"{name}b")
    assert (info.variables, info.metadata["plan"], info.subject) == (1, "free", "")


def test_skipped_time_makes_sessions_idle_and_a_listing_does_not_use_them():
    with testing.connect(erasure_tools) as client:
        _, used = client.create_session("idle"), client.create_session("used")
        client.run_jobs(advance_s=100)
        used["x"] = 1
        assert [[it.id for it in client.sessions(idle_s=100)] for _ in range(2)] == [["idle"]] * 2


def test_only_sealed_ids_have_subjects(client, name):
    with pytest.raises(errors.Invalid):
        client.create_session(f"sealed:{name}")
    with pytest.raises(errors.Invalid):
        client.create_session(name, subject=name)


def test_an_erasure_reaches_only_its_subject_and_keeps_the_name_taken(client, sealed, name):
    other = client.create_session(f"sealed:{name}-other", subject=f"{name}-other")
    other["x"] = 1
    with pytest.raises(errors.NotFound):
        client.erase_subject(f"{name}-unknown")
    assert [client.erase_subject(name).erased for _ in range(2)] == [True, False]
    subjects = [(it.name, bool(it.erased_at)) for it in client.subjects() if it.name.startswith(name)]
    assert subjects == [(name, True), (f"{name}-other", False)]
    assert [it.subject for it in client.sessions(f"sealed:{name}*")] == [name, f"{name}-other"]
    assert other["x"] == 1
    sealed.delete_session()
    with pytest.raises(errors.SessionNotFoundError):
        sealed.get("x")
    with pytest.raises(errors.Refused, match="erased"):
        client.create_session(sealed.id, subject=name)
    client.create_session(sealed.id, subject=f"{name}-other")["x"] = 2
    assert sealed["x"] == 2


REFUSED = {
    "create": lambda client, it: client.create_session(it.id, subject=it.id.removeprefix("sealed:")),
    "info": lambda _, it: it.info(),
    "get": lambda _, it: it["x"],
    "keys": lambda _, it: list(it.keys()),
    "last": lambda _, it: it.last("items", 1),
    "history": lambda _, it: list(it.history("x")),
    "put": lambda _, it: it.put("y", 1),
    "set": lambda _, it: it.set("x", "new"),
    "add": lambda _, it: it.add("count", 1),
    "append": lambda _, it: it.append("items", 2),
    "register": lambda _, it: it.register("z", 1),
    "submit": lambda _, it: it.submit("echo"),
    "call": lambda client, it: client.call("echo", it),
    "retry": lambda _, it: it.job("failed").retry(force=True),
    "result": lambda _, it: it.job("done").result(),
    "error": lambda _, it: it.job("failed").result(),
    "stream": lambda _, it: list(it.job("done").stream()),
    "answer": lambda _, it: it.job("asking").answer(1, True),
}


def test_no_value_enters_or_leaves_an_erased_session(client, sealed, name):
    sealed.submit("echo", job_name="done", text="secret").result()
    failed, asking = sealed.submit("fail", job_name="failed"), sealed.submit("ask", job_name="asking")
    settle(client, lambda: failed.status().state == "failed" and asking.status().state == "waiting")
    assert asking.status().questions
    assert client.erase_subject(name).open_jobs == (asking.id,)
    outcomes = {}
    for request, send in REFUSED.items():
        try:
            outcomes[request] = send(client, sealed)
        except errors.SnakepitError as error:
            outcomes[request] = type(error)
    assert outcomes == dict.fromkeys(REFUSED, errors.Refused)
    statuses = [*sealed.jobs(arguments=True), failed.status(arguments=True), asking.status()]
    assert len(statuses) == 5
    assert "secret" not in repr(statuses)
    assert not list(sealed.jobs(asking=True))
    assert asking.cancel()
    del sealed["x"]


def test_queued_and_running_jobs_fail(client, sealed, name):
    running = sealed.submit(
        "erase_own", subject=name, when_ended=[gate := sealed.submit("echo", delay_s=3600)]
    )
    queued = sealed.submit("echo", when_ended=[running])
    gate.cancel()
    settle(client, lambda: queued.status().state == "failed")
    assert (running.status().state, queued.status().attempt) == ("failed", 0)
    assert all("erased" in job.status().reason for job in (running, queued))


@pytest.mark.parametrize("tool", ["report", "report_in_steps"])
@pytest.mark.parametrize("is_erased_by_step", [False, True])
def test_a_replay_cannot_get_past_an_erased_read(client, sealed, name, tool, is_erased_by_step):
    office = client.create_session(name)
    job = office.submit(tool, source=sealed.id, erased=name if is_erased_by_step else "")
    settle(client, lambda: job.status().attempt and job.status().state == "waiting")
    sealed.delete_session()
    client.erase_subject(name)
    office["go"] = True
    with pytest.raises(errors.ToolError, match="erased since"):
        job.result(WAIT_S)
