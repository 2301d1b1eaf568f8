"""The law: dropping all events and removing the archive at any wait changes no job's result.

Only a job that needs an archived value waits. It says so, and uses neither a slot nor a retry.
"""

import contextlib
import itertools
import os
import random
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from snakepit import Client, Job, Session, connect
from snakepit._local import _ports
from snakepit.errors import Denied
from tests.deploy.test_without_old_events import LOCAL_BYTES, lose_old_events
from tests.jobs.nodes import pool_of
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, eventually, wait_until
from tests.workflows import archive_tools

pytestmark = needs_nodes

SEED = int(os.environ.get("SNAKEPIT_SEED", "0"))
PROGRAMS = int(os.environ.get("SNAKEPIT_PROGRAMS", "12"))
# Only longer runs wait up to a minute for a cron job and a declared schedule to start.
WITH_CRON = "SNAKEPIT_ROUNDS" in os.environ

# The operations that wait for the test. Before its signal, "noisy" gets a null and somebody else's value.
WAITS = ["signal", "noisy", "inbox", "ask"]
# The operations that read a value from the job's beginning, which no node keeps. "buried" is the first of too
# many versions. Only for a workflow, nodes keep an "early" signal.
ARCHIVED = ["buried", "history", "stranger", "remote"]
VERSIONS_KEPT = 64
KINDS = {
    "as_workflow": [*WAITS, "step", "child", "dependency", "early", "deleted", *ARCHIVED],
    "as_job": ["signal", "noisy", "step", "child", "dependency", "early", "history", "stranger"],
    "as_unrepeatable_job": ["signal", "noisy", "step", "early"],
}


def bury(session: Session, name: str, value: object) -> None:
    for version in [value, *[None] * (VERSIONS_KEPT + 1)]:
        session.put(name, version)


def is_postponed(job: Job) -> bool:
    status = job.status()
    return status.state == "waiting" and status.reason.startswith("waits for archived events")


class Trial:
    """One job, which loses its events at the wait `cut`. Each operation must return its own number."""

    def __init__(self, client: Client, file: Path, tool: str, program: list[str], cut: int) -> None:
        self.file, self.program, self.cut = file, program, cut
        self.name = f"{file.name}: {tool} {program}, cut at {cut}"
        subject = "someone" if int(file.name) % 2 else ""
        self.session = client.create_session(f"{'sealed:' if subject else ''}s{file.name}", subject=subject)
        self.staff = self.session.with_options(principal="staff-eve")
        self.waits = [number for number, kind in enumerate(program) if kind in WAITS]
        # Without a journal, every attempt repeats the earlier reads.
        remaining = program[cut:] if tool == "as_workflow" else program
        lost = "buried" if tool == "as_workflow" else "early"
        self.may_wait = any(kind in [*ARCHIVED, lost] for kind in remaining)
        self.must_wait = lost in program[cut:]
        file.touch()
        # Another variable is deleted before the submit, after it, or never.
        self.session["cart"] = "book"
        if int(file.name) % 3 == 0:
            del self.session["cart"]
        for number in self.numbers("history"):
            self.staff.put(f"v{number}", number)
        for number in self.numbers("buried"):
            bury(self.staff, f"v{number}", number)
        for number in self.numbers("dependency", "stranger"):
            self.session.submit("child", number=number, job_name=f"{program[number]}-{number}")
        for number in self.numbers("remote"):
            client.session("other").submit("child", number=number, job_name=f"{file.name}-{number}")
        dependencies = [f"dependency-{number}" for number in self.numbers("dependency")]
        self.job = self.session.submit(tool, program=program, file=str(file), when_ended=dependencies)
        for number in self.numbers("early", "deleted"):
            self.staff.put(f"v{number}", number)
        for number in self.numbers("deleted"):
            del self.staff[f"v{number}"]
        if int(file.name) % 3 == 1:
            del self.session["cart"]

    def numbers(self, *kinds: str) -> list[int]:
        return [number for number, kind in enumerate(self.program) if kind in kinds]

    def reach(self, number: int | None, *, may_wait: bool) -> bool:
        """Wait until the job is at a wait, or with None at its end. False if it waits for the archive."""

        def check() -> bool:
            if may_wait and is_postponed(self.job):
                return False
            reached, status = self.session.get("reached", -1), self.job.status()
            is_there = reached == number and status.state == "waiting"
            assert is_there or (number is None and status.has_ended), f"{self.name}: {status}"
            return True

        return eventually(check)

    def advance(self, *, until: int | None = None, may_wait: bool = False) -> bool:
        while self.waits:
            number = self.waits[0]
            if not self.reach(number, may_wait=may_wait):
                return False
            kind, name = self.program[number], f"v{number}"
            if kind == "noisy" and name not in self.session:
                self.staff.put(name, None)
                self.session.put(name, -1)
                self.reach(number, may_wait=may_wait)
            if number == until:
                return True
            if kind == "ask":
                self.staff.job(self.job.name).answer(self.job.status().questions[0].id, number)
            else:
                self.staff.put("inbox" if kind == "inbox" else name, number)
            del self.waits[0]
        return self.reach(None, may_wait=may_wait)

    def check(self) -> None:
        assert self.job.result(WAIT_S) == list(range(len(self.program))), self.name
        assert list(map(int, self.file.read_text().split())) == self.numbers("step"), self.name


def programs() -> list[tuple[str, list[str], int]]:
    """Each operation alone, and then random sequences. Half of those need no archived value."""
    found = [
        (tool, [kind, kind], 1) if kind in WAITS else (tool, ["signal", kind], 0)
        for tool, kinds in KINDS.items()
        for kind in kinds
    ]
    dice = random.Random(SEED)
    for index in range(PROGRAMS):
        tool = dice.choice(["as_workflow", *KINDS])
        kinds = [kind for kind in KINDS[tool] if index % 2 or kind not in ARCHIVED]
        program = dice.choices(kinds, k=5)
        cut = dice.randrange(len(program))
        program[cut] = dice.choice([kind for kind in kinds if kind in WAITS])
        if tool == "as_job":
            # A plain job can't wait for its child, so it reads the result only after another wait.
            first = next(number for number, kind in enumerate(program) if kind in WAITS)
            program[:first] = ["step" if kind == "child" else kind for kind in program[:first]]
        found.append((tool, program, cut))
    return found


def test_losing_the_archive_at_any_wait_changes_no_result(tmp_path: Path) -> None:
    print(f"seed {SEED}")
    archive = tmp_path / "archive"
    archive.mkdir()
    snakepit("cluster", "keygen", str(tmp_path / "node.key"))
    environment = {
        "SNAKEPIT_NODE__KEY": str(tmp_path / "node.key"),
        "SNAKEPIT_ARCHIVE__URL": str(archive),
        "SNAKEPIT_ARCHIVE__INTERVAL_S": "1",
        "SNAKEPIT_ARCHIVE__LOCAL_BYTES_MAX": str(LOCAL_BYTES),
    }
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(4) as threads:
        port = _ports.reserve_base(1, stack)
        cluster = local_cluster(dir=tmp_path / "cluster", base_port=port, environment=environment)
        client = stack.enter_context(stack.enter_context(cluster).connect(timeout_s=WAIT_S))
        # There are fewer slots than jobs that wait for the archive.
        pool = pool_of(archive_tools, 1) | {"slots": 6, "concurrency": "thread"}
        if WITH_CRON:
            pool["schedules"] = {"often": {"tool": "scheduled", "cron": "* * * * *"}}
        client.put_pool("jobs", pool)
        wait_until(lambda: any(worker.state == "ready" for worker in client.workers()))
        roles = ["--role", "client", "--role", "eraser"]
        token = snakepit("user", "add", "web", *roles, "--endpoints", cluster.endpoints[0]).strip()
        web = stack.enter_context(connect(token, timeout_s=WAIT_S))
        web.create_session("sealed:account", subject="customer")

        other, cron = client.create_session("other"), client.create_session("cron")
        scheduled = [cron, client.session("schedules:jobs")] if WITH_CRON else []
        bury(other, "early", "old")
        failed = other.submit("needs_a_file", file=str(tmp_path / "input"))
        beside = other.submit("beside_a_step", file=str(tmp_path / "effect"))
        cron["paid"] = "before the run"
        if WITH_CRON:
            cron.submit("scheduled", job_name="cron", cron="* * * * *")

        def begin(index: int, case: tuple[str, list[str], int]) -> Trial:
            trial = Trial(client, tmp_path / str(index), *case)
            trial.advance(until=trial.cut)
            return trial

        trials = list(threads.map(begin, itertools.count(), programs()))
        wait_until(lambda: failed.status().state == "failed")
        if WITH_CRON:
            wait_until(lambda: any(scheduled[1].id == it.id for it in client.sessions()), 60 + WAIT_S)
            wait_until(lambda: all("started" in session for session in scheduled), 60 + WAIT_S)
        lose_old_events(cluster, client, archive)

        other["go"] = True
        for session in scheduled:
            session["paid"] = "new"
        ended = threads.map(lambda trial: trial.advance(may_wait=trial.may_wait), trials)
        for trial, has_ended in zip(trials, ended, strict=True):
            # Otherwise the events would not really be gone.
            assert not (has_ended and trial.must_wait), trial.name
        wait_until(lambda: is_postponed(beside))
        wait_until(lambda: all(session.get("received", []) == ["new"] for session in scheduled))
        (tmp_path / "input").write_text("found")
        assert failed.retry(skip_risky=True).result(WAIT_S) == "found"
        assert web.erase_subject("customer").erased
        with pytest.raises(Denied, match="somebody else created it"):
            web.erase_subject("someone")

        shutil.copytree(tmp_path / "away", archive, dirs_exist_ok=True)
        list(threads.map(Trial.advance, trials))
        for trial in trials:
            trial.check()
        assert beside.result(WAIT_S) == "old"
        assert not (tmp_path / "effect-rival").exists(), "the signal comes first, and cancels this step"
