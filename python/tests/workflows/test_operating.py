"""Workflows on real nodes, through deploys, restores, limits and permissions."""

import contextlib
import json

import pytest

from snakepit import connect
from snakepit._local import _ports
from snakepit.errors import Refused
from tests.api.client import Api
from tests.deploy.projects import Deployer
from tests.deploy.test_deploy import running
from tests.jobs import nodes
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import metric, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

TOOLS = """
from snakepit import Session, durable, step, workflow

@step
def charge(path, amount):
    with open(path, "a") as file:
        print(amount, file=file)

@{decorator}
def order(session: Session, path: str, approvers: int = 0):
    charge(path, {amount})
    if approvers:
        return session.ask({amount}, by=[f"staff-{{n}}" for n in range(approvers)], timeout_s=3600).by
    return session.wait_for("go", timeout_s=3600)
"""


def project(amount=40, decorator="workflow"):
    return {
        "pyproject.toml": '[project]\nname = "app"\n[tool.snakepit]\nadapter = "app"\nsize = 1\n',
        "app.py": TOOLS.format(amount=amount, decorator=decorator),
    }


class Shop:
    def __init__(self, deployer, cluster, client):
        self.deployer = deployer
        self.cluster = cluster
        self.session = client.create_session("shop")
        self.charges = deployer.folder / "charges"

    def order(self, **arguments):
        job = self.session.submit("order", path=str(self.charges), **arguments)
        wait_until(lambda: job.status().state == "waiting")
        return job


@pytest.fixture
def shop(tmp_path):
    """Every test charges exactly once."""
    deployer = Deployer(tmp_path)
    snakepit("cluster", "keygen", str(tmp_path / "node.key"))
    deployer.node_environment["SNAKEPIT_NODE__KEY"] = str(tmp_path / "node.key")
    with running(deployer, 1) as cluster, cluster.connect(timeout_s=WAIT_S) as client:
        shop = Shop(deployer, cluster, client)
        yield shop
        assert shop.charges.read_text() == "40\n"


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        (project(), project(400), "recorded step charge .* other arguments"),
        (project(), project(decorator="durable"), "no longer a @workflow"),
        (project(decorator="durable"), project(), "now a @workflow"),
    ],
    ids=["arguments", "to_durable", "from_durable"],
)
def test_a_deploy_blocks_a_job_and_a_rollback_resumes_it(shop, old, new, reason):
    shop.deployer.deploy(old)
    job = shop.order()
    shop.deployer.deploy(new, "--force")
    shop.session["go"] = 7
    with pytest.raises(Refused, match=reason):
        job.result()
    report, _ = shop.deployer.start("doctor").communicate()
    assert job.id in report
    assert "roll back" in report
    wait_until(lambda: metric(shop.cluster, "snakepit_workflows_blocked") == 1)
    shop.deployer.ask("release", "rollback")
    assert nodes.state_at_end(job) == "succeeded"


def test_an_open_question_survives_a_restore(shop, tmp_path):
    deployer = shop.deployer
    release = deployer.deploy(project())
    job = shop.order(approvers=1)
    deployer.ask("backup", str(tmp_path / "backup"))
    restored = ["--dir", str(tmp_path / "restored")]
    with contextlib.ExitStack() as stack:
        port = _ports.reserve_base(1, stack)
        stack.callback(lambda: deployer.start("cluster", "down", *restored).communicate())
        options = ["--from", str(tmp_path / "backup"), "--base-port", str(port), "--nodes", "1", "--detach"]
        deployer.endpoints = []
        deployer.ask("cluster", "up", *restored, *options, "--workers", "1")
        deployer.endpoints = [f"127.0.0.1:{port}"]
        deployer.ask("job", "resume")
        [question] = deployer.ask("job", "ls", "--state", "asking", "--principal", "staff-0")
        deployer.ask("job", "answer", job.id, str(question["id"]), "true", "--principal", "staff-0")
        assert stack.enter_context(connect(deployer.endpoints)).job(job.id).result() == "staff-0"
        charge, ask = deployer.ask("job", "show", job.id)["steps"]
        assert (json.loads(charge["arguments"])["amount"], charge["code"]) == (40, release)
        assert (ask["arguments"], ask["by"], ask["result"]) == ("40", "staff-0", "true")


def test_only_matching_users_see_and_answer_a_question_over_http(shop):
    shop.deployer.deploy(project())
    job = shop.order(approvers=1)
    staff, customer = (Api.of(shop.cluster).as_user(shop.cluster, name) for name in ("staff-0", "ann"))
    assert customer.all("jobs", state="asking") == []
    assert "questions" not in customer("GET job", id=job.id)
    [listed] = staff.all("jobs", state="asking", arguments="true")
    assert str(shop.charges) not in json.dumps(listed)
    answer = {"question": listed["questions"][0]["id"], "value": True}
    customer.problem(403, "POST job/answer", answer, id=job.id)
    for _ in range(2):
        staff.having(idempotency_key="click")("POST job/answer", answer, id=job.id)
    staff.problem(409, "POST job/answer", answer, id=job.id)
    assert job.result() == "staff-0"


def test_a_wait_past_a_limit_does_not_repeat_the_step_before_it(shop):
    shop.deployer.deploy(project())
    job = shop.order(approvers=17)
    with pytest.raises(Refused, match="the limit is 16"):
        job.retry().result()
    assert job.status().attempt == 2
