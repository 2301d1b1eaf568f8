"""The random programs of `test_law` on three real nodes, with real threads and cancellations.

Workers and a node are killed, and a frozen node's attempts overlap their successors. Other callers cause
conflicts, programs are changed midway, jobs are retried, and half of the sessions are sealed.
"""

import contextlib
import json
import math
import os
import random
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from snakepit.errors import Refused
from tests.jobs.nodes import NODE_TIMEOUT, running
from tests.support.real_nodes import needs_nodes
from tests.workflows import programs, random_tools, reference

pytestmark = needs_nodes

FIRST_SEED = int(os.environ.get("SNAKEPIT_SEED", "0"))
PROGRAMS = int(os.environ.get("SNAKEPIT_PROGRAMS", "60"))


class Trial:
    """One job, and the people around it."""

    def __init__(self, client, folder, seed):
        self.client = client
        self.folder = folder
        self.seed = seed
        self.dice = random.Random(seed)
        self.is_async = seed % 4 > 0
        self.rounds = 2 if seed % 5 == 0 else 1
        self.program = programs.generate(self.dice, self.is_async)
        is_sealed = self.dice.random() < 0.5
        self.session = client.create_session(
            f"sealed:{seed}" if is_sealed else f"plain-{seed}", subject="someone" if is_sealed else ""
        )
        self.other = client.create_session(f"{self.session.id}-other", subject="someone" if is_sealed else "")

    def deploy(self, program):
        if self.session.id.startswith("sealed:"):
            program = programs.without_sums(program)
        (self.folder / "next").write_text(json.dumps(program))
        (self.folder / "next").replace(self.folder / "program")

    def run(self):
        self.folder.mkdir()
        self.deploy(self.program)
        tool = "async_program" if self.is_async else "sync_program"
        self.job = self.session.submit(tool, folder=str(self.folder), seen=[], rounds=self.rounds)
        staff = self.session.with_options(principal="staff-eve")
        surprise = {0: "stop", 1: "deploy" if self.rounds == 1 else ""}.get(self.seed % 3)
        is_changed = False
        deadline = time.monotonic() + 300
        retries = 2 if self.seed % 3 == 2 and self.rounds == 1 else 0
        while not (status := self.job.status()).has_ended or retries:
            assert time.monotonic() < deadline, f"seed {self.seed}: {status}"
            if status.has_ended:
                retries -= 1
                self.retry(status)
            elif status.reason.startswith("blocked"):
                assert is_changed, f"seed {self.seed}: {status.reason}"
                is_changed = False
                self.deploy(self.program)
                self.job.retry()
            elif surprise and status.reason.startswith("waits for"):
                if surprise == "stop":
                    self.job.stop()
                else:
                    is_changed = self.seed % 2 == 0
                    mutate = programs.mutate if is_changed else programs.mutate_safely
                    self.deploy(mutate(self.dice, self.program, self.is_async))
                surprise = None
            elif status.questions and self.dice.random() < 0.6:
                question = self.dice.choice(status.questions)
                with contextlib.suppress(Refused):
                    staff.job(self.job.name).answer(question.id, question.id)
            else:
                staff.put(self.dice.choice("abx"), self.dice.randrange(100))
            time.sleep(0.2)
        return self

    def retry(self, status):
        if status.state == "failed":
            self.job.retry(force=True)
            return
        kept = []
        for event in self.client.log(session=self.session.id):
            if event.kind == "JobEntryRecorded" and event.fields["phase"] == "cut":
                kept = [number for number in kept if not 0 < event.fields["start"] <= number]
            elif event.kind == "JobEntryRecorded" and event.fields["number"]:
                kept.append(event.fields["number"])
        self.job.retry(from_step=self.dice.choice(kept), force=True)

    def check(self):
        notes = [json.loads(line) for line in (self.folder / "notes").read_text().splitlines()]
        status = self.job.status()
        observed = reference.Observed(ending=["returned", status.value], release="current")
        if status.state == "cancelled":
            observed.ending = ["cancelled"]
        elif status.state == "failed":
            kind = getattr(status.error, "type", repr(status.error))
            observed.ending = ["raised", kind, status.error.tool_message if kind == "Declined" else ""]
        jobs = [*self.session.jobs(tool="child", arguments=True), *self.other.jobs(arguments=True)]
        tags = {job.name: job.arguments["tag"] for job in jobs}
        observed.children = list(tags.values())
        LogReader(self, observed, notes, tags).read(status.call_id)
        [program, *_] = [
            it["program"] for it in notes if it["type"] == "program" and it["attempt"] == status.call_id
        ]
        try:
            reference.check(
                observed, program, is_async=self.is_async, rounds=self.rounds, has_exact_clock=False
            )
        except reference.Violation as violation:
            raise AssertionError(f"seed {self.seed}: {violation}; {status.error}") from None
        return Counter(event["type"] for event in observed.log)


class LogReader:
    """Merges a session's events with the job's notes."""

    def __init__(self, trial, observed, notes, tags):
        self.trial = trial
        self.observed = observed
        self.tags = tags
        self.calls = {(it["attempt"], it["number"]): it for it in notes if it["type"] == "entry"}
        self.effects = [it for it in notes if it["type"] == "effect"]
        self.starts = {}
        self.resumed = {it["attempt"]: it["resumed"] for it in notes if it["type"] == "program"}
        session = trial.session
        self.values = {it.position: it.value for name in session.names() for it in session.history(name)}

    def add(self, event, kind, **fields):
        time_ms = round(event.time.timestamp() * 1000)
        self.observed.log.append({"type": kind, "time": time_ms, "position": event.position, **fields})

    def add_effects(self, attempt, start=None):
        """The next effect of one step, or else all remaining effects of an attempt."""
        effects = [it for it in self.effects if it["attempt"] == attempt]
        if start:
            effects = [it for it in effects if self.starts.get(it["entry_key"]) == start][:1]
        for effect in effects:
            self.effects.remove(effect)
            self.observed.log.append({**effect, "start": self.starts.get(effect["entry_key"], -1)})

    def read(self, last_attempt):
        for event in self.trial.client.log(session=self.trial.session.id):
            fields = event.fields
            if event.position in self.values and event.cause.call_id:
                self.observed.writes[fields["name"]].append(self.values[event.position])
            elif event.position in self.values:
                self.add(event, "write", name=fields["name"], value=self.values[event.position])
            elif event.kind == "JobEnded" and fields["name"] in self.tags:
                self.add(event, "reply", to=self.tags[fields["name"]], value=self.tags[fields["name"]])
            elif event.kind == "JobAnswered":
                self.add(event, "reply", to=fields["question"], value=fields["question"])
            elif event.kind == "JobStopRequested":
                self.add(event, "stop_request")
            elif event.kind == "JobEntryRecorded" and fields["phase"] != "restart":
                self.read_entry(event, fields)
            elif event.kind == "JobEntryRecorded":
                self.add(event, "finish", resumed=self.resumed[event.cause.call_id])
            elif event.kind in ("JobPostponed", "JobEnded") and fields["name"] == self.trial.job.name:
                self.add_effects(fields["call_id"])
                if fields["call_outcome"] == "lost" or "interrupted" in fields["reason"]:
                    self.add(event, "crash")
        self.add(event, "finish", resumed=self.resumed[last_attempt])

    def read_entry(self, event, fields):
        note = self.calls.get((event.cause.call_id, fields["number"]), {})
        if fields["phase"] == "start":
            self.starts[note["entry_key"]] = fields["number"]
        if fields["start"] and fields["phase"] != "cut":
            self.add_effects(event.cause.call_id, fields["start"])
        deadline = fields["deadline_ms"] or math.inf
        self.add(
            event,
            fields["phase"],
            number=fields["number"],
            start=fields["start"],
            call=note.get("call"),
            read=note.get("read"),
            deadline=deadline,
            resumed=note.get("resumed", 0),
            status=fields["outcome"],
            at=note.get("at", round(event.time.timestamp() * 1000)),
            # Workers can't tell these deploys apart, so any timer may be that of another program.
            release="unknown",
        )


def test_interrupted_workflows_equal_uninterrupted_ones(tmp_path):
    print(f"seeds from {FIRST_SEED}")
    with (
        running(3, random_tools, 1, {NODE_TIMEOUT: "3000"}, slots=8, concurrency="thread") as nodes,
        nodes.connect_without(3) as client,
        ThreadPoolExecutor(12) as threads,
    ):
        seeds = range(FIRST_SEED, FIRST_SEED + PROGRAMS)
        runs = [threads.submit(Trial(client, tmp_path / str(seed), seed).run) for seed in seeds]
        runs[0].result()
        nodes.restart(3)
        runs[PROGRAMS // 2].result()
        with nodes.frozen(3):
            time.sleep(5)
        counts = sum((run.result().check() for run in runs), Counter())
        print(dict(counts))
