"""A simulated cluster and outside world for the engine, driven by a seed. It can crash at every commit."""

import asyncio
import json
import random
from collections import ChainMap
from types import SimpleNamespace

from snakepit.worker._jobs._step_values import StepValues
from snakepit.worker._workflows._arguments import Arguments
from snakepit.worker._workflows._loop import ReplayLoop, timer
from snakepit.worker._workflows._model import (
    CANCELLED,
    NEVER,
    Abort,
    Entry,
    Event,
    History,
    Outcome,
    Poll,
    Rejected,
    Request,
    Retry,
    StepCall,
    Verdict,
    Wait,
)
from tests.workflows import programs
from tests.workflows.programs import Declined, Interpreter
from tests.workflows.reference import Observed, Violation

TIMEOUT_MS = 1500
KINDS = {
    "step": "step",
    "blocking": "step",
    "remote": "relay",
    "signal": "signal",
    "ask": "ask",
    "result": "jobs",
}
STEP = StepValues(lambda call, prompt: None, "step", converts=True)


def call_of(operation):
    if operation.kind == "timer":
        return ["sleep", programs.without_jitter(operation.timeout_ms)]
    return json.loads(operation.arguments)["call"]


class World:
    """An engine's `Journal` and `StepExecutor`. `crashes` has the numbers of the fatal boundaries."""

    def __init__(self, seed, crashes):
        self.dice = random.Random(seed)
        self.crashes = crashes
        self.boundaries = 0
        self.may_stop = seed % 3 == 0
        self.chance_to_stay = self.dice.choice((0, 0.7, 1))
        self.observed = Observed(release="1")
        self.clock_ms = 0
        self.position = 0
        self.variables = {}
        self.replies = {}
        self.relayed = set()
        self.stop = None
        self.last_wake = 0
        self.round = 0
        self.staged = []
        self.tries = {}
        self.is_retried = False
        # Whether timers have jitter, and whether steps ignore their prompt now and then.
        self.has_jitter = False
        self.may_ignore = False
        self.restart({})

    def restart(self, cursors):
        self.round += 1
        self.entries = []
        self.retries = {}
        self.open_waits = {}
        self.cursors = cursors

    def history(self):
        return History(
            list(self.entries),
            dict(self.retries),
            set(self.open_waits),
            self.cursors,
            self.is_retried,
            release=self.observed.release,
            began_ms=self.clock_ms,
        )

    def emit(self, kind, **fields):
        self.clock_ms += 1
        self.position += 1
        self.observed.log.append({"type": kind, "time": self.clock_ms, "position": self.position, **fields})
        return self.observed.log[-1]

    def boundary(self):
        self.boundaries += 1
        if self.boundaries not in self.crashes:
            return
        for _, event in self.staged:
            self.observed.log.remove(event)
        self.staged = []
        self.tries = {}
        self.emit("crash")
        for _ in range(self.dice.choice((0, 0, 12))):
            self.act()
        raise Abort(Verdict("interrupted"))

    # --- other people ---

    def act(self):
        self.clock_ms += self.dice.randrange(150)
        action = self.dice.choice(["a", "b", "x", "answer", "answer", "child", "child", "stop"])
        if action == "stop":
            if self.may_stop and self.entries:
                self.may_stop = False
                self.stop = self.emit("stop_request")
                self.last_wake = self.position
            return
        if action in ("answer", "child"):
            asked = [it["position"] for it in self.open_waits.values() if it["call"][0] == "ask"]
            unanswered = [
                it
                for it in (asked if action == "answer" else self.observed.children)
                if it not in self.replies
            ]
            if not unanswered:
                return
            subject = self.dice.choice(unanswered)
            self.replies[subject] = self.emit("reply", to=subject, value=self.dice.randrange(100))
        else:
            subject = action
            self.variables[action] = self.emit("write", name=action, value=self.dice.randrange(100))["value"]
        if any(subject in (wait["position"], wait["call"][1]) for wait in self.open_waits.values()):
            self.last_wake = self.position

    def resubmit(self):
        """Retry a job that has ended."""
        self.is_retried = True
        self.stop = None
        self.open_waits = {}
        self.emit("resubmit")

    def cut(self, number):
        """What `--from` adds."""
        self.stage(Entry("cut", len(self.entries) + 1, self.clock_ms, start=number), None)
        self.append(*self.staged.pop())

    def sleep_until_woken(self, verdict):
        """Wakes can be late."""
        while (
            self.last_wake <= verdict.seen and self.clock_ms < verdict.wake_ms
        ) or self.dice.random() < 0.5:
            if self.clock_ms > 1_000_000:
                raise Violation("stuck: a wake was lost")
            self.act()

    # --- the journal ---

    def now_ms(self):
        return self.clock_ms

    def stage(self, entry, operation):
        call = operation and call_of(operation)
        event = self.emit(
            entry.phase, number=entry.number, start=entry.start, call=call, deadline=entry.deadline_ms
        )
        status = entry.outcome and entry.outcome.status
        event.update(at=entry.time_ms, resumed=entry.resumed_ms, release=self.observed.release, status=status)
        entry.release = self.observed.release
        entry.has_failed = entry.kind == "step" and status == "raised"
        self.staged.append((entry, event))

    def append(self, entry, event):
        self.is_retried = False
        self.open_waits.pop(entry.start, None)
        self.retries.pop(entry.start, None)
        if entry.phase == "retry":
            self.retries[entry.start] = entry
        else:
            self.entries.append(entry)
        if entry.phase == "stop":
            self.stop = None
        elif entry.phase == "cut":
            self.retries = {}
            self.open_waits = {
                number: it for number, it in self.open_waits.items() if not 0 < entry.start <= number
            }
        elif entry.outcome is None and entry.kind in ("signal", "ask", "jobs"):
            self.open_waits[entry.number or entry.start] = event

    def flush(self, apply=None):
        if not self.staged:
            return
        self.boundary()
        if apply:
            apply()
        for entry, event in self.staged:
            self.append(entry, event)
        self.staged = []
        if self.dice.random() < 0.3:
            self.act()
        self.boundary()

    def commit(self, entry, operation, changes):
        if entry.name == "transact" and self.dice.random() < 0.2:
            self.variables["x"] = self.emit("write", name="x", value=self.dice.randrange(100))["value"]
            raise Rejected(None)
        self.stage(entry, operation)
        self.flush(changes)
        return entry

    def poll(self, waits, cursors):
        found = [
            (event, wait) for wait in waits if (event := self.find_event(wait, cursors.get(wait.call, 0)))
        ]
        events = {}
        for event, wait in sorted(found, key=lambda pair: pair[0]["position"]):
            outcome = None if events else Outcome("ok", event["value"], event["position"])
            events[wait] = Event(event["time"], event["position"], outcome)
        stop = self.stop and Event(self.stop["time"], self.stop["position"])
        return Poll(self.position, self.clock_ms, events, stop)

    def find_event(self, wait, cursor):
        start = self.open_waits[wait.number]
        kind, subject = start["call"]
        if kind == "signal":
            return next(
                (it for it in self.observed.log if it.get("name") == subject and it["position"] > cursor),
                None,
            )
        return self.replies.get(start["position"] if kind == "ask" else subject)

    # --- steps ---

    def launch(self, step):
        """An async step has its effect at some moment before it is collected."""
        self.tries[step] = self.run_step(step) if step.wake is None or self.dice.random() < 0.5 else None

    def cancel(self, step):
        if self.dice.random() < 0.7:
            self.tries[step] = self.tries[step] or CANCELLED

    def collect(self, timeout_ms):
        if self.staged:
            self.emit("effect", call="the engine waits before it has committed")
        if not self.tries or self.dice.random() < 0.3:
            self.clock_ms += timeout_ms
            self.act()
            return []
        ended = self.dice.sample(list(self.tries), self.dice.randint(1, len(self.tries)))
        return [(step, self.tries.pop(step) or self.run_step(step)) for step in ended]

    def pause(self, duration_ms):
        """The slot may be needed at any moment."""
        if self.staged:
            self.emit("effect", call="the engine pauses before it has committed")
        may_stay = self.dice.random() < self.chance_to_stay
        self.clock_ms += duration_ms if may_stay else 0
        if self.dice.random() < 0.3:
            self.act()
        return may_stay

    def run_step(self, step):
        call = call_of(step)
        key = f"{self.round}/{step.effect_key}"
        if step.kind == "relay":
            if key not in self.relayed:
                self.observed.children.append(call[1])
            self.relayed.add(key)
            return Outcome("ok")
        verdict = self.dice.choice(["ok"] * 6 + ["fails"] * 3 + ["later"])
        value = self.emit(
            "effect", start=step.number, call=call, key=key, verdict=verdict, value=self.position
        )["value"]
        if verdict != "ok":
            return Outcome(
                "raised", value, retry=Retry(450, is_polling=True) if verdict == "later" else Retry()
            )
        if not programs.writes_in_step(call):
            return Outcome("ok", value)
        return Outcome("ok", value, changes=lambda: self.write({"x": self.variables.get("x", 0) + 1}))

    # --- the workflow ---

    def write(self, values):
        for name, value in values.items():
            self.variables[name] = value
            self.observed.writes[name].append(value)

    def run_request(self, kind, *arguments):
        if kind == "get":
            return Outcome("ok", self.variables.get("y", 0))
        if kind == "child":
            return Outcome("ok", changes=lambda: self.observed.children.extend(arguments))
        draft = ChainMap({}, self.variables)
        if kind == "transact":
            try:
                result = programs.move(draft)
            except Declined as error:
                return Outcome("raised", error.code)
        else:
            name, number = arguments
            draft[name] = number if kind == "set" else draft.get(name, 0) + number
            result = None if kind == "set" else draft[name]
        return Outcome("ok", result, changes=lambda: self.write(draft.maps[0]))

    def operation(self, call, ignores_prompt):
        if call[0] == "sleep":
            return timer(call[1] / 1000)
        kind = KINDS.get(call[0], "session")
        if kind == "step":
            inputs = Arguments(STEP, (call, "prompt"), {}, ["prompt"] if ignores_prompt else [])
            retries = programs.retries_of(call)
            return StepCall(
                kind, call[0], json.dumps(inputs.forms), inputs, code=None, retries=retries, retry_delay_ms=50
            )
        identity = (kind, call[0], json.dumps({"call": call}))
        if kind == "relay":
            return StepCall(*identity, code=None, is_submit=True)
        if kind == "session":
            return Request(*identity, run=lambda: self.run_request(*call), is_submit=call[0] == "child")
        return Wait(*identity, condition=call, timeout_ms=NEVER if kind == "jobs" else TIMEOUT_MS)

    def run_attempt(self, engine, program, seen, is_async):
        self.clock_ms += 3
        # Equal concurrent calls could trade places if only one of them ignored its prompt.
        chance_to_ignore = self.may_ignore * (self.dice.randrange(2) if is_async else 0.5)
        # Releases draw different jitter, or chance would decide which of two timers gets an old entry.
        jitters = range(int(self.observed.release), programs.TICK_MS, 2)
        host = SimpleNamespace(
            now_ms=lambda: engine.now_ms,
            changed=lambda: engine.changed("it"),
            jitter_ms=lambda: self.has_jitter * self.dice.choice(jitters),
        )

        async def perform(call):
            if call[0] == "sleep" and is_async:
                return await asyncio.sleep(call[1] / 1000)
            operation = self.operation(call, self.dice.random() < chance_to_ignore)
            blocks = call[0] == "blocking" or not is_async
            outcome = engine.call(operation) if blocks else await engine.call_async(operation)
            errors = {
                "raised": Declined(code=outcome.value),
                "timeout": TimeoutError,
                "cancelled": asyncio.CancelledError,
            }
            if outcome.status in errors:
                raise errors[outcome.status]
            return outcome.value

        run = ReplayLoop(engine, None).run if is_async else programs.run_without_loop
        return engine.run(lambda: run(Interpreter(perform, host, seen).result_of(program)))
