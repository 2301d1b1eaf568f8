"""Watches with drafts and questions, on three real nodes."""

import contextlib
import itertools
import uuid

import pytest

from snakepit import errors
from tests.api.client import Api
from tests.mcp import test_tasks
from tests.support import surfaces
from tests.support.mcp_node import Mcp, snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, Gate, wait_until
from tests.workflows import draft_tools

pytestmark = needs_nodes


class Reader:
    """Keeps what a page would show, and checks each update against it."""

    def __init__(self, watch):
        self.watch = watch
        self.saved = {}
        self.drafts = {}
        self.data = {}
        self.kinds = []
        self.job = None

    @property
    def texts(self):
        return [*self.saved.values(), *self.drafts.values()]

    def read(self):
        update = next(self.watch)
        self.kinds.append(update.kind)
        if update.kind == "job":
            self.job = update.job
        elif update.kind == "draft":
            assert update.id not in self.saved
            self.drafts[update.id] = self.drafts.get(update.id, "") + update.value["text"]
            if "data" in update.value:
                self.data[update.name] = update.value["data"]
        elif update.kind == "discard":
            del self.drafts[update.id]
        else:
            for part in filter(lambda it: isinstance(it, dict), update.appended or update.value or []):
                assert part["id"] not in self.saved
                assert part["text"].startswith(self.drafts.pop(part["id"], ""))
                self.saved[part["id"]] = part["text"]
        return update

    def until(self, condition):
        while not condition():
            self.read()

    def until_texts(self, *texts):
        self.until(lambda: self.texts == list(texts))

    def until_saved(self, *texts):
        self.until(lambda: list(self.saved.values()) == list(texts))
        assert not self.drafts

    def until_state(self, state):
        self.until(lambda: self.job and self.job.state == state)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    key = str(tmp_path_factory.mktemp("drafts") / "node.key")
    snakepit("cluster", "keygen", key)
    environment = {"SNAKEPIT_NODE__KEY": key, "SNAKEPIT_JOBS__NODE_TIMEOUT_MS": "5000"}
    with local_cluster(3, adapter=draft_tools.__name__, workers=1, environment=environment) as cluster:
        yield cluster


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def client(nodes, stack):
    return stack.enter_context(nodes.connect(timeout_s=WAIT_S))


@pytest.fixture
def session(client):
    return client.create_session(f"s-{uuid.uuid4().hex[:8]}")


@pytest.fixture
def reader(nodes, stack):
    """Opens a watch of the session's chat, through a client of its own."""

    def open_reader(session, endpoints=None, surface="sync", principal="", names=("chat",), **options):
        connect = contextlib.contextmanager(surfaces.connect)
        client = connect(surface, endpoints or nodes.endpoints, principal=principal, timeout_s=WAIT_S)
        watch = stack.enter_context(client).session(session.id).watch(*names, **{"drafts": True} | options)
        return Reader(stack.enter_context(watch))

    return open_reader


@pytest.fixture
def gates(tmp_path):
    gates = [Gate(tmp_path / f"gate-{number}") for number in range(3)]
    yield gates
    for gate in gates:
        gate.open()


def wait(gate):
    return ["wait", gate.path]


def user(nodes, name):
    """The connection string of a new user."""
    return snakepit(
        "user", "add", f"{name}-{uuid.uuid4().hex[:8]}", "--endpoints", nodes.endpoints[0]
    ).strip()


@pytest.mark.parametrize("surface", ["sync", "async"])
def test_early_and_late_readers_on_every_node_see_the_same_text(nodes, session, reader, gates, surface):
    early = [reader(session, [endpoint], surface) for endpoint in nodes.endpoints]
    second = ["b", ["emit", "other", "hidden"], ["emit", "chat", {"done": b"\0"}], "ä", wait(gates[0])]
    job = session.submit("speak", script=[["a"], [*second, "c", wait(gates[1]), "d"]])
    for each in early:
        each.until_texts("a", "bä")
    late = [reader(session, [endpoint], surface) for endpoint in nodes.endpoints]
    for each in late:
        each.until_texts("a", "bä")
        assert each.kinds == ["initial_value", "draft"]
    # Text leaves the progress as it is.
    assert job.status().progress == {"done": b"\0"}

    gates[0].open()
    for each in early + late:
        each.until_texts("a", "bäc")
    gates[1].open()
    for each in early + late:
        each.until_saved("a", "bäcd")
        assert (each.data, "discard" in each.kinds) == ({"chat": {"done": b"\0"}}, False)


def test_a_page_follows_drafts_over_http_and_resumes(nodes, session, gates, tmp_path):
    first = ["a", wait(gates[0]), ["fail once", str(tmp_path / "failed")]]
    api = Api.of(nodes, 2).at(session=session.id, name="chat", initial="true", drafts="true")
    with api.follow("GET watch") as events:
        ready = next(events)
        job = session.submit("speak", script=[first, [["emit", "chat", None], wait(gates[1])]])
        draft = next(events)
        part = {"name": "chat", "id": draft.data["id"]}
        assert (ready.event, draft.event, draft.id) == ("ready", "draft", None)
        assert draft.data == part | {"step": "say", "text": "a"}
        gates[0].open()
        *between, last = itertools.takewhile(lambda event: "data" not in event.data, events)
        # The second try may be saved before the first is discarded.
        assert all(it.data == part for it in between if it.event == "discard")
        assert last.event == "message"

    with Api.of(nodes, 3).at(**api.query).having(last_event_id=last.id).follow("GET watch") as events:
        assert next(events).event == "ready"
        draft = next(events)
        assert (draft.data["text"], draft.data["data"]) == ("", None)
        job.cancel()
        assert next(events).data == {"name": "chat", "id": draft.data["id"]}


@pytest.mark.parametrize("failure", ["fail once", "crash once"])
def test_a_failed_try_is_discarded(session, reader, gates, tmp_path, failure):
    page = reader(session)
    wrong = [["once", str(tmp_path / "said"), "wrong"], wait(gates[0]), [failure, str(tmp_path / "failed")]]
    session.submit("speak", script=[["a"], [*wrong, "right", wait(gates[1])]])
    page.until_texts("a", "wrong")
    gates[0].open()
    page.until_texts("a", "right")
    gates[1].open()
    page.until_saved("a", "right")
    assert page.kinds.count("discard") == 1


def test_a_late_reader_gets_no_draft_of_a_part_that_was_trimmed(session, reader, gates):
    page = reader(session)
    session.submit("speak", script=[["a"], ["b", ["keep last", 1]], ["c", wait(gates[0])]])
    page.until_texts("a", "b", "c")
    session.keep_last("chat", 0)
    while not (update := page.read()).dropped:
        pass
    assert (update.kind, update.value, list(update.appended)) == ("list_change", None, [])

    late = reader(session)
    late.until(lambda: late.drafts)
    gates[0].open()
    late.until_saved("c")
    assert late.kinds == ["initial_value", "draft", "list_change"]


def test_a_late_reader_gets_no_draft_of_a_part_that_its_worker_has_not_reported(session, reader, gates):
    page = reader(session)
    session.submit("speak", script=[["a", ["hide the commit"]], ["b", wait(gates[0])]])
    page.until_texts("a", "b")
    late = reader(session)
    late.until_texts("a", "b")
    assert late.kinds == ["initial_value", "draft"]


def test_mcp_shows_the_latest_data_as_progress(nodes, gates):
    mcp = Mcp(nodes.mcp_urls[0])
    script = [["a", ["emit", "chat", {"done": 1}], "b", wait(gates[0])]]
    task = test_tasks.start(mcp, "speak", script=script, **mcp.value("create_session"))
    wait_until(lambda: test_tasks.get(mcp, task).get("statusMessage") == '{"done":1}')


def test_a_suspended_workflow_has_only_saved_parts(session, reader, gates):
    job = session.submit("speak", script=[["a"], "go on?", ["b", wait(gates[0])]])
    wait_until(lambda: (status := job.status()).questions and status.state == "waiting")
    page = reader(session, jobs=True)
    page.until_state("waiting")
    assert (page.texts, page.kinds) == (["a"], ["initial_value", "job"])
    job.answer(page.job.questions[0].id, True)
    page.until_texts("a", "b")
    gates[0].open()
    page.until_state("succeeded")
    assert (list(page.saved.values()), page.drafts, page.job.questions) == (["a", "b"], {}, ())


def test_a_stalled_reader_delays_no_step(nodes, session, reader):
    pages = [reader(session, [endpoint]) for endpoint in nodes.endpoints]
    session.submit("speak", script=[[["repeat", "x" * 500, 2000]]] * 12).result(WAIT_S)
    for page in pages:
        page.until_saved(*["x" * 1_000_000] * 12)


def test_drafts_need_the_right_to_watch_and_to_see_the_job(nodes, stack, session, reader, gates):
    owner, other = user(nodes, "owner"), user(nodes, "other")
    session["chat"] = []
    pages = {name: reader(session, line, names=()) for name, line in [("owner", owner), ("other", other)]}
    submitter = stack.enter_context(contextlib.contextmanager(surfaces.connect)("sync", owner))
    script = [["a", wait(gates[0])], ["b", wait(gates[1]), "secret", ["emit", "last", "c"], wait(gates[2])]]
    job = submitter.session(session.id).submit("speak", script=script)
    pages["owner"].until_texts("a")
    gates[0].open()
    pages["owner"].until_texts("a", "b")
    pages["other"].until_saved("a")

    session.set_access("chat", {"watch": {"principals": ["nobody"]}})
    gates[1].open()
    while (update := pages["owner"].read()).name != "last":
        assert update.kind == "discard"
    assert pages["owner"].texts == ["a", "c"]
    gates[2].open()
    job.result(WAIT_S)
    pages["other"].until_saved("a", "c")
    assert "draft" not in pages["other"].kinds


def test_a_draft_needs_its_job_to_have_the_right_to_write(session, reader, gates):
    session["chat"] = []
    session.set_access("chat", {"write": {"principals": ["nobody"]}})
    page = reader(session, names=())
    job = session.submit("speak", script=[["forged", ["emit", "last", "c"], wait(gates[0])]])
    page.until(lambda: page.drafts)
    assert page.texts == ["c"]
    job.cancel()


def test_a_read_rule_covers_the_raw_drafts_of_a_job(nodes, stack, session, reader, gates):
    session["chat"] = []
    session.set_access("chat", {"read": {"principals": ["nobody"]}})
    page = reader(session, names=("last",))
    submitter = stack.enter_context(contextlib.contextmanager(surfaces.connect)("sync", user(nodes, "owner")))
    script = [["secret", ["emit", "chat", {"secret": 1}], ["emit", "last", "c"], wait(gates[0])]]
    job = submitter.session(session.id).submit("speak", script=script)
    page.until_texts("c")
    assert session.job(job.name).status().progress == {"secret": 1}
    assert job.status().progress is None
    with job.stream() as stream:
        assert next(it.kind for it in stream.events() if it.kind != "job") == "gap"
    job.cancel()


def test_an_erasure_ends_the_drafts_of_a_sealed_session(client, reader, gates):
    subject = uuid.uuid4().hex
    session = client.create_session(f"sealed:{subject}", subject=subject)
    page = reader(session)
    second = ["b", wait(gates[0]), "secret", wait(gates[1])]
    session.submit("speak", script=[["a"], second])
    page.until_texts("a", "b")
    client.erase_subject(subject)
    gates[0].open()
    assert (page.read().kind, page.texts) == ("discard", ["a"])
    session.delete_session()
    with pytest.raises(errors.SessionNotFoundError):
        page.read()


def test_questions_arrive_while_a_step_runs(nodes, session, reader, gates):
    def asked(page):
        return page.job and {it.value for it in page.job.questions}

    lines = [nodes.endpoints, user(nodes, "approver"), user(nodes, "other")]
    *allowed, other = (reader(session, line, drafts=False, jobs=True) for line in lines)
    job = session.submit("ask_while_busy", gate=gates[0].path, by="approver-*")
    allowed.append(late := reader(session, drafts=False, jobs=True))
    for page in allowed:
        page.until(lambda page=page: asked(page) == {"withdrawn", "answered"})
    assert late.job.questions == job.status().questions
    assert allowed[1].job.arguments is None

    question = next(it for it in late.job.questions if it.value == "answered")
    with contextlib.contextmanager(surfaces.connect)("sync", lines[1]) as approver:
        approver.job(job.id).answer(question.id, True)
    for page in allowed:
        page.until(lambda page=page: asked(page) == {"withdrawn"})
    session["withdraw"] = True
    for page in allowed:
        page.until(lambda page=page: not asked(page))
        assert page.job.state == "running"
    gates[0].open()
    while not (other.job and other.job.has_ended):
        other.read()
        assert not asked(other)


def test_a_timeout_closes_a_question_while_a_step_runs(session, reader, gates):
    page = reader(session, drafts=False, jobs=True)
    session.submit("time_out_while_busy", gate=gates[0].path)
    page.until_state("running")
    # On a busy machine, the question can time out before the watch reports it.
    while page.read().job.questions:
        pass
    assert page.job.state == "running"


def test_readers_continue_when_the_node_of_the_step_dies(nodes, session, reader, gates, tmp_path):
    lost = ["once", str(tmp_path / "said"), "lost "]
    job = session.submit("speak", script=[["a"], [lost, "b", wait(gates[0])]])
    wait_until(lambda: job.status().state == "running")
    node = job.status().node_id
    endpoints = nodes.endpoints
    others = [it for it in endpoints if it != endpoints[node - 1]]
    pages = [reader(session, [it, *others]) for it in endpoints]
    for page in pages:
        page.until_texts("a", "lost b")
    nodes.kill(node)
    for page in pages:
        page.until_texts("a", "b")
    gates[0].open()
    for page in pages:
        page.until_saved("a", "b")
    nodes.start(node)
