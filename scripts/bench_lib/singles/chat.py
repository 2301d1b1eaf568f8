"""Compare a streamed LLM chat, durable steps and failover with other systems, all with three copies.

The default rows are the README's table, and take about an hour. Snakepit runs a project with default
settings, deployed to a local cluster. Each round measures every system once, while the others are stopped or
suspended. The first run installs the other systems outside the clone.
docs/reference/benchmarks.md describes the workloads.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import signal
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from snakepit._local import _ports

from bench_lib import outage
from bench_lib.cells import Cell
from bench_lib.host import machine, processes
from bench_lib.programs.chats import IDLE_OPS, MESSAGE_CHARS, STEP_CHARS, STEP_OPS, TOKEN_S
from bench_lib.singles import add_project
from bench_lib.systems import postgres, snakepit
from bench_lib.systems.asgi import WebLoad
from bench_lib.systems.etcd import Etcd
from bench_lib.systems.network import isolate
from bench_lib.systems.restate import Restate
from bench_lib.systems.stepper import SnakepitLoad, Stepper
from bench_lib.systems.system import measure_cell, running, say
from bench_lib.tables.ratios import in_turn, ratio
from bench_lib.tables.report import Run, Series, markdown
from bench_lib.tables.sessions import CELLS, SESSIONS_OF_ONE, cell_of

PYDANTIC_AI = "pydantic-ai-slim==2.86.0"
# What the services on Postgres need. Each has the module NAME_chats in `bench_lib.programs`.
PACKAGES = {
    "postgres": (),
    "plain": (PYDANTIC_AI,),
    "dbos": ("dbos==3.9.0", PYDANTIC_AI),
    "langgraph": (
        "langgraph==1.3.7",
        "langgraph-checkpoint-postgres==3.3.1",
        "psycopg-binary==3.3.11",
        "psycopg==3.3.11",
    ),
}
RIVALS = ("postgres", "restate", "langgraph", "dbos", "etcd")
# For each row of steps: its title, our operation, and that of the other engines, which have one best style.
STEP_ROWS = {
    "async-steps": ("Ten async steps", "async", "workflow"),
    "steps": ("Ten sync steps", "workflow", "workflow"),
    "async-models": ("Ten async steps with a model", "async_model", "model"),
    "models": ("Ten sync steps with a model", "model", "model"),
    "durable": ("Ten steps without a journal", "durable", "workflow"),
}
ROWS = ("stream", "stream-http", "drafts", "first-token", *STEP_ROWS, "agent", "atomic", "tools", "failover")
DEFAULT_ROWS = "stream,drafts,first-token,async-steps,steps,async-models,models,atomic,failover"
TOOL_BYTES = 256
# The number of streamed chats at which each system is fastest on two cores.
CHATS = {"snakepit": 500, "postgres": 500, "restate": 500, "langgraph": 250, "dbos": 31}
# The same for an agent's turns.
AGENTS = {"snakepit": 125, "dbos": 62, "plain": 62}
RATIOS = "Workload | System | Result | Compared with | Its result | Ratio"
COSTS = "Load | System | CPU of client (ms) | Servers | Workers | Total | Entries | Requests | Node (MB)"
ADDED = (
    "System | CPU for a turn (ms) | Added to the plain agent | Share of what DBOS adds | Pieces of an answer"
)
MERGING = (
    "Snakepit sends a turn's first token at once, and merges those that follow within 40 ms into one message."
    " With over 40 turns in a worker, that becomes 1 ms for each, up to 250 ms."
    " The service on Postgres and LangGraph send each token by itself. DBOS merges {dbos_tokens} tokens into"
    " one write, and Restate sends only the whole answer."
)


class Side(NamedTuple):
    """A system and its load. Comparisons that have the same side share its measurements."""

    system: str
    cell: Cell


class Comparison(NamedTuple):
    """One of Snakepit's loads and its counterparts. `row` is the name that selects it."""

    row: str
    title: str
    ours: Side
    theirs: list[Side]


def workloads(flags: argparse.Namespace) -> Iterator[list[Comparison]]:
    """Yield the selected comparisons, in groups that share their rounds."""

    def chats(system: str, count: int, op: str = "stream") -> Side:
        return Side(system, Cell(op, count, sessions=count))

    def selected(*sides: Side) -> list[Side]:
        return [side for side in sides if side.system in flags.against]

    services = selected(*(chats(name, count) for name, count in flags.chats.items()))
    count = flags.chats["snakepit"]
    turn, dbos = chats("snakepit", count), [side for side in services if side.system == "dbos"]
    service = [side for side in services if side.system == "postgres"]
    idle_turn, idle_drafts = (Cell(op, 1, sessions=SESSIONS_OF_ONE) for op in IDLE_OPS)
    idle_service = selected(Side("postgres", idle_turn))
    streams = [
        Comparison("stream", "Streamed turn", turn, services),
        Comparison("stream-http", "The same through HTTP", chats("web", count), services),
        Comparison("drafts", "The same as a workflow", chats("snakepit", count, "drafts"), service + dbos),
        Comparison("first-token", "First token, when idle", Side("snakepit", idle_turn), idle_service),
        Comparison("first-token", "That of a workflow", Side("snakepit", idle_drafts), idle_service),
    ]
    steps = []
    for callers in flags.callers:
        sessions = SESSIONS_OF_ONE if callers == 1 else 0
        for row, (title, ours, theirs) in STEP_ROWS.items():
            cell = Cell(theirs, callers, sessions=sessions)
            engines = selected(Side("restate", cell), Side("dbos", cell))
            steps.append(Comparison(row, title, Side("snakepit", cell._replace(op=ours)), engines))
    count, *counts = (flags.agents[name] for name in AGENTS)
    rivals = [*selected(chats("dbos", counts[0], "agent")), chats("plain", counts[1], "agent")]
    agents = [
        Comparison("agent", "Agent as a chat turn", chats("agent", count, "agent"), rivals),
        Comparison("agent", "Agent as a workflow", chats("agent-workflow", count, "agent-drafts"), rivals),
    ]
    tools = []
    for name, op in (*((name, "atomic") for name in CELLS), ("many", "plain")):
        cell = cell_of(name, op)
        row = "atomic" if op == "atomic" and name != "shared" else "tools"
        title = f"{op.title()} tool, sessions: {cell.sessions}"
        tools.append(Comparison(row, title, Side("snakepit", cell), selected(Side("postgres", cell))))
    for group in (streams, steps, agents, tools):
        if plans := [plan for plan in group if plan.row in flags.rows]:
            yield [each for plan in plans for each in with_builds(plan, list(flags.also))]


def with_builds(plan: Comparison, builds: Sequence[str]) -> list[Comparison]:
    """Compare other builds of Snakepit with this one, and with its rivals."""
    sides = [Side(name, plan.ours.cell) for name in builds if plan.ours.system == "snakepit"]
    others = [plan._replace(ours=side) for side in sides if plan.theirs]
    return [plan._replace(theirs=plan.theirs + sides), *others]


def cells_by_system(plans: Sequence[Comparison]) -> dict[str, list[Cell]]:
    """Return what each system runs in one round."""
    cells = defaultdict(list)
    for side in dict.fromkeys(side for plan in plans for side in (plan.ours, *plan.theirs)):
        cells[side.system].append(side.cell)
    return cells


class Systems:
    """Lets one system run at a time, and collects their failures."""

    def __init__(self, flags: argparse.Namespace, folder: Path, stack: contextlib.ExitStack) -> None:
        self.flags, self.folder, self.stack = flags, folder, stack
        self.installed: dict[str, Stepper] = {}
        self.suspended: dict[str, contextlib.ExitStack] = {}
        self.problems: list[str] = []

    def install(self, name: str) -> None:
        """Install a system's packages, without starting it."""
        port = _ports.reserve_base(3, self.stack)
        binary, python = self.flags.also.get(name, (self.flags.binary, sys.executable))
        project = partial(snakepit.Project, binary, port, dict(self.flags.env), self.flags.set, python=python)
        system: Stepper
        if name in PACKAGES:
            system = postgres.Postgres(port, "chats", PACKAGES[name])
            system.name = name
            system.application = f"{name}_chats"
            system.env = {"BENCH_DBOS_TOKENS": str(self.flags.dbos_tokens), "LANGSMITH_TRACING": "false"}
        elif name == "restate":
            system = Restate(port, "restate-chats", self.flags.restate_workers)
        elif name == "web":
            system = WebLoad(name, "web", project())
        elif name in ("agent", "agent-workflow"):
            system = SnakepitLoad(name, "chats", project(module="agent_tools", packages=[PYDANTIC_AI]))
        else:
            system = SnakepitLoad(name, "chats", project())
            system.python = Path(python)
        self.installed[name] = system

    @contextlib.contextmanager
    def active(self, name: str) -> Iterator[Stepper]:
        """Run a system during a `with` block. After a failure, it starts afresh the next time.

        The services on Postgres start slowly, so they are suspended between their turns. Clusters are
        stopped instead, because they would respond to a pause with elections.
        """
        system = self.installed[name]
        is_started = name in self.suspended
        with self.suspended.pop(name, contextlib.ExitStack()) as life:
            if is_started:
                processes.signal_all(system.pids(), signal.SIGCONT)
            else:
                life.enter_context(running(system, self.folder, keep=False))
                life.callback(processes.signal_all, system.pids(), signal.SIGCONT)
            yield system
            if name in PACKAGES:
                processes.signal_all(system.pids(), signal.SIGSTOP)
                self.suspended[name] = self.stack.enter_context(life.pop_all())

    @contextlib.contextmanager
    def tolerating(self, what: str) -> Iterator[None]:
        """Record a failure and carry on, so that the other measurements aren't lost."""
        try:
            yield
        except (Exception, SystemExit) as error:
            self.problems.append(f"{what}: {str(error).removeprefix('error: ') or repr(error)}")
            say(f"error: {self.problems[-1]}")


def measure(system: Stepper, number: int, cell: Cell, duration_s: float) -> Run:
    """Measure a side once, and print its costs, which drift less than its speed. Exit on wrong results."""
    value_bytes = MESSAGE_CHARS if cell.op in TOKEN_S else STEP_CHARS if cell.op in STEP_OPS else TOOL_BYTES
    flags = argparse.Namespace(value_bytes=value_bytes, warmup=min(1.0, duration_s / 3), duration=duration_s)
    system.prepare(cell)
    if isinstance(system, SnakepitLoad):
        say(f"{system.name:15} measuring; node pids: {','.join(map(str, system.cluster.pids()))}")
    run = measure_cell(system, number, cell, flags)
    result = run["result"]
    counts = "".join(f", {name} {count:.2f}" for name, count in result["counts"].items() if count >= 0.01)
    say(f"{'':15} each: CPU µs {result['cpu_us']}{counts}")
    if faults := {kind: result[kind] for kind in ("errors", "lost", "surplus") if result.get(kind)}:
        raise SystemExit(f"{cell}: {faults}")
    return run


def compare(systems: Systems, plans: Sequence[Comparison]) -> list[str]:
    """Measure a group of comparisons, and return its table."""
    cells = cells_by_system(plans)
    runs: dict[Side, Series] = defaultdict(Series)
    for number in range(systems.flags.rounds):
        for name in in_turn([name for name in cells if name in systems.installed], number):
            with systems.tolerating(f"{name}, round {number + 1}"), systems.active(name) as system:
                for cell in cells[name]:
                    runs[Side(name, cell)].append(measure(system, number, cell, systems.flags.duration))
    worst = max((run["others_cores"] for series in runs.values() for run in series), default=0.0)
    ratios = markdown(RATIOS, (line for plan in plans for line in lines_of(plan, runs)))
    sides = sorted((side for side in runs if runs[side]), key=lambda side: side.cell[1::-1])
    costs = markdown(COSTS, (costs_of(side, runs[side]) for side in sides))
    notes = [MERGING.format_map(vars(systems.flags))] if plans[0].ours.cell.op in TOKEN_S else []
    added = added_costs({side.system: runs[side] for side in sides}) if plans[0].row == "agent" else []
    return [*ratios, *costs, *added, *notes, f"Other processes used up to {worst:.2f} cores.", ""]


def added_costs(runs: Mapping[str, Series]) -> list[str]:
    """Return the table of what each system adds to the agent, in the CPU time of all its processes."""
    totals_ms = {
        name: median(sum(run["result"]["cpu_us"].values()) for run in series) / 1000
        for name, series in runs.items()
    }
    if "plain" not in totals_ms:
        return []
    added_ms = {name: total - totals_ms["plain"] for name, total in totals_ms.items()}
    dbos_ms = added_ms.get("dbos")
    lines = (
        [
            *(name, f"{totals_ms[name]:.2f}", f"{added:.2f}"),
            f"{added / dbos_ms:.0%}" if dbos_ms else "-",
            f"{runs[name].median('pieces'):.0f}",
        ]
        for name, added in added_ms.items()
    )
    return markdown(ADDED, lines)


def costs_of(side: Side, series: Series) -> list[object]:
    """Return the medians of what one operation costs, and of the largest node's memory."""
    parts_ms = [series.median("cpu_us", part) / 1000 for part in ("client", "servers", "workers")]
    line = [side.cell, side.system, *(f"{used_ms:.2f}" for used_ms in (*parts_ms, sum(parts_ms)))]
    if "memory_mb" not in series[0]["result"]:
        return [*line, "-", "-", "-"]
    counts = (f"{series.median('counts', name):.2f}" for name in ("entries", "requests"))
    return [*line, *counts, f"{series.median('memory_mb'):.0f}"]


def lines_of(plan: Comparison, runs: Mapping[Side, Series]) -> list[list[str]]:
    """Return a line for each rival, or one for Snakepit alone."""

    def figures(side: Side) -> str:
        if not (series := runs[side]):
            return "failed"
        if side.cell.op in IDLE_OPS:
            return f"{series.median('first_token_us') / 1000:,.1f} ms"
        return f"{series.rate:,.1f}/s, {series.latency_ms():,.1f} ms, {side.cell.clients} at once"

    def speeds(side: Side) -> dict[int, float]:
        results = {run["round"]: run["result"] for run in runs[side]}
        if side.cell.op in IDLE_OPS:
            return {number: 1 / result["first_token_us"] for number, result in results.items()}
        return {number: result["operations_per_s"] for number, result in results.items()}

    theirs = [[side.system, figures(side), paired(speeds(plan.ours), speeds(side))] for side in plan.theirs]
    return [[plan.title, plan.ours.system, figures(plan.ours), *other] for other in theirs or [["-"] * 3]]


def paired(values: Mapping[int, float], references: Mapping[int, float]) -> str:
    """Return the ratio over the rounds that both sides have completed."""
    rounds = sorted(values.keys() & references.keys())
    return ratio([values[number] for number in rounds], [references[number] for number in rounds])


def failover(systems: Systems) -> list[str]:
    """Kill the leader of a new cluster in each round, and return the table."""
    flags = systems.flags
    clusters: list[snakepit.Cluster | Etcd] = [
        snakepit.Cluster(flags.binary, _ports.reserve_base(3, systems.stack), env=dict(flags.env))
    ]
    if "etcd" in flags.against:
        clusters.append(Etcd(_ports.reserve_base(3, systems.stack)))
    times_ms: dict[str, dict[int, float]] = defaultdict(dict)
    for number in range(flags.rounds):
        for cluster in in_turn(clusters, number):
            what = f"{cluster.name}, failover {number + 1}"
            with systems.tolerating(what), running(cluster, systems.folder, keep=False):
                times_ms[cluster.name][number] = outage.measure_s(cluster) * 1000
                say(f"{what}: {times_ms[cluster.name][number]:.1f} ms")

    def figures(name: str) -> str:
        values = times_ms[name].values()
        return f"{median(values):,.0f} ms ({min(values):,.0f} to {max(values):,.0f})" if values else "-"

    line = ["Failover", figures("snakepit"), figures("etcd"), paired(times_ms["etcd"], times_ms["snakepit"])]
    return markdown("Workload | Snakepit | etcd | Speedup", [line])


def read_flags(parser: argparse.ArgumentParser, words: Sequence[str] | None = None) -> argparse.Namespace:
    """Parse and check the command line."""

    def names(text: str) -> list[str]:
        return [] if text == "none" else text.split(",")

    def numbers(text: str) -> list[int]:
        return [int(word) for word in text.split(",")]

    def add_counts(option: str, best: dict[str, int], what: str) -> None:
        def counts(text: str) -> dict[str, int]:
            if text.isdecimal():
                return dict.fromkeys(best, int(text))
            return best | {name: int(count) for name, count in (word.split("=") for word in text.split(","))}

        default = ",".join(f"{name}={count}" for name, count in best.items())
        add(option, type=counts, default=default, help=f"{what} at once: N, or by system (%(default)s)")

    def build(text: str) -> tuple[str, tuple[Path, str]]:
        name, paths = text.split("=")
        binary, python = paths.split(",")
        # Resolving the link would leave the virtual environment.
        return name, (Path(binary).resolve(), str(Path(python).absolute()))

    add_project(parser)
    add = parser.add_argument
    add("--rows", type=names, default=DEFAULT_ROWS, help=f"of {','.join(ROWS)} (%(default)s)")
    add("--against", type=names, default=",".join(RIVALS), help="other systems, or none (%(default)s)")
    add("--rounds", type=int, default=5, help="measurements of each side (5)")
    add("--duration", type=float, default=10.0, help="seconds per measurement (10)")
    add_counts("--chats", CHATS, "streamed chats")
    add_counts("--agents", AGENTS, "turns of the agent")
    add("--callers", type=numbers, default="1,64", help="concurrent callers of steps (1,64)")
    add("--dbos-tokens", type=int, default=25, help="tokens in each write of DBOS (25)")
    add("--restate-workers", type=int, choices=(1, 2), default=2, help="processes of its service (2)")
    text = "also measure another build of Snakepit, with the Python that has its package; repeatable"
    add("--also", type=build, action="append", default=[], metavar="NAME=BINARY,PYTHON", help=text)
    flags = parser.parse_args(words)
    flags.also = dict(flags.also)
    if taken := flags.also.keys() & {*RIVALS, "snakepit", "web", "agent", "agent-workflow", "plain"}:
        parser.error(f"--also: the name {min(taken)} is taken")
    for option, valid in (("rows", ROWS), ("against", RIVALS), ("chats", CHATS), ("agents", AGENTS)):
        if unknown := set(getattr(flags, option)) - set(valid):
            parser.error(f"--{option}: unknown name {min(unknown)}; use {', '.join(valid)}")
    counts = *flags.callers, *flags.chats.values(), *flags.agents.values()
    if min(flags.rounds, flags.duration, flags.dbos_tokens, *counts) <= 0:
        parser.error("counts and durations must be positive")
    flags.binary = Path(flags.binary).resolve()
    return flags


def main(parser: argparse.ArgumentParser) -> None:
    """Print each table as soon as it is complete. Exit with an error if any measurement has failed."""
    flags = read_flags(parser)
    # Unlike SystemExit, KeyboardInterrupt doesn't count as the failure of one system.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    groups = list(workloads(flags))
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=postgres.TEMPORARY)))
        systems = Systems(flags, folder, stack)
        for name in cells_by_system([plan for plans in groups for plan in plans]):
            with systems.tolerating(name):
                systems.install(name)
        # Restate asks GitHub for its latest release at startup, even with telemetry off.
        if flags.against and not isolate() and systems.installed.pop("restate", None):
            systems.problems.append("restate: left out, because this user may not create a network namespace")
        binaries = {"snakepit": flags.binary} | {name: binary for name, (binary, _) in flags.also.items()}
        say(json.dumps(machine.facts(folder, {name: snakepit.version(it) for name, it in binaries.items()})))
        for plans in groups:
            print(*compare(systems, plans), sep="\n", flush=True)
        if "failover" in flags.rows:
            print(*failover(systems), sep="\n", flush=True)
    if systems.problems:
        sys.exit("\n".join(f"error: {problem}" for problem in systems.problems))
