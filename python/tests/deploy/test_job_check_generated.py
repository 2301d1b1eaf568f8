"""Random changes to random open workflows: a deploy's verdict equals what happens when each job wakes."""

from __future__ import annotations

import os
import random
import signal
from collections import Counter
from dataclasses import dataclass, replace
from pathlib import Path

from snakepit import Job
from tests.deploy.open_jobs import SECRET, is_blocked, project, sealed, wait_until_suspended
from tests.deploy.projects import Deployer, fails, read_until, succeeds
from tests.deploy.test_deploy import running
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, eventually, wait_until

pytestmark = needs_nodes

SEED = int(os.environ.get("SNAKEPIT_SEED", "1"))
WORKFLOWS = 30
# The numbers are filled in at random. `AWAIT` disappears in a sync workflow.
STATEMENTS = (
    "total += AWAIT NAME_pay(total, {})",
    "total += AWAIT NAME_ship(NAME_Order(card, {}))",
    "total += (AWAIT NAME_find({})).size",
    "total += {} * AWAIT session.pop_last('stock')",
    "AWAIT session.set('status', 'state {}')",
    "SLEEP(0.00{})",
    "for word in {{'red', 'green', 'blue', '{}'}}: AWAIT NAME_pay(len(word), 0)",
    "if total % 2: AWAIT NAME_pay({}, 1)",
)
DEFINITIONS = """
@dataclasses.dataclass
class NAME_Order:
    card: str
    size: int
    FIELD
@step
ASYNC def NAME_pay(total: int, fee: int) -> int:
    effect("pay")
    return fee
@step
ASYNC def NAME_ship(order: NAME_Order) -> int:
    return order.size
@step
ASYNC def NAME_find(size: int) -> NAME_Order:
    return NAME_Order("", size)
@workflow
ASYNC def NAME(session: SESSION, card: str, pause: int, total: int = START):
"""
EDITS = (
    ("FIELD", "gift: bool = False"),
    ("START", "2"),
    ("_pay", "_bill"),
    ("card: str, pause", "card: int, pause"),
    ("fee: int)", "fee: int, tip: int = 0)"),
    ("", ""),
)
# Its replay waits as long as a test holds its node.
HELD = """
@workflow
def held(session: Session):
    while (FOLDER / os.environ["SNAKEPIT_NODE_ID"]).exists():
        time.sleep(0.02)
    sleep(3600)
"""


@dataclass(frozen=True)
class Program:
    """A workflow whose jobs wait after the statement that their argument `pause` selects."""

    name: str
    is_async: bool
    statements: tuple[str, ...]
    edit: tuple[str, str] = ("", "")

    def source(self) -> str:
        text = DEFINITIONS
        for index, statement in enumerate(self.statements):
            text += (
                f"    {statement}\n    if pause == {index}: AWAIT session.wait_for('go', timeout_s=3600)\n"
            )
        text = text.replace(*self.edit).replace("NAME", self.name).replace("FIELD", "").replace("START", "1")
        text = text.replace("SLEEP", "await asyncio.sleep" if self.is_async else "sleep")
        words = ("async ", "await ", "AsyncSession") if self.is_async else ("", "", "Session")
        for placeholder, word in zip(("ASYNC ", "AWAIT ", "SESSION"), words, strict=True):
            text = text.replace(placeholder, word)
        return text


def statement(rng: random.Random) -> str:
    return rng.choice(STATEMENTS).format(rng.randint(1, 9))


def change(program: Program, rng: random.Random) -> Program:
    if rng.random() < 0.4:
        return replace(program, edit=rng.choice(EDITS))
    statements = list(program.statements)
    index = rng.randrange(len(statements))
    old = statements[index]
    new = statement(rng)
    guarded = f"if changed('new'):\n        {new}\n    {old}"
    statements[index] = rng.choice(["pass", new, f"{new}\n    {old}", guarded])
    return replace(program, statements=tuple(statements))


def has_reached_its_pause(job: Job) -> None:
    assert "waits for a variable" in job.status().reason, job.status()


def test_the_verdict_equals_the_outcome(tmp_path: Path) -> None:
    print(f"SNAKEPIT_SEED={SEED}")
    rng = random.Random(SEED)
    programs = [
        Program(f"flow{number}", rng.random() < 0.5, tuple(statement(rng) for _ in range(4)))
        for number in range(WORKFLOWS)
    ]
    before = HELD + "".join(program.source() for program in programs)
    after = HELD + "".join(change(program, rng).source() for program in programs)
    for name, fault in [("hangs", "time.sleep(3600)"), ("crashes", "os._exit(1)")]:
        before += f"@workflow\ndef {name}(session: Session): sleep(3600)\n"
        after += f"@workflow\ndef {name}(session: Session): {fault}\n"

    deployer = Deployer(tmp_path)
    with running(deployer, 3) as cluster, cluster.connect() as client:
        deployer.deploy(project(before))
        jobs = []
        for program in programs:
            for pause in rng.sample(range(4), 2):
                name = f"{program.name}-{pause}"
                is_sealed = rng.random() < 0.5
                session = sealed(client, name) if is_sealed else client.create_session(name)
                session.extend("stock", list(range(9)))
                session["status"] = "new"
                jobs.append((program.name, session, session.submit(program.name, card=SECRET, pause=pause)))
        other = client.create_session("other")
        wait_until_suspended([other.submit(name) for name in ("held", "hangs", "crashes")])
        for *_, job in jobs:
            eventually(lambda job=job: has_reached_its_pause(job))
        payments = (tmp_path / "holds/effects").read_text()

        # Node 1 both leads and checks when it dies.
        deployer.ask("cluster", "transfer", "1")
        deployer.hold(1)
        deploy = deployer.begin(project(after), "--force")
        read_until(deploy, "node 1: checking")
        cluster.kill(1)
        findings = succeeds(deploy)["job_findings"]
        assert (tmp_path / "holds/effects").read_text() == payments
        assert SECRET not in str(findings)
        unchecked = {it["tool"]: it["cause"] for it in findings if it["effect"] not in ("block", "new_path")}
        assert unchecked == {
            "hangs": "the replay took more than 10 s, unlike with the current release",
            "crashes": "the worker crashed during the replay, unlike with the current release",
        }

        for _, session, _ in jobs:
            session["go"] = True
        for *_, job in jobs:
            wait_until(lambda job=job: is_blocked(job) or job.status().state == "succeeded")
        predicted: Counter[str] = Counter()
        for finding in findings:
            if finding["effect"] == "block":
                predicted[finding["tool"]] += finding["count"]
                assert is_blocked(client.job(finding["example"]))
        assert predicted == Counter(name for name, _, job in jobs if is_blocked(job))
        print(f"{predicted.total()} of {len(jobs)} jobs blocked")
        assert 0 < predicted.total() < len(jobs)


def test_jobs_that_the_check_missed_block_soon(tmp_path: Path) -> None:
    before = """
def initialize():
    while (FOLDER / os.environ["SNAKEPIT_NODE_ID"]).exists():
        time.sleep(0.02)
@step
def charge(hold: str):
    while (FOLDER / hold).exists():
        time.sleep(0.02)
@workflow
def fulfil(session: Session, hold: str = "nothing"):
    charge(hold)
    sleep(86400)
@workflow
def remind(session: Session):
    sleep(86400)
"""
    deployer = Deployer(tmp_path)
    with running(deployer, 3) as cluster, cluster.connect() as client:
        deployer.deploy(project(before))
        session = sealed(client, "ann")
        holds = [deployer.hold(node) for node in (1, 2, 3)]
        payment = tmp_path / "holds/payment"
        payment.touch()
        deploy = deployer.begin(project(before.replace("charge", "bill")))
        for _ in range(3):
            read_until(deploy, "starting workers, 0 of")
        harmless = session.submit("remind")
        during = session.submit("fulfil")
        after = session.submit("fulfil", hold=payment.name)
        wait_until_suspended([harmless, during])
        wait_until(lambda: after.status().state == "running")
        for hold in holds:
            hold.unlink()
        assert succeeds(deploy)["job_findings"] == []
        payment.unlink()
        wait_until(lambda: is_blocked(during) and is_blocked(after), 60 + WAIT_S)
        wait_until_suspended([harmless])

        # The protection doesn't depend on the node whose turn it is to check.
        deployer.endpoints = cluster.endpoints[1:]
        deployer.ask("cluster", "transfer", "2")
        os.kill(cluster.pids[0], signal.SIGSTOP)
        try:
            printed = fails(deployer.begin(project(before.replace("remind", "nudge"))))
        finally:
            cluster.kill(1)
        assert "1 job of remind would never run" in printed
