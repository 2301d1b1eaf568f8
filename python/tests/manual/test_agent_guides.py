"""Unit tests for the programs in the guides to agents and tenants, without warnings or a real model."""

from __future__ import annotations

import json
import runpy
import shutil
import socket
import sys
import uuid
from pathlib import Path
from types import ModuleType

import pytest
from agents import set_tracing_disabled
from agents.testing import ScriptedModel, assistant_message, function_call
from fastapi.testclient import TestClient
from langchain_core.language_models import GenericFakeChatModel
from langgraph.types import interrupt
from pydantic_ai.models.test import TestModel

from snakepit import errors, testing
from tests.manual.examples import ROOT, Block, examples_of, read
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = pytest.mark.filterwarnings("error")

AGENTS, FRAMEWORKS, TENANTS = (f"docs/guides/{name}.md" for name in ("agents", "frameworks", "tenants"))
EXAMPLES = ROOT / "python/examples"


@pytest.fixture
def offline(monkeypatch):
    """The programs name a real model, so a test that fails to replace it would connect somewhere."""

    def refuse(_, address):
        attempts.append(address)
        raise OSError("unit tests have no network")

    attempts = []
    monkeypatch.setenv("MODEL", "openai:gpt-5")
    monkeypatch.setenv("OPENAI_API_KEY", "none")
    monkeypatch.setenv("OPENAI_BASE_URL", "http://127.0.0.1:1/v1")
    monkeypatch.setattr(socket.socket, "connect", refuse)
    set_tracing_disabled(True)
    yield
    assert not attempts


@pytest.fixture
def connect(tmp_path):
    """Opens a unit test's client for a project that has these blocks, and returns it with their module."""

    def connect(*blocks: Block, settings: str = "") -> tuple[testing.MemoryClient, ModuleType]:
        write_project(tmp_path, name, blocks, settings)
        clients.append(testing.connect(project=tmp_path))
        return clients[-1], sys.modules[name]

    name, clients = f"guide_{uuid.uuid4().hex}", []
    yield connect
    for client in clients:
        client.close()


def write_project(folder: Path, name: str, blocks, settings: str) -> None:
    (folder / f"{name}.py").write_text("\n\n".join(block.text for block in blocks))
    manifest = f'[project]\nname = "guide"\n[tool.snakepit]\nadapter = "{name}"\n{settings}'
    (folder / "pyproject.toml").write_text(manifest)


@pytest.fixture
def example(tmp_path, monkeypatch):
    """Copies an example's project. Both have modules with the same names."""

    def copy(name: str) -> Path:
        folder = shutil.copytree(
            EXAMPLES / name, tmp_path / name, ignore=shutil.ignore_patterns(".*", "node_modules")
        )
        for path in folder.glob("*.py"):
            names.append(path.stem)
            monkeypatch.delitem(sys.modules, path.stem, raising=False)
        return folder

    names = []
    yield copy
    for name in names:
        sys.modules.pop(name, None)


def answer(job, session, value):
    [question] = job.status().questions
    session.with_options(principal="staff-eve").job(job.name).answer(question.id, value)
    return question.value


@examples_of(AGENTS, "The agent")
def test_the_documented_unit_test(examples, offline, example):
    _, unit_test = examples
    with testing.connect(project=example("agent")):
        names = dict(vars(sys.modules["support"]))
        exec(unit_test.text, names)
    assert "teapot" in json.dumps(names["chunks"])


def test_the_backend_runs_a_turn_with_two_approvals(offline, example, monkeypatch):
    def post(message):
        body = {"id": "c", "trigger": "submit-message", "messages": [message]}
        assert '"finish"' in http.post("/api/chat/", json=body).text
        return http.get("/api/chat/c").json()[-1]

    project = example("agent")
    client = testing.connect_async(project=project)
    monkeypatch.setattr("snakepit.connect_async", lambda **_: client)
    monkeypatch.setenv("SNAKEPIT_ENDPOINTS", "memory")
    support, web = sys.modules["support"], runpy.run_path(str(project / "web.py"))
    with (
        support.agent.override(model=support.scripted_model.model),
        TestClient(web["app"], base_url="http://localhost", client=("127.0.0.1", 1)) as http,
    ):
        try:
            reply = post({"id": "1", "role": "user", "parts": [{"type": "text", "text": "Refund A17"}]})
            reply["parts"][-1]["state"], reply["parts"][-1]["approval"]["approved"] = (
                "approval-responded",
                True,
            )
            post(reply)
            http.portal.call(client.run_jobs)
            job = client.session("chat-ann/c").with_options(principal="staff-eve").job("refund-A17")
            [question] = http.portal.call(job.status).questions
            http.portal.call(job.answer, question.id, True)
            http.portal.call(client.run_jobs)
            assert http.get("/api/refunds/c").json()[0]["status"] == "paid, approved by staff-eve"
        finally:
            http.portal.call(client.close)


@examples_of(AGENTS, "Agents in workflows")
def test_a_workflow_asks_and_delegates(examples, offline, connect, capsys):
    client, guide = connect(*examples)
    session = client.create_session("s")
    with guide.lead.override(model=TestModel()), guide.clerk.override(model=TestModel()):
        job = session.submit("support", request="Go")
        answer(job, session, True)
        assert "refund" in job.result()
    assert capsys.readouterr().out.count("refund a ") == 1


def test_the_recipe_takes_a_follow_up(offline, connect):
    client, recipe = connect(*read("docs/guides/recipes.md", "Run agents"))
    session = client.create_session("s")
    with recipe.agent.override(model=TestModel()):
        for text in ("one", "two"):
            client.call("send", session, text=text)
        client.run_jobs()
    [turn] = session["history"]
    assert turn[0]["parts"][0]["content"] == ["one", "two"]


def test_the_workflow_example_pays_once(offline, example):
    with testing.connect(project=example("workflow_agent")) as client:
        session, module = client.create_session("s"), sys.modules["assistant"]
        model = module.scripted_model.model
        with module.assistant.override(model=model), module.clerk.override(model=model):
            client.call("send", session, message_id="1", text="Refund A17")
            client.run_jobs()
            [job] = session.jobs(asking=True)
            answer(session.job(job.name), session, True)
            client.run_jobs()
        assert [payment["order"] for payment in session["payments"]] == ["A17"]


@examples_of(FRAMEWORKS, "LangGraph")
def test_langgraph_streams_and_asks(examples, offline, connect):
    class Asking(GenericFakeChatModel):
        async def ainvoke(self, messages, *rest, **options):
            if messages[-1].content == "Refund":
                assert interrupt("Refund?") is True
            return await super().ainvoke(messages, *rest, **options)

    client, guide = connect(*examples)
    guide.model = Asking(messages=iter(["Hello there", "Refunded"]))
    session = client.create_session("sealed:s", subject="ann")
    assert list(client.stream("turn", session, content="Hi")) == ["Hello", " ", "there"]
    job = session.submit("support", text="Refund")
    client.run_jobs()
    assert answer(job, session, True) == "Refund?"
    assert job.result() == "Refunded"
    client.erase_subject("ann")
    session.delete_session()
    assert list(client.sessions()) == []


@examples_of(FRAMEWORKS, "OpenAI Agents SDK")
def test_the_agents_sdk_streams_and_asks(examples, offline, connect, capsys):
    client, guide = connect(*examples)
    rounds = [[function_call("refund", {"order": "A17"}, call_id="c")], [assistant_message("Refunded")]]
    session, guide.agent.model = client.create_session("s"), ScriptedModel(rounds)
    [pending] = client.call("turn", session, content="Refund A17").value["interrupts"]
    assert "".join(client.stream("turn", session, content=True, interrupt_id=pending["id"])) == "Refunded"

    guide.agent.model = ScriptedModel(rounds)
    job = session.submit("support", request="Refund A17")
    assert answer(job, session, True) == pending["value"] == {"tool": "refund", "arguments": {"order": "A17"}}
    assert job.result() == session["chat"][-1]["text"] == "Refunded"


@pytest.mark.parametrize("place", ["memory", pytest.param("node", marks=needs_nodes)])
@examples_of(TENANTS)
def test_the_life_of_two_tenants(examples, place, connect, tmp_path, monkeypatch, request):
    blocks = [block for block in examples if block.language == "py"]
    [schedule] = [block.text for block in examples if block.language == "toml"]
    (files := tmp_path / "files").mkdir()
    client, guide = connect(*blocks, settings=f'env.FILES = "{files}"\n{schedule}')
    if place == "node":
        cluster = local_cluster(project=tmp_path, workers=1)
        client = cluster.__enter__().connect(timeout_s=WAIT_S)
        request.addfinalizer(lambda: (client.close(), cluster.__exit__(None, None, None)))

    def run_nightly():
        client.submit("nightly").result()
        getattr(client, "run_jobs", lambda: None)()
        wait_until(lambda: not list(client.jobs(tool="report", state="open")))

    libraries = {tenant: guide.open_session(client, tenant, "library", "user-1") for tenant in (4, 42, 5)}
    chat = guide.open_session(client, 4, "chat/a/library", "user-1")
    for library in libraries.values():
        guide.upload(library, b"three secret words").result()
    # As if its deletion had failed halfway.
    client.erase_subject("tenant-5")
    for _ in range(2):
        run_nightly()
    assert (libraries[4]["words"], libraries[42]["words"], "words" in chat) == (3, 3, False)
    assert len(list(libraries[4].jobs(tool="report"))) == 1

    for tenant in (4, 4, 5, 99):
        guide.delete_tenant(client, tenant)
    assert [it.id for it in client.sessions("sealed:*")] == [libraries[42].id]
    assert [it.name for it in files.iterdir()] == ["tenant-42"]
    with pytest.raises(errors.Refused, match="erased"):
        guide.open_session(client, 4, "library", "user-1")
