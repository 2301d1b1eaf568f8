"""Measure an LLM chat, tools and jobs beside a service on Postgres, with the same number of copies.

Snakepit has the defaults of a project. The two sides of each row take turns, and the result is in "LLM chat"
in docs/reference/benchmarks.md. The default rows take about ten minutes. Name some with --rows.

The rows `dbos`, `langgraph`, `restate`, `agent` and `paced` run only if you name them. They install other
systems outside the clone, and search for the right number of chats for each side, up to --chats.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import math
import os
import signal
import statistics
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from pathlib import Path
from typing import NamedTuple

from snakepit._local import _ports

from bench_lib import before
from bench_lib.cells import Cell
from bench_lib.host import machine
from bench_lib.programs.chats import MESSAGE_CHARS
from bench_lib.singles import add_binary
from bench_lib.systems import postgres, snakepit
from bench_lib.systems.asgi import WebLoad
from bench_lib.systems.restate import Restate
from bench_lib.systems.stepper import SnakepitLoad, Stepper
from bench_lib.systems.system import measure_cell, running, say
from bench_lib.tables import concurrency
from bench_lib.tables.ratios import in_turn, ratio
from bench_lib.tables.report import OTHERS_CORES_MAX, Run, Series
from bench_lib.tables.sessions import CALLERS, SESSIONS_OF_ONE

PREVIOUS_COMMIT = "0e69e7b8"
PYDANTIC_AI = "pydantic-ai-slim==2.84.0"
# What the services on Postgres need. Each has the module NAME_chats in `bench_lib.programs`.
PACKAGES = {
    "postgres": (),
    "dbos": ("dbos==3.9.0", PYDANTIC_AI),
    "langgraph": (
        "langgraph==1.3.6",
        "langgraph-checkpoint-postgres==3.3.0",
        "psycopg-binary==3.3.11",
        "psycopg==3.3.11",
    ),
}
OPTIONAL_ROWS = ("dbos", "langgraph", "restate", "agent", "paced")
# The systems that stream, by their titles in the row `paced`.
STREAMING = {"Postgres, two standbys": "postgres 3", "DBOS": "dbos 3", "LangGraph": "langgraph 3"}
TOKEN_DELAY_MS_MAX = 50
# A paced answer takes one second. Without this limit, a system could pass by making turns wait to start.
PACED_TURN_MS_MAX = 1250


class Comparison(NamedTuple):
    """The plan for a row: two sides, each a system and what it does."""

    title: str
    ours: tuple[str, Cell]
    theirs: tuple[str, Cell]
    # What the other side is.
    other: str
    # The length of a measurement, in units of --duration.
    scale: float = 1.0
    # The quantile of the latency that is compared instead of the throughput.
    latency: str = ""
    # Whether each side gets the number of callers at which it is fastest.
    searches: bool = False


def rows_of(flags: argparse.Namespace) -> dict[str, Comparison]:
    """Return the rows by their names."""

    def versus(title: str, cell: Cell, scale: float = 1.0, copies: int = 3) -> Comparison:
        other = "Postgres, two standbys" if copies == 3 else "One Postgres"
        return Comparison(title, (f"snakepit {copies}", cell), (f"postgres {copies}", cell), other, scale)

    def latency(title: str, op: str, other_op: str, other: str, sessions: int) -> Comparison:
        ours, theirs = (("snakepit 3", Cell(name, 1, sessions=sessions)) for name in (op, other_op))
        return Comparison(title, ours, theirs, other, 0.5, latency="p50")

    def rival(title: str, cell: Cell, ours: str, theirs: str, other: str) -> Comparison:
        return Comparison(title, (ours, cell), (theirs, cell), other, 2.5, searches=True)

    chat, stream, agent = (Cell(op, flags.chats, sessions=flags.chats) for op in ("chat", "stream", "agent"))
    best, dbos = "Streaming chat, best concurrency", f"DBOS, tokens per write: {flags.dbos_tokens}"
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
        "stream-http": versus("The same through HTTP", stream, 1.5)._replace(ours=("web 3", stream)),
        "first-token": latency("Time to the first token", "first_token", "sets", "Three sets", 10),
        "first-streams": Comparison(
            f"A new client's first {flags.chats} streams, p99",
            ("snakepit 3", stream._replace(op="new_client")),
            ("snakepit 3", stream._replace(op="warm_client")),
            "A warm client",
            latency="p99",
        ),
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
        "dbos": rival(best, stream, "snakepit 3", "dbos 3", dbos),
        "langgraph": rival(best, stream, "snakepit 3", "langgraph 3", "LangGraph"),
        "restate": rival(best, stream, "snakepit 3", "restate 3", "Restate, without streaming"),
        "agent": rival("pydantic-ai agent, best concurrency", agent, "agent 3", "dbos 3", dbos),
    }


class Systems:
    """Starts each system when a row first needs it, so that its chats are filled only once."""

    def __init__(self, flags: argparse.Namespace, folder: Path, stack: contextlib.ExitStack) -> None:
        self.flags, self.folder, self.stack = flags, folder, stack
        self.started: dict[str, Stepper] = {}
        self.fastest: dict[tuple[str, Cell], Cell] = {}

    def __getitem__(self, name: str) -> Stepper:
        if name not in self.started:
            self.started[name] = system = self._create(name, _ports.reserve_base(3, self.stack))
            self.stack.enter_context(running(system, self.folder, keep=False))
        return self.started[name]

    def _create(self, name: str, port: int) -> Stepper:
        flags, (kind, _, copies) = self.flags, name.partition(" ")
        binary = Path(flags.binary).resolve()
        if kind in PACKAGES:
            service = postgres.Postgres(port, "chats", PACKAGES[kind])
            service.name, service.standbys, service.application = name, int(copies) - 1, f"{kind}_chats"
            service.env = {"BENCH_DBOS_TOKENS": str(flags.dbos_tokens), "LANGSMITH_TRACING": "false"}
            return service
        if kind == "restate":
            return Restate(port, "chats")
        if kind == "agent":
            project = snakepit.Project(
                binary, port, int(copies), flags.workers, module="agent_tools", packages=[PYDANTIC_AI]
            )
            return SnakepitLoad(name, "chats", project)
        if kind == "snakepit":
            return SnakepitLoad(name, "chats", snakepit.Project(binary, port, int(copies), flags.workers))
        if kind == "web":
            return WebLoad(name, "web", snakepit.Project(binary, port, int(copies), flags.workers))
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


def at_best(systems: Systems, side: tuple[str, Cell], duration_s: float, runs: list[Run]) -> tuple[str, Cell]:
    """Return a side with the number of callers at which it is fastest. Add the search to `runs`."""
    name, cell = side

    def rate_of(clients: int) -> float:
        runs.append(measure(systems[name], 0, cell._replace(clients=clients), duration_s))
        return float(runs[-1]["result"]["operations_per_s"])

    if side not in systems.fastest:
        systems.fastest[side] = cell._replace(clients=concurrency.fastest(rate_of, cell.clients))
    return name, systems.fastest[side]


def compare(systems: Systems, plan: Comparison, rounds: int) -> tuple[str, list[Run]]:
    """Measure a row. Return its line, and its runs."""
    ours, theirs, search = Series(), Series(), Series()
    duration_s, sides = systems.flags.duration * plan.scale, [plan.ours, plan.theirs]
    if plan.searches:
        sides = [at_best(systems, side, duration_s, search) for side in sides]
    for number in range(rounds):
        for series, (name, cell) in in_turn([(ours, sides[0]), (theirs, sides[1])], number):
            series.append(measure(systems[name], number, cell, duration_s))
    if plan.latency:
        figures = [f"{series.latency_ms(plan.latency):,.1f} ms" for series in (ours, theirs)]
        relation = ratio(ours.values("latency_us", plan.latency), theirs.values("latency_us", plan.latency))
    else:
        figures = [f"{series.rate:,.0f}/s, {series.latency_ms():,.1f} ms" for series in (ours, theirs)]
        relation = ratio(ours.rates, theirs.rates)
    if plan.searches:
        figures = [f"{text}, {cell.clients} chats" for text, (_, cell) in zip(figures, sides, strict=True)]
    relation = relation if rounds > 1 else relation.partition(" ")[0]
    line = f"| {plan.title} | {figures[0]} | {plan.other} | {figures[1]} | {relation} |"
    return line, [*search, *ours, *theirs]


def paced(systems: Systems) -> tuple[str, list[Run]]:
    """Find how many chats of 50 tokens per second each system keeps up with. Return the lines and runs."""
    flags, runs = systems.flags, Series()

    def keeps_up(name: str, clients: int) -> bool:
        delays_ms = []
        for number in range(flags.rounds):
            run = measure(
                systems[name], number, Cell("paced", clients, sessions=flags.chats), flags.duration * 2.5
            )
            runs.append(run)
            has_failed = faults([run]) or run["result"]["latency_us"]["p50"] / 1000 > PACED_TURN_MS_MAX
            delays_ms.append(math.inf if has_failed else run["result"]["token_delay_p99_us"] / 1000)
            say(f"{'':15} added delay per token: p99 {delays_ms[-1]:.1f} ms")
        return statistics.median(delays_ms) <= TOKEN_DELAY_MS_MAX

    def text_of(chats: int) -> str:
        return f"{chats:,} or more" if chats == flags.chats else f"{chats:,}"

    title = f"Chats at 50 tokens/s within {TOKEN_DELAY_MS_MAX} ms at p99"
    ours, lines = concurrency.most(partial(keeps_up, "snakepit 3"), flags.chats), []
    for other, name in STREAMING.items():
        theirs = concurrency.most(partial(keeps_up, name), flags.chats)
        relation = f"{ours / theirs:.2f}" if theirs and max(ours, theirs) < flags.chats else "-"
        lines.append(f"| {title} | {text_of(ours)} | {other} | {text_of(theirs)} | {relation} |")
    return "\n".join(lines), runs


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
    example = argparse.Namespace(chats=1, long=1, duration=1, workers=1, previous=None, dbos_tokens=1)
    names = ["memory", *rows_of(example), "paced"]
    default = ",".join(name for name in names if name not in OPTIONAL_ROWS)
    add = parser.add_argument
    add("--rows", default=default, help=f"some of {', '.join(names)}, with commas between them")
    add("--rounds", type=int, default=3, help="number of turns of each side (3)")
    add("--duration", type=float, default=2.0, help="seconds of a turn; chats get more, latencies less (2)")
    add("--long", type=float, default=60.0, help="seconds of the single turn of the row `minute` (60)")
    add("--chats", type=int, default=500, help="number of chats at once (500)")
    add("--streams", type=int, default=1000, help="number of open streams in the row `memory` (1000)")
    add("--dbos-tokens", type=int, default=25, help="tokens in each write of DBOS; `paced` uses 1 (25)")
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
    if flags.dbos_tokens < 1:
        parser.error("--dbos-tokens must be at least 1")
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
        for name in (name for name in chosen if name != "memory"):
            rounds = 1 if name == "minute" else flags.rounds
            line, new_runs = paced(systems) if name == "paced" else compare(systems, rows[name], rounds)
            print(line, flush=True)
            runs += new_runs
    worst = max(run["others_cores"] for run in runs)
    notes.append(f"Other processes used up to {worst:.2f} cores during a measurement.")
    if worst > OTHERS_CORES_MAX:
        notes.append("That includes the background work of the systems that were not being measured.")
    print("", *notes, sep="\n")
    if problems := faults(runs):
        raise SystemExit("\n".join(f"error: {problem}" for problem in problems))
