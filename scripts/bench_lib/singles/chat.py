"""Measure an LLM chat, tools and jobs beside a service on Postgres, with the same number of copies.

Snakepit has the defaults of a project. The two sides of each row take turns, and the result is the first
table of docs/reference/benchmarks.md. All rows take about seven minutes. Name some with --rows.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import signal
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import NamedTuple

from snakepit._local import _ports

from bench_lib import before
from bench_lib.cells import Cell
from bench_lib.host import machine
from bench_lib.programs.chats import MESSAGE_CHARS
from bench_lib.singles import add_binary
from bench_lib.systems import postgres, snakepit
from bench_lib.systems.stepper import SnakepitLoad, Stepper
from bench_lib.systems.system import measure_cell, running, say
from bench_lib.tables.ratios import in_turn, ratio
from bench_lib.tables.report import OTHERS_CORES_MAX, Row, Run, Series, relative_latency
from bench_lib.tables.sessions import CALLERS, SESSIONS_OF_ONE

PREVIOUS_COMMIT = "0e69e7b8"


class Comparison(NamedTuple):
    """The plan for a row: two sides, each a system and what it does."""

    title: str
    ours: tuple[str, Cell]
    theirs: tuple[str, Cell]
    # What the other side is.
    other: str
    # The length of a measurement, in units of --duration.
    scale: float = 1.0
    compares_latency: bool = False


def rows_of(flags: argparse.Namespace) -> dict[str, Comparison]:
    """Return the rows by their names."""

    def versus(title: str, cell: Cell, scale: float = 1.0, copies: int = 3) -> Comparison:
        other = "Postgres, two standbys" if copies == 3 else "One Postgres"
        return Comparison(title, (f"snakepit {copies}", cell), (f"postgres {copies}", cell), other, scale)

    def latency(title: str, op: str, other_op: str, other: str, sessions: int) -> Comparison:
        ours, theirs = (("snakepit 3", Cell(name, 1, sessions=sessions)) for name in (op, other_op))
        return Comparison(title, ours, theirs, other, 0.5, compares_latency=True)

    chat, stream = (Cell(op, flags.chats, sessions=flags.chats) for op in ("chat", "stream"))
    plain, atomic = (Cell(op, CALLERS, sessions=CALLERS) for op in ("plain", "atomic"))
    jobs = Cell("jobs", CALLERS)
    previous = "The previous release, its defaults" if flags.previous else "This release, one slot per worker"
    short, long = "A chat of 200", "Last 20 of 2,000 messages"
    # A session prefers one worker, and those of the leader respond sooner. So both sides use all of them.
    workers = 3 * flags.workers
    return {
        "chat": versus(f"Chat, {flags.chats} at once", chat, 1.5),
        "minute": versus(f"The same for {flags.long:g} s", chat, flags.long / flags.duration),
        "stream": versus(f"Streaming chat, {flags.chats} at once", stream, 1.5),
        "first-token": latency("Time to the first token", "first_token", "sets", "Three sets", 10),
        "plain": versus(f"Plain tool, {CALLERS} callers", plain),
        "atomic-one": versus("Atomic tool, one caller", Cell("atomic", 1, sessions=SESSIONS_OF_ONE)),
        "atomic-many": versus(f"Atomic tool, {CALLERS} sessions", atomic),
        "atomic-shared": versus(
            f"Atomic tool, {CALLERS} callers in one session", atomic._replace(sessions=1)
        ),
        "jobs": Comparison("Jobs of an ordinary tool", ("snakepit 3", jobs), ("previous", jobs), previous),
        "history-plain": latency(f"{long}, plain tool", "last_plain_long", "last_plain", short, workers),
        "history-atomic": latency(f"{long}, atomic tool", "last_atomic_long", "last_atomic", short, workers),
        "single-chat": versus("Chat, one node", chat, 1.5, copies=1),
        "single-stream": versus("Streaming chat, one node", stream, 1.5, copies=1),
        "single-atomic": versus(f"Atomic tool, {CALLERS} sessions, one node", atomic, copies=1),
    }


class Systems:
    """Starts each system when a row first needs it, so that its chats are filled only once."""

    def __init__(self, flags: argparse.Namespace, folder: Path, stack: contextlib.ExitStack) -> None:
        self.flags, self.folder, self.stack = flags, folder, stack
        self.started: dict[str, Stepper] = {}

    def __getitem__(self, name: str) -> Stepper:
        if name not in self.started:
            self.started[name] = system = self._create(name, _ports.reserve_base(3, self.stack))
            self.stack.enter_context(running(system, self.folder, keep=False))
        return self.started[name]

    def _create(self, name: str, port: int) -> Stepper:
        flags, (kind, _, copies) = self.flags, name.partition(" ")
        binary = Path(flags.binary).resolve()
        if kind == "postgres":
            service = postgres.Postgres(port, "chats")
            service.name, service.standbys = name, int(copies) - 1
            return service
        if kind == "snakepit":
            return SnakepitLoad(name, "chats", snakepit.Project(binary, port, int(copies), flags.workers))
        source = before.checkout(PREVIOUS_COMMIT, self.folder) if flags.previous else None
        binary, adapter = (flags.previous or binary).resolve(), "bench_lib.programs.job_tools"
        # `cluster up` starts two workers on each node.
        nodes = snakepit.Cluster(binary, port, (2, 2, 2), adapter=adapter, source=source)
        return SnakepitLoad(name, "chats", nodes)


def measure(system: Stepper, number: int, cell: Cell, duration_s: float) -> Run:
    """Measure one side of a row once. Print its cost, which drifts less than its speed."""
    value_bytes = 256 if cell.op in ("plain", "atomic") else MESSAGE_CHARS
    flags = argparse.Namespace(value_bytes=value_bytes, warmup=min(1.0, duration_s / 3), duration=duration_s)
    system.prepare(cell, flags)
    entries = system.cluster.log_index if isinstance(system, SnakepitLoad) else int
    first = entries()
    run = measure_cell(system, number, cell, flags)
    result = run["result"]
    per_call = (entries() - first) / max(1, result["calls"])
    say(f"{'':15} CPU µs: {result['cpu_us']}" + (f", log entries: {per_call:.2f}" if per_call else ""))
    return run


def compare(systems: Systems, plan: Comparison, rounds: int) -> tuple[str, list[Run]]:
    """Measure a row. Return its line, and its runs."""
    ours, theirs = Series(), Series()
    for number in range(rounds):
        for series, (name, cell) in in_turn([(ours, plan.ours), (theirs, plan.theirs)], number):
            series.append(measure(systems[name], number, cell, systems.flags.duration * plan.scale))
    if plan.compares_latency:
        figures = [f"{series.latency_ms():.1f} ms" for series in (ours, theirs)]
        relation = relative_latency(Row([], ours, theirs))
    else:
        figures = [f"{series.rate:,.0f}/s, {series.latency_ms():,.1f} ms" for series in (ours, theirs)]
        relation = ratio(ours.rates, theirs.rates)
    relation = relation if rounds > 1 else relation.partition(" ")[0]
    return f"| {plan.title} | {figures[0]} | {plan.other} | {figures[1]} | {relation} |", [*ours, *theirs]


def memory(system: Stepper, streams: int) -> tuple[str, Run]:
    """Stream one slow answer in each of many chats. Return the largest growth of a node, and the run."""
    assert isinstance(system, SnakepitLoad)
    cell = Cell("hold", streams, sessions=streams)
    # Each caller begins one turn in this time, and the turn takes five seconds.
    flags = argparse.Namespace(value_bytes=MESSAGE_CHARS, warmup=0.0, duration=4.0)
    system.prepare(cell, flags)
    first, growth = system.memory_mb(), 0.0
    with ThreadPoolExecutor(1) as threads:
        run = threads.submit(measure_cell, system, 0, cell, flags)
        while not wait([run], 0.2).done:
            growth = max(growth, *(now - then for now, then in zip(system.memory_mb(), first, strict=True)))
    return f"{streams:,} open streams add up to {growth:.0f} MB to a node.", run.result()


def faults(runs: list[Run]) -> list[str]:
    """Describe the runs in which steps failed, were lost, or were stored twice."""
    return [
        f"{run['system']}, {run['op']}: {kind}: {run['result'][kind]}"
        for run in runs
        for kind in ("errors", "lost", "surplus")
        if run["result"].get(kind)
    ]


def main(parser: argparse.ArgumentParser) -> None:
    """Print the table. Exit with an error if a system has failed or lost a step."""
    add_binary(parser)
    names = ["memory", *rows_of(argparse.Namespace(chats=1, long=1, duration=1, workers=1, previous=None))]
    add = parser.add_argument
    add("--rows", default=",".join(names), help=f"some of {', '.join(names)}, with commas between them")
    add("--rounds", type=int, default=3, help="number of turns of each side (3)")
    add("--duration", type=float, default=2.0, help="seconds of a turn; chats get more, latencies less (2)")
    add("--long", type=float, default=60.0, help="seconds of the single turn of the row `minute` (60)")
    add("--chats", type=int, default=500, help="number of chats at once (500)")
    add("--streams", type=int, default=1000, help="number of open streams in the row `memory` (1000)")
    cores = len(os.sched_getaffinity(0))
    add(
        "--workers", type=int, default=cores, help="workers of each node (one for each core, as in a project)"
    )
    previous = (
        f"a release build of commit {PREVIOUS_COMMIT} for the row `jobs` (this build with its defaults)"
    )
    add("--previous", type=Path, metavar="BINARY", help=previous)
    flags = parser.parse_args()
    chosen, rows = flags.rows.split(","), rows_of(flags)
    if unknown := set(chosen) - set(names):
        parser.error(f"no such row: {', '.join(sorted(unknown))}")
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    notes, runs = [], []
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=postgres.TEMPORARY)))
        versions = {"snakepit": snakepit.version(flags.binary), "postgres": postgres.version()}
        say(json.dumps(machine.facts(folder, versions)))
        systems = Systems(flags, folder, stack)
        # It comes first, because a node reuses the memory that earlier load has freed.
        if "memory" in chosen:
            note, run = memory(systems["snakepit 3"], flags.streams)
            notes, runs = [note], [run]
            say(note)
        print("| Workload | Snakepit | Compared with | Its result | Ratio |\n|---|---:|---|---:|---|")
        for name in filter(rows.__contains__, chosen):
            line, new_runs = compare(systems, rows[name], 1 if name == "minute" else flags.rounds)
            print(line, flush=True)
            runs += new_runs
    worst = max(run["others_cores"] for run in runs)
    notes.append(f"Other processes used up to {worst:.2f} cores during a measurement.")
    if worst > OTHERS_CORES_MAX:
        notes.append("That includes the background work of the systems that were not being measured.")
    print("", *notes, sep="\n")
    if problems := faults(runs):
        raise SystemExit("\n".join(f"error: {problem}" for problem in problems))
