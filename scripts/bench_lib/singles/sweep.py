"""Time every documented operation through Python, the CLI, HTTP and MCP, at a size and at ten times that.

The size is the number of sessions with a workflow, and of one session's variables, versions and list items.
sweep.toml has the operations. The findings are based on the CPU time of the client, the three nodes and their
workers together, so they also hold on a busy machine.
"""

from __future__ import annotations

import argparse
import itertools
import json
import re
import resource
import shlex
import signal
import sys
import tempfile
import time
import tomllib
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from statistics import median
from string import Template
from typing import Any, NamedTuple

from snakepit import Client, Job, connect, write_document
from snakepit._local import _ports
from snakepit.errors import SnakepitError

from bench_lib.cells import NODES
from bench_lib.host import processes
from bench_lib.singles import add_project
from bench_lib.singles._sweep_interfaces import TIMEOUT_S, Interfaces, OperationError, evaluate
from bench_lib.singles.backlog import wait_for_jobs
from bench_lib.systems.postgres import TEMPORARY
from bench_lib.systems.snakepit import Project, wait_until
from bench_lib.systems.system import running, say
from bench_lib.tables.report import markdown

OPERATIONS = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
LEFT_OUT = OPERATIONS.pop("left_out")
INTERFACES = ("python", "cli", "http", "mcp")
GROWTH = 10
# A finding costs this many times as much as expected, and at least this much more.
FACTOR_MIN, EXCESS_MS_MIN = 2.0, 5.0
# The fates of the first orders. Of the others, 70% sleep and the rest finish.
UNUSUAL = ("sleeps", "sleeps", "sleeps", "asks", "asks", "fails", "fails")
BATCH = 100
NUMBERS = itertools.count()


class Cost(NamedTuple):
    """One operation through one interface."""

    cpu_ms: float
    wall_ms: float
    answer_bytes: float


# By the operation's title and the interface.
Costs = dict[tuple[str, str], Cost]


def fill(client: Client, interfaces: Interfaces, folder: Path, size: int) -> dict[str, Any]:
    """Create the data, and return the names that operations can use.

    Each of the sessions `order-N` has a workflow. The session `large` has the variables `vN`, the `list`, the
    versions of `changing`, the job `done`, and `failed` with many steps. `copied` only has the variables.
    """

    def command(*words: str) -> Any:
        return json.loads(interfaces.cli(shlex.join(words)))

    def position() -> int:
        return int(command("log", "checkpoint")["size"])

    def back_up(name: str) -> None:
        command("backup", f"{folder}/{name}", "--keys", f"{folder}/keys", "--config", names["node_config"])

    def first(stream: Any) -> object:
        with stream:
            return next(stream)

    def asked(job: Job[Any]) -> int:
        wait_until(lambda: bool(job.status().questions))
        return job.status().questions[0].id

    def postpone(name: str, count: int) -> None:
        with client.create_session(name).transaction() as transaction:
            for number in range(count):
                transaction.submit("child", number=number, delay_s=86400)

    def add(number: int) -> None:
        fate = UNUSUAL[number] if number < len(UNUSUAL) else "sleeps" if number % 10 < 7 else "finishes"
        client.create_session(f"order-{number}").submit("order", job_name="order", fate=fate)
        client.call("track", f"order-{number}")
        session.put("changing", number)
        if number % 10 == 1:
            client.create_session(f"sealed:{number}", subject=f"subject-{number}")
            client.programs.put(f"p{number}", {"number": number})

    session, copied = client.create_session("large"), client.create_session("copied")
    for target, start in itertools.product((session, copied), range(0, size, BATCH)):
        with target.transaction() as transaction:
            transaction.update({f"v{number}": number for number in range(start, min(size, start + BATCH))})
    session.put("counter", 0)
    session.extend("list", [f"item {number}" for number in range(size)])
    with ThreadPoolExecutor(32) as threads:
        list(threads.map(add, range(size)))
    session.submit("child", number=1, job_name="done")
    session.submit("steps", count=size // 10, fails=True, job_name="failed")
    wait_for_jobs(client, "", ("ready", "running"))
    document = copied.export()
    write_document(document, folder / "document")
    names: dict[str, Any] = {
        "client": client,
        "session": session,
        "programs": client.programs,
        "document": document,
    }
    names |= {"size": size, "tenth": size // 10, "numbers": list(range(size)), "folder": folder}
    names |= {"filled": position(), "filled_at": datetime.now(UTC).strftime("%FT%T.%fZ")}
    names |= {"cluster_dir": interfaces.cluster.folder, "python": sys.executable}
    names["node_config"] = f"{interfaces.cluster.folder}/node-1/node.toml"
    names["release"] = command("release", "ls")[0]["release"]
    return names | {it.__name__: it for it in (back_up, position, first, asked, postpone, itertools.islice)}


def measure(run: Callable[[], object], pids: list[int]) -> Cost:
    """Run an operation once."""

    def used_s() -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return time.process_time() + commands.ru_utime + commands.ru_stime + sum(map(processes.clock_s, pids))

    before_s, began = used_s(), time.perf_counter()
    answer = run()
    wall_s, cpu_s = time.perf_counter() - began, used_s() - before_s
    return Cost(1000 * cpu_s, 1000 * wall_s, len(answer if isinstance(answer, bytes) else repr(answer)))


def sweep(flags: argparse.Namespace, size: int, problems: list[str]) -> Costs:
    """Measure the selected operations on a new cluster of this size."""

    def once(operation: Mapping[str, Any], interface: str) -> Cost:
        own = names | {"new": f"new-{next(NUMBERS):06}"}
        exec(operation.get("setup", ""), own)  # noqa: S102
        if interface == "python":
            return measure(lambda: evaluate(operation[interface], own), pids)
        text = Template(operation[interface]).substitute(own)
        return measure(lambda: getattr(interfaces, interface)(text, operation.get("until", "")), pids)

    costs: Costs = {}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=TEMPORARY)))
        binary, port = Path(flags.binary).resolve(), _ports.reserve_base(NODES, stack)
        cluster = Project(binary, port, dict(flags.env), flags.set, module="sweep_tools", packages=())
        stack.enter_context(running(cluster, folder, keep=False))
        client = stack.enter_context(connect(cluster.endpoints, timeout_s=TIMEOUT_S))
        interfaces = Interfaces(cluster)
        names = fill(client, interfaces, folder, size)
        for (title, operation), interface in itertools.product(OPERATIONS.items(), INTERFACES):
            if interface not in operation or not re.search(flags.only, title):
                continue
            pids = [process.pid for process in processes.tree(cluster.pids())]
            try:
                runs = [once(operation, interface) for _ in range(flags.rounds)]
            except (OperationError, SnakepitError) as error:
                problems.append(f"{title}, {interface}, size {size}: {error}".strip())
                continue
            costs[title, interface] = cost = Cost(*map(median, zip(*runs, strict=True)))
            say(f"size {size}: {title}, {interface}: {cost.cpu_ms:.1f} ms of CPU time")
    return costs


def findings(small: Costs, large: Costs) -> Iterator[tuple[float, str]]:
    """Yield the excess CPU time at the larger size, and a description, of each operation that stands out."""
    # The cost of an interface's cheapest operation, such as starting a process, would hide any growth.
    fixed_ms = {
        name: min((it.cpu_ms for key, it in large.items() if key[1] == name), default=0)
        for name in INTERFACES
    }
    net_ms = {key: cost.cpu_ms - fixed_ms[key[1]] for key, cost in large.items()}
    for key in small.keys() & large.keys():
        (title, interface), before, after = key, small[key], large[key]
        answer_growth = max(1.0, after.answer_bytes / max(1.0, before.answer_bytes))
        growth = GROWTH if OPERATIONS[title].get("linear") else answer_growth
        best = min(
            (name for name in INTERFACES if (title, name) in large), key=lambda name: net_ms[title, name]
        )
        expectations = {
            "grows faster than its answer": max(0.0, before.cpu_ms - fixed_ms[interface]) * growth,
            f"is slower than through {best}": net_ms[title, best],
        }
        for problem, net_expected_ms in expectations.items():
            expected_ms = fixed_ms[interface] + net_expected_ms
            if after.cpu_ms > max(FACTOR_MIN * expected_ms, expected_ms + EXCESS_MS_MIN):
                times = f"{after.cpu_ms:,.0f} ms instead of {expected_ms:,.0f}"
                yield after.cpu_ms - expected_ms, f"{title}, through {interface}, {problem}: {times}"


def main(parser: argparse.ArgumentParser) -> None:
    """Print all costs, and then the findings, worst first. Exit with an error if any operation has failed."""
    add_project(parser)
    add = parser.add_argument
    add("--size", type=int, default=300, help="the smaller size, at least 30 (300)")
    add("--rounds", type=int, default=3, help="measurements of each operation (3)")
    add("--only", default="", metavar="REGEX", help="measure only the operations with such a title")
    flags = parser.parse_args()
    if flags.size < 30 or flags.rounds < 1:
        parser.error("the size must be at least 30, and the rounds at least 1")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    problems: list[str] = []
    small, large = (sweep(flags, size, problems) for size in (flags.size, GROWTH * flags.size))
    lines = (
        [*key, *(f"{one:,.1f}; {ten:,.1f}" for one, ten in zip(small[key], large[key], strict=True))]
        for key in large
        if key in small
    )
    print(*markdown("Operation | Interface | CPU (ms) | Wall time (ms) | Answer (bytes)", lines), sep="\n")
    print(*(f"- {text}" for _, text in sorted(findings(small, large), reverse=True)), sep="\n")
    if problems:
        sys.exit("\n".join(f"error: {problem}" for problem in problems))
