"""Run all rounds of all measurements, then the extra measurements."""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import time
from dataclasses import replace
from pathlib import Path

from bench_lib import before, options
from bench_lib.cells import Cell, state_cells
from bench_lib.extras import outage
from bench_lib.extras.workers import EXTRAS
from bench_lib.harness import Harness
from bench_lib.host import machine
from bench_lib.systems import asgi, celery, etcd, postgres, redis, restate, snakepit
from bench_lib.systems.ray import RAY
from bench_lib.systems.system import say
from bench_lib.tables import jobs, python_clients, requests, sessions
from bench_lib.tables.report import OTHERS_CORES_MAX, Results


def main(description: str) -> int:
    """Run the benchmarks and print the results; return 0 if nothing failed."""
    # Both signals raise an exception, so that running systems are stopped. This also works in the background,
    # where a shell tells its programs to ignore SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    flags = options.read(description)
    folder = flags.results / time.strftime("%Y-%m-%dT%H-%M-%S")
    folder.mkdir(parents=True)
    binary = Path(os.environ["SNAKEPIT_BIN"])
    if flags.before:
        flags.before_source = before.checkout(flags.before, folder.resolve())
    flag_texts = {name: str(value) for name, value in vars(flags).items()}
    results = Results(folder, machine.facts(folder, _versions(binary, flags)), flag_texts)
    say(json.dumps(results.machine, indent=2))
    harness = Harness(binary, flags, results)
    # Creating a system installs its packages, which must happen before a comparison leaves the network.
    callers = requests.callers(harness) if flags.tools else []
    try:
        if flags.first:
            flags.first.before_source = flags.before_source
            sessions.measure(replace(harness, flags=flags.first))
        if flags.jobs:
            jobs.measure(harness)
        if flags.state:
            requests.measure(harness, requests.stores(harness), state_cells(flags))
        if flags.tools:
            requests.measure(harness, callers, [Cell("call", clients) for clients in flags.call_clients])
        if flags.python:
            python_clients.measure(harness)
        _extras(harness)
    except KeyboardInterrupt:
        say("stopped; these are the results so far")
        return 130
    finally:
        text = _report(results, flags)
        (folder / "table.md").write_text(text)
        print(text)
        say(f"results: {folder}")
    return 1 if sessions.faults(results) or jobs.faults(results) else 0


def _extras(harness: Harness) -> None:
    flags = harness.flags
    if "call" in flags.extra:
        pools = harness.cluster((1, 1, 1), name="3 workers, echo", tool="echo")
        for clients in flags.clients:
            harness.round(0, [pools], [Cell("call", clients)])
    if "failover" in flags.extra:
        for system in requests.stores(harness):
            with harness.running(system):
                outcome = system.failover(flags.failover_rounds)
                say(f"{system.name}: failover, median {outcome['median_ms']} ms")
                harness.results.add(
                    {"system": system.name, "op": "failover", "clients": 1, "result": outcome}
                )
    if "outage" in flags.extra:
        outage.measure(harness, requests.stores(harness))
    for name in flags.extra:
        if name in EXTRAS:
            EXTRAS[name](harness)


def _report(results: Results, flags: argparse.Namespace) -> str:
    """Render the tables, then the extra measurements, and how busy the machine was."""
    lines = sessions.table(results, flags.first) if flags.first else []
    lines += requests.state_table(results, flags) if flags.state else []
    if flags.jobs or flags.python:
        lines += (jobs.table if flags.jobs else python_clients.table)(results, flags)
    else:
        lines += requests.calls_table(results)
    for run in results.runs:
        result = run["result"]
        if run["op"] == "failover":
            rounds = ", ".join(str(each["outage_ms"]) for each in result["rounds"])
            lines.append(f"failover, {run['system']}: median {result['median_ms']} ms ({rounds})\n")
        elif "unit" in result:
            rounds = ", ".join(f"{value:,.0f}" for value in result["rounds"])
            name = run["op"] if run["system"] == "snakepit" else f"{run['op']}, {run['system']}"
            lines.append(f"{name}: median {result['median']:,.0f} {result['unit']} ({rounds})\n")
    worst = max((run.get("others_cores", 0.0) for run in results.runs), default=0.0)
    lines.append(f"Other processes used up to {worst:.2f} cores during a measurement.")
    if worst > OTHERS_CORES_MAX:
        lines.append("**The machine was busy: do not use these results to compare systems.**")
    return "\n".join(lines) + "\n"


def _versions(binary: Path, flags: argparse.Namespace) -> dict[str, str]:
    versions = {"snakepit": snakepit.version(binary)}
    if "etcd" in flags.against:
        versions["etcd"] = etcd.version()
    rivals = set(flags.first.against if flags.first else flags.against if flags.jobs else [])
    if flags.before_binary:
        versions["before"] = snakepit.version(flags.before_binary)
    if "postgres" in rivals:
        versions["postgres"] = postgres.version()
    if "restate" in rivals:
        versions["restate"] = restate.VERSION
    if {"postgres", "restate"} & rivals:
        versions["services"] = ", ".join(asgi.PACKAGES)
    if {"ray", "ray-get"} & {*rivals, *flags.against}:
        versions["ray"] = RAY
    if "celery" in flags.against:
        versions |= {"celery": f"{celery.CELERY}, {redis.CLIENT}", "redis": redis.version()}
    if "redis" in flags.against:
        versions |= {"redis-py": redis.CLIENT, "redis": redis.version()}
    return versions
