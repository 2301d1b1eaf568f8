"""Applies each hint of the deploy check literally. Every open job must then have each effect once."""

from __future__ import annotations

import re
import sysconfig
from collections.abc import Callable
from dataclasses import dataclass

from snakepit import Client
from tests.deploy import test_job_check
from tests.deploy.open_jobs import is_blocked, project, wait_until_suspended
from tests.deploy.projects import Deployer, fails, succeeds
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes
deployer = test_job_check.deployer
client = test_job_check.client

FLOW = """
@dataclasses.dataclass
class NAME_Receipt:
    cents: int
@step
def NAME_pay(seller: str, amount: int = 40) -> NAME_Receipt:
    effect(f"NAME {seller} {amount}")
    return NAME_Receipt(amount)
@step
def NAME_new():
    effect("NAME new")
@workflow
def NAME(session: Session, order: dict):
    sellers = "ba"
    NAME_pay(sellers[0], 40)
    session.wait_for("go", timeout_s=3600)
    NAME_pay(sellers[1], 40)
"""
DURABLE = FLOW.replace("@workflow", "@durable")
QUEUED = """
import pydantic
class NAME_Order(pydantic.BaseModel):
    cents: int = 0
@tool
def NAME(order: NAME_Order):
    for seller in "ba":
        effect(f"NAME {seller} {order.cents}")
"""
START = 'sellers = "ba"'
WAIT = 'session.wait_for("go", timeout_s=3600)'


@dataclass(frozen=True)
class Case:
    """Open jobs run the code `before`. The `change` gets the `hint`, and the `remedy` follows it."""

    hint: str
    before: str
    change: str
    remedy: str


def edit(hint: str, code: str, old: str, new: str, remedy: str) -> Case:
    assert old in code
    return Case(hint, code, code.replace(old, new), code.replace(old, remedy))


def addition(hint: str, line: str) -> Case:
    """The remedy puts the new line into a step behind `changed`."""
    remedy = f'if changed("it"): step(lambda: {line}, name="added")()'
    return edit(hint, FLOW, START, f"{line}; {START}", f"{remedy}\n    {START}")


def conversion(before: str, after: str) -> Case:
    return Case("give the new one another name", before, after, before + after.replace("NAME", "NAME_2"))


CASES = {
    "reordered": edit("keep the old calls", FLOW, '"ba"', '"ab"', '"ab" if changed("it") else "ba"'),
    "step_parameter": edit("its old name", FLOW, "seller: str", "to: str", "seller: str"),
    "result_field": edit(
        "keep its old fields",
        FLOW,
        "cents: int",
        "cents: int; tax: int",
        "cents: int; tax: int = 0",
    ),
    "flow_parameter": edit(
        "keep old parameters", FLOW, "order: dict", "cart: dict", "order: dict, cart=None"
    ),
    "flow_type": edit(
        "accept the old values",
        FLOW,
        "order: dict",
        "order: list[NAME_Receipt]",
        "order: list[NAME_Receipt] | dict",
    ),
    "lost_step": edit("restore a lost @step", FLOW, "@step", "", "@step"),
    "new_effect": addition("move that into a step", "effect('NAME new')"),
    "slow": addition("put new slow work into a step", "time.sleep(3600)"),
    "both_fit": edit(
        "call a new step right after `changed`",
        FLOW,
        START,
        'sellers = "bb" if changed("it") else "ba"',
        f'{START}\n    if changed("it"): NAME_new(); sellers = "bb"',
    ),
    "demoted": conversion(FLOW, DURABLE),
    "promoted": conversion(DURABLE, FLOW),
    "removed": edit("keep it until its jobs have ended", FLOW, "@workflow", "", "@workflow"),
    "stored_step": edit("keep its name, parameters and defaults", DURABLE, "= 40", "= 50", "= 40"),
    "stored_values": edit("keep their arguments", DURABLE, '"ba"', '"ab"', '"ba"'),
    "tool_parameter": edit("keep old parameters", QUEUED, "_Order):", "_Order, fee):", "_Order, fee=0):"),
    "tool_field": edit("give new fields a default", QUEUED, "= 0", "= 0; tax: int", "= 0; tax: int = 0"),
    "renamed_field": Case(
        "keep its old name as an alias",
        QUEUED,
        QUEUED.replace("cents", "total"),
        QUEUED.replace("cents", "total").replace("= 0", '= pydantic.Field(0, alias="cents")'),
    ),
}


def release(code_of: Callable[[Case], str]) -> dict[str, str | bytes]:
    # The test's environment has pydantic.
    code = f"import sys\nsys.path.append({sysconfig.get_path('purelib')!r})\n"
    code += "".join(code_of(case).replace("NAME", name) for name, case in CASES.items())
    return project(code)


def ledger(deployer: Deployer) -> list[str]:
    return sorted((deployer.folder / "holds/effects").read_text().splitlines())


def test_each_hint_pays_every_seller_once(deployer: Deployer, client: Client) -> None:
    deployer.deploy(release(lambda it: it.before))
    session = client.create_session("shop")
    queued = [name for name, case in CASES.items() if case.before == QUEUED]
    jobs = [session.submit(name, order={"cents": 40}) for name in CASES if name not in queued]
    wait_until_suspended(jobs)
    client.pause_jobs()
    jobs += [session.submit(name, order={"cents": 40}) for name in queued]

    printed = fails(deployer.begin(release(lambda it: it.change)))
    findings = re.findall(r"jobs? of (\w+(?:, \w+)*) .*\nhint: (.*)", printed)
    hints = {name: hint for names, hint in findings for name in names.split(", ")}
    for name, case in CASES.items():
        assert case.hint in hints.get(name, ""), f"{name}\n{printed}"
    assert "1 job of both_fit will take the new path" in printed
    assert "the workflow's parameters (order)" in printed

    result = succeeds(deployer.begin(release(lambda it: it.remedy)))
    assert all(CASES[it["tool"]].before == DURABLE for it in result["job_findings"]), result
    client.resume_jobs()
    session["go"] = True
    for job in jobs:
        job.result(WAIT_S)
    assert ledger(deployer) == sorted(f"{name} {seller} 40" for name in CASES for seller in "ab")


def test_an_added_sleep_goes_behind_changed(deployer: Deployer, client: Client) -> None:
    code = FLOW.replace(WAIT, "try: sleep(3600)\n    except asyncio.CancelledError: pass")
    case = edit("put it behind", code, "try:", "sleep(60)\n    try:", 'if changed("it"): sleep(60)\n    try:')
    deployer.deploy(project(case.before))
    job = client.create_session("shop").submit("NAME", order={})
    wait_until_suspended([job])
    assert case.hint in succeeds(deployer.begin(project(case.change)))["job_findings"][0]["hint"]
    assert succeeds(deployer.begin(project(case.remedy)))["job_findings"] == []
    # Only the old sleep handles a stop.
    job.stop()
    job.result(WAIT_S)
    assert ledger(deployer) == ["NAME a 40", "NAME b 40"]


def test_a_changed_env_file_is_new_damage(deployer: Deployer, client: Client) -> None:
    settings = deployer.folder / "app.env"
    settings.write_text("SELLERS=ba")
    files = project(FLOW.replace('"ba"', 'os.environ["SELLERS"]'))
    options = ("--set", f"env_file={settings}")
    succeeds(deployer.begin(files, *options))
    session = client.create_session("shop")
    job = session.submit("NAME", order={})
    wait_until_suspended([job])

    settings.write_text("SELLERS=ab")
    printed = fails(deployer.begin(files, *options))
    assert "would block" in printed
    assert "keep the old value" in printed
    settings.write_text("SELLERS=ba")
    assert succeeds(deployer.begin(files, *options))["job_findings"] == []
    session["go"] = True
    job.result(WAIT_S)
    assert ledger(deployer) == ["NAME a 40", "NAME b 40"]


def test_a_rollback_repairs_a_forced_deploy(deployer: Deployer, client: Client) -> None:
    deployer.deploy(project(FLOW))
    session = client.create_session("shop")
    job = session.submit("NAME", order={})
    wait_until_suspended([job])
    forced = deployer.begin(project(CASES["reordered"].change), "--force")
    assert "roll back" in succeeds(forced)["job_findings"][0]["hint"]
    session["go"] = True
    wait_until(lambda: is_blocked(job))
    deployer.ask("release", "rollback")
    wait_until(lambda: job.status().state == "succeeded")
    assert ledger(deployer) == ["NAME a 40", "NAME b 40"]


def test_only_a_new_changed_that_a_job_has_passed_is_named(deployer: Deployer, client: Client) -> None:
    deployer.deploy(project(FLOW))
    wait_until_suspended([client.create_session("shop").submit("NAME", order={})])
    code = FLOW.replace(START, f'changed("early"); {START}') + '    changed("late")'
    result = succeeds(deployer.begin(project(code), "--strict"))
    [finding] = result["job_findings"]
    assert finding["effect"] == "new_path"
    assert 'past changed("early"), and both' in finding["cause"]
    assert result["job_coverage"] == {"checked": 1, "total": 1}
    assert succeeds(deployer.begin(project(code)))["job_findings"] == []
