"""Runs commands as soon as those that they need have passed, and measures them."""

from __future__ import annotations

import math
import os
import shutil
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

_printing = threading.Lock()


@dataclass(frozen=True)
class Stage:
    """A command. It `needs` earlier stages to have passed, and runs `after` others whatever their result."""

    name: str
    command: Sequence[str | Path]
    needs: Sequence[str] = ()
    after: Sequence[str] = ()
    # The output of a stage that runs beside others is printed when it ends.
    is_alone: bool = False
    variables: Mapping[str, str] = field(default_factory=dict)
    # The JUnit file that the command must write.
    report: Path | None = None
    # Whether a run that is out of time passes without it.
    is_optional: bool = False
    # A file that exists while the stage's last run has passed.
    stamp: Path | None = None


@dataclass(frozen=True)
class Result:
    """How a stage ended: "passed", "FAILED", "not run", or "postponed" for lack of time.

    `processor_s` lacks detached processes, such as many nodes. `idle_s` is the CPU time that the whole
    machine left unused meanwhile.
    """

    name: str
    outcome: str
    began_s: float = 0
    duration_s: float = 0
    processor_s: float = 0
    report: Path | None = None
    idle_s: float = 0
    exit_code: int = 0


def run(stages: Sequence[Stage], logs: Path, budget_s: float = math.inf) -> list[Result]:
    """Run the stages. After Ctrl-C, which their commands get too, no further one begins.

    An optional stage doesn't begin once a chain of optional stages before it has used up `budget_s`.
    """
    began, interrupted = time.monotonic(), threading.Event()
    results: dict[str, Future[Result]] = {}
    spent_s: dict[str, float] = {}

    def run_in_turn(stage: Stage) -> Result:
        outcomes = {name: results[name].result().outcome for name in (*stage.needs, *stage.after)}
        spent_s[stage.name] = max((spent_s[name] for name in outcomes), default=0)
        if stage.is_optional and spent_s[stage.name] >= budget_s:
            return Result(stage.name, "postponed")
        if interrupted.is_set() or any(outcomes[name] != "passed" for name in stage.needs):
            return Result(stage.name, "not run")
        if stage.stamp:
            stage.stamp.unlink(missing_ok=True)
        result = _run(stage, file_of(stage.name, logs, "log"), began)
        if stage.stamp and result.outcome == "passed":
            stage.stamp.parent.mkdir(parents=True, exist_ok=True)
            stage.stamp.touch()
        if stage.is_optional:
            spent_s[stage.name] += result.duration_s
        return result

    with ThreadPoolExecutor(len(stages)) as threads:
        try:
            for stage in stages:
                results[stage.name] = threads.submit(run_in_turn, stage)
            return [result.result() for result in results.values()]
        finally:
            interrupted.set()


def last_passed(stage: Stage) -> float:
    """When the stage last ran, or 0 if it didn't pass then."""
    return stage.stamp.stat().st_mtime if stage.stamp and stage.stamp.exists() else 0


def file_of(name: str, folder: Path, extension: str) -> Path:
    """A file that belongs to the stage with this name."""
    return folder / f"{name.replace(' ', '-')}.{extension}"


def _run(stage: Stage, log: Path, origin: float) -> Result:
    began, idle_before_s = time.monotonic(), _idle_s()
    _print(f"==== {stage.name} begins" + ("" if stage.is_alone else f"; its output goes to {log}"))
    environment = {**os.environ, **stage.variables}
    if stage.report:
        stage.report.unlink(missing_ok=True)
    if stage.is_alone:
        process = subprocess.Popen(stage.command, env=environment)
    else:
        with log.open("w") as file:
            process = subprocess.Popen(
                stage.command, env=environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    report = None
    if stage.report and stage.report.exists():
        # The next stage may write the same file.
        report = Path(shutil.move(stage.report, log.with_suffix(".xml")))
    has_failed = process.returncode != 0 or (stage.report and not report)
    outcome, duration_s = "FAILED" if has_failed else "passed", time.monotonic() - began
    output = "" if stage.is_alone else f"==== output of {stage.name}\n{log.read_text(errors='replace')}"
    _print(f"{output}==== {stage.name} {outcome} after {duration_s:.0f} s")
    processor_s, idle_s = usage.ru_utime + usage.ru_stime, _idle_s() - idle_before_s
    return Result(
        stage.name, outcome, began - origin, duration_s, processor_s, report, idle_s, process.returncode
    )


def busy_s() -> float:
    """The CPU time that the whole machine has used."""
    user, nice, system, _, _, irq, softirq = _machine_times_s()
    return user + nice + system + irq + softirq


def _idle_s() -> float:
    """The time that all cores together have been idle or waiting for a disk."""
    _, _, _, idle, iowait, _, _ = _machine_times_s()
    return idle + iowait


def _machine_times_s() -> list[float]:
    return [int(ticks) / os.sysconf("SC_CLK_TCK") for ticks in Path("/proc/stat").read_text().split()[1:8]]


def _print(text: str) -> None:
    with _printing:
        print(text, flush=True)
