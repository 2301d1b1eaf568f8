"""What the deploy check says about the results that the steps of open jobs have stored."""

from __future__ import annotations

import re
from pathlib import Path

from tests.deploy.open_jobs import SECRET, project, sealed, wait_until_suspended
from tests.deploy.projects import Deployer, fails, succeeds
from tests.deploy.test_deploy import running
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S

pytestmark = needs_nodes

JOB = """
@dataclasses.dataclass
class NAME_Receipt:
    card: str
    cents: int
@step
def NAME_pay(card: str):
    return {card: [NAME_Receipt(card, 40)]}
@KIND
def NAME(session: Session, card: str):
    [receipt] = NAME_pay(card)[card]
    session.wait_for("go", timeout_s=3600)
    return receipt
"""
CHANGES = {
    "removed": ("    cents: int\n", ""),
    "required": ("cents: int", "cents: int; tax: int"),
    "moved": ("_Receipt", "_Bill"),
    "defaulted": ("cents: int", "cents: int; tax: int = 7"),
}
KINDS = {"workflow": "would block", "durable": "would fail"}

STEPS = """
import decimal, enum, typing
class Status(enum.Enum):
    PAID = "paid"
@dataclasses.dataclass
class Receipt:
    status: Status
    extra: typing.Any = None
@step
def bare(): return Status.PAID
@step
def in_dict() -> dict | None: return {"price": decimal.Decimal(25)}
@step
def in_field() -> list[Receipt]: return [Receipt(Status.PAID, (1, 2))]
@step
def annotated() -> dict[str, Receipt] | None: return {"a": Receipt(Status.PAID)}
@step
def nothing(): return effect("nothing")
@step
def literal(): return {"text": f"{Status.PAID}", "count": len(Status)}
@step(each_call=True)
def exact(): return Status.PAID

def run(session):
    for function in (bare, in_dict, in_field, annotated, nothing, literal, exact):
        function()
    session.wait_for("go", timeout_s=3600)
@workflow
def flow(session: Session): run(session)
@durable
def job(session: Session): run(session)
"""


def release(*changed: str) -> dict[str, str | bytes]:
    codes = {name: JOB.replace(*CHANGES[name]) if name in changed else JOB for name in CHANGES}
    parts = (
        code.replace("KIND", kind).replace("NAME", f"{name}_{kind}")
        for name, code in codes.items()
        for kind in KINDS
    )
    return project("".join(parts))


def test_a_result_that_no_longer_loads_is_named_with_its_step_and_class(tmp_path: Path) -> None:
    deployer = Deployer(tmp_path)
    with running(deployer, 1) as cluster, cluster.connect() as client:
        deployer.deploy(release())
        session = sealed(client, "ann")
        tools = [f"{name}_{kind}" for name in CHANGES for kind in KINDS]
        jobs = {tool: session.submit(tool, card=SECRET) for tool in tools}
        wait_until_suspended(jobs.values())

        printed = fails(deployer.begin(release(*CHANGES)))
        assert SECRET not in printed
        for kind, effect in KINDS.items():
            for tool in (f"{name}_{kind}" for name in ("removed", "required", "moved")):
                finding = rf"of {tool} {effect}, .* step (app\.)?{tool}_pay .* class (app:)?{tool}_Receipt\b"
                assert re.search(finding, printed), f"{tool}\n{printed}"

        succeeds(deployer.begin(release("defaulted")))
        session["go"] = True
        for kind in KINDS:
            assert jobs[f"defaulted_{kind}"].result(WAIT_S) == {"card": SECRET, "cents": 40, "tax": 7}


def test_steps_whose_types_differ_in_new_jobs_are_named(tmp_path: Path) -> None:
    deployer = Deployer(tmp_path)
    deployer.node_environment["SNAKEPIT_RAFT__MACHINE_VERSION_MAX"] = "17"
    with running(deployer, 1) as cluster, cluster.connect() as client:
        deployer.deploy(project(STEPS))
        session = client.create_session("shop")
        wait_until_suspended([session.submit("flow"), session.submit("job")])
        result = succeeds(deployer.begin(project(STEPS + "# changed"), "--strict"))
    findings = (it for it in result["job_findings"] if it["effect"] == "new_types")
    assert {it["tool"]: it["cause"].rpartition(": ")[2] for it in findings} == {
        "flow": "bare, in_dict, in_field",
        "job": "app.bare, app.in_dict, app.in_field",
    }
    assert result["job_coverage"]["total"] == 2
