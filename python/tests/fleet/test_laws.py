"""Generated sequences of operations on a fleet under load, checked against a ledger of outside effects."""

from __future__ import annotations

import itertools
import os
import random
import signal
import time
from collections import Counter, defaultdict
from pathlib import Path

import pytest

from snakepit import Job
from tests.fleet.site import NEW_TOOLS, TOOLS, Effect, Site, Worker, running
from tests.jobs.nodes import ROUNDS
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes

SEED = int(os.environ.get("SNAKEPIT_SEED", "1"))
SLOTS = 3
GRACEFUL = ("start", "stop", "stop_all", "update", "restart_node", "freeze")


class Operator:
    """Changes the fleet while jobs arrive. Some worker has the new code whenever a job needs it."""

    def __init__(self, site: Site, seed: int) -> None:
        self.site, self.random = site, random.Random(seed)
        self.images = [site.project(source, f"slots = {SLOTS}") for source in (TOOLS, NEW_TOOLS)]
        self.image = 0
        self.serving: dict[Worker, int] = {}
        self.kills = 0
        self.jobs: dict[str, Job] = {}
        self.sessions = [site.new_session() for _ in range(2)]
        self._numbers = itertools.count()

    def submit(self) -> None:
        for _ in range(6):
            name, seconds = f"work-{next(self._numbers)}", self.random.uniform(0, 0.6)
            self.jobs[name] = self.site.client.submit("work", name=name, seconds=seconds)
        for number, session in enumerate(self.sessions):
            name = f"turn{number}-{next(self._numbers)}"
            self.jobs[name] = session.submit("in_turn", name=name, seconds=0.2)
        name, session = f"order-{next(self._numbers)}", self.site.new_session()
        self.jobs[name] = session.submit("order", name=name)
        session["go"] = True

    def start(self) -> None:
        self.serving[self.site.start(self.images[self.image])] = self.image

    def stop(self, number: int = signal.SIGTERM) -> None:
        if self.serving:
            worker = self.random.choice(list(self.serving))
            del self.serving[worker]
            worker.signal(number)

    def stop_all(self) -> None:
        while self.serving:
            self.stop()

    def kill(self) -> None:
        self.kills += bool(self.serving)
        self.stop(signal.SIGKILL)

    def freeze(self) -> None:
        for worker in list(self.serving)[:1]:
            worker.signal(signal.SIGSTOP)
            self.submit()
            time.sleep(self.random.uniform(1, 7))
            worker.signal(signal.SIGCONT)

    def update(self) -> None:
        """Every second one is a rollback. Meanwhile, jobs with the new parameter arrive."""
        self.start()
        self.image = 1 - self.image
        self.start()
        self.submit()
        mails = [self.site.client.submit("mail", to="x", lang="de", pool="shop") for _ in range(4)]
        assert [job.result(120) for job in mails] == ["x"] * 4
        for worker in [it for it, image in self.serving.items() if image != self.image]:
            del self.serving[worker]
            worker.signal(signal.SIGTERM)

    def restart_node(self) -> None:
        self.site.stop_node(node := self.random.randint(1, 3))
        self.site.cluster.start(node)


def check_overlaps(effects: list[Effect], interrupted: set[str]) -> None:
    by_worker, by_session = Counter[int](), Counter[str]()
    for effect in sorted(it for it in effects if it.event in ("begin", "end") and it.name not in interrupted):
        change, kind = 1 if effect.event == "begin" else -1, effect.name.partition("-")[0]
        by_worker[effect.pid] += change
        by_session[kind] += change
        assert by_worker[effect.pid] <= SLOTS, effect
        assert kind == "work" or by_session[kind] <= 1, effect


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", range(SEED, SEED + ROUNDS))
@pytest.mark.parametrize("operations", [GRACEFUL, (*GRACEFUL, "kill", "kill")], ids=["graceful", "kills"])
def test_jobs_run_once(tmp_path: Path, seed: int, operations: tuple[str, ...]) -> None:
    print(f"SNAKEPIT_SEED={seed}")
    with running(tmp_path) as site:
        site.add_fleet()
        operator = Operator(site, seed)
        operator.start()
        site.wait_for_tool("work")
        for name in operator.random.sample(2 * operations, 2 * len(operations)):
            print(name, flush=True)
            operator.submit()
            getattr(operator, name)()
        # Only the new code can replay every workflow.
        operator.image = 1
        operator.start()
        wait_until(lambda: not list(site.client.jobs(state="open")), 180)
        failed = {
            name: it.reason
            for name, job in operator.jobs.items()
            if (it := job.status()).state != "succeeded"
        }
        effects = site.effects()

    assert len(failed) <= operator.kills * SLOTS, failed
    assert all("disconnected" in reason for reason in failed.values()), failed
    events = defaultdict(list)
    for effect in effects:
        events[effect.name].append(effect.event)
    for name in operator.jobs:
        if name in failed:
            assert events[name] in ([], ["begin"], ["begin", "end"]), name
        elif not name.startswith("order"):
            assert events[name] == ["begin", "end"], name
        else:
            # A kill repeats the step that it interrupts.
            steps = list(dict.fromkeys(events[name])) if operator.kills else events[name]
            assert steps in (["pay", "ship"], ["thanks", "pay", "ship"]), name
    check_overlaps(effects, set(failed))
