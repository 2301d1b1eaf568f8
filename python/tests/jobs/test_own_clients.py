"""A tool's `connect()` finds its own cluster, and refuses to take sealed values outside the subject."""

import pytest

from snakepit import testing
from snakepit._transport._targets import find_cluster
from snakepit.errors import ToolError
from tests.jobs import subject_tools
from tests.jobs.nodes import running
from tests.jobs.test_fence_choice import home  # noqa: F401

TOOLS = ["in_function", "in_step", "in_durable", "in_async_step"]
# Whether each session is outside the subject of `sealed:ada`.
TARGETS = {None: True, "plain": True, "sealed:bob": True, "sealed:ada": False, "sealed:ada-2": False}


def create_sessions(client):
    client.create_session("plain")
    for name in ("ada", "ada-2", "bob"):
        client.create_session(f"sealed:{name}", subject=name[:3])


def is_refused(job):
    try:
        job.result()
    except ToolError as error:
        assert "outside its subject" in str(error)  # noqa: PT017
        assert job.status().attempt == 1
        return True
    return False


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    environment = {"HOME": str(tmp_path_factory.mktemp("home"))}
    with running(1, subject_tools, 1, environment, concurrency="thread", slots=4, preload=True) as nodes:
        create_sessions(nodes.client)
        yield nodes


@pytest.mark.parametrize(
    ("listens", "addresses"),
    [
        ("0.0.0.0:9001", ["127.0.0.1:9001"]),
        ("[::]:9001", ["[::1]:9001"]),
        ("127.0.0.1:7002", ["127.0.0.1:7002", "127.0.0.1:7001", "127.0.0.1:7003"]),
    ],
)
def test_the_own_node_is_only_a_default(listens, addresses, monkeypatch):
    monkeypatch.setenv("SNAKEPIT_WORKER_NODE_ADDRESS", listens)
    assert find_cluster("") == (addresses, None)
    monkeypatch.setenv("SNAKEPIT_ENDPOINTS", "other:1")
    assert find_cluster("") == (["other:1"], None)


def test_connect_reaches_the_own_node_but_not_as_the_caller(nodes):
    with nodes.cluster.connect(principal="ann") as client:
        client.call("count_visits", target="plain")
    session = nodes.client.session("plain")
    assert session["visits"] == 2
    assert "ann" not in {version.cause.principal for version in session.history("visits")}


@pytest.mark.parametrize("how", ["submit", "call"])
@pytest.mark.parametrize("tool", TOOLS)
def test_leaving_the_subject_on_a_node(nodes, tool, how):
    session = nodes.client.session("sealed:ada")
    assert {it: is_refused(session.submit(tool, how=how, target=it)) for it in TARGETS} == TARGETS
    assert "ada@example.com" not in nodes.command("worker", "logs")


@pytest.mark.parametrize("how", ["submit", "call"])
@pytest.mark.parametrize("tool", TOOLS)
def test_leaving_the_subject_in_a_unit_test(tool, how, tmp_path):
    (tmp_path / "pyproject.toml").write_text(f'[tool.snakepit]\nadapter = "{subject_tools.__name__}"')
    cases = [("plain", None, False), *(("sealed:ada", *target) for target in TARGETS.items())]
    with testing.connect(subject_tools, project=tmp_path) as client:
        create_sessions(client)
        for session, target, is_outside in cases:
            job = client.session(session).submit(tool, how=how, target=target)
            client.run_jobs(advance_s=1)
            assert is_refused(job) == is_outside
