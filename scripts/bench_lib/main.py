"""Run all rounds of all measurements, then the extra measurements."""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from bench_lib import before, options
from bench_lib.cells import Cell, state_cells
from bench_lib.extras import EXTRAS, outage
from bench_lib.extras.rig import Rig
from bench_lib.host import machine
from bench_lib.systems import asgi, celery, etcd, postgres, redis, restate, snakepit
from bench_lib.systems.celery import Celery
from bench_lib.systems.etcd import Etcd
from bench_lib.systems.ray import RAY, Ray
from bench_lib.systems.sdk import Sdk
from bench_lib.systems.snakepit import Cluster
from bench_lib.systems.system import System, measure_cell, running, say
from bench_lib.tables import jobs, jobs_table, python_clients, sessions, sessions_table
from bench_lib.tables.report import Results, report

# Workers of each node. Every system has two workers in total.
THREE_NODES, ONE_NODE = (1, 1, 0), (2,)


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
    stores, callers = _stores(binary, flags), _callers(binary, flags)
    flag_texts = {name: str(value) for name, value in vars(flags).items()}
    results = Results(folder, machine.facts(folder, _versions(binary, flags)), flag_texts)
    say(json.dumps(results.machine, indent=2))
    try:
        if flags.first:
            flags.first.before_source = flags.before_source
            sessions.measure(binary, flags.first, results)
        if flags.jobs:
            jobs.measure(binary, flags, results)
        if flags.state:
            _rounds(stores, state_cells(flags), flags, results)
        if flags.tools:
            _rounds(callers, [Cell("call", clients) for clients in flags.call_clients], flags, results)
        if flags.python:
            python_clients.measure(binary, flags, results)
        _extras(binary, stores, flags, results)
    except KeyboardInterrupt:
        say("stopped; these are the results so far")
        return 130
    finally:
        first = sessions_table.table(results, flags.first) if flags.first else []
        first += jobs_table.table(results, flags) if flags.jobs else []
        text = report(results, flags, python_clients.table(results, flags) if flags.python else first)
        (folder / "table.md").write_text(text)
        print(text)
        say(f"results: {folder}")
    return 1 if sessions_table.faults(results) or jobs_table.faults(results) else 0


def _stores(binary: Path, flags: argparse.Namespace) -> list[Cluster | Etcd]:
    """Return the systems that store state."""
    systems: list[Cluster | Etcd] = [Cluster(binary, flags.base_port)]
    if "etcd" in flags.against:
        load = os.environ.get("SNAKEPIT_ETCD_BENCH") or binary.parent / "examples/etcd_bench"
        systems.append(Etcd(Path(load), flags.base_port + 500))
    return systems


def _callers(binary: Path, flags: argparse.Namespace) -> list[System]:
    """Return the systems that run functions, in the order of `--against`."""
    if not flags.tools:
        return []
    systems: list[System] = [
        Cluster(binary, flags.base_port, THREE_NODES),
        Cluster(binary, flags.base_port, ONE_NODE, name="snakepit 1 node"),
    ]
    for name in flags.against:
        if name == "sdk":
            systems.append(Sdk(binary, flags.base_port, THREE_NODES, name="snakepit sdk"))
        elif name == "celery":
            systems.append(Celery())
        elif name in {"ray", "ray-get"}:
            systems.append(Ray("get" if name == "ray-get" else "wait"))
    return systems


def _rounds(
    systems: Sequence[System], cells: list[Cell], flags: argparse.Namespace, results: Results
) -> None:
    """Measure each cell once per round. Reverse the order of the systems in every second round."""
    for number in range(flags.rounds):
        for cell in cells:
            for system in systems if number % 2 == 0 else systems[::-1]:
                with running(system, results.folder, flags.keep):
                    results.add(measure_cell(system, number, cell, flags))


def _extras(binary: Path, stores: list[Cluster | Etcd], flags: argparse.Namespace, results: Results) -> None:
    if "call" in flags.extra:
        pools = Cluster(binary, flags.base_port, (1, 1, 1), name="3 workers, echo", tool="echo")
        for clients in flags.clients:
            with running(pools, results.folder, flags.keep):
                results.add(measure_cell(pools, 0, Cell("call", clients), flags))
    if "failover" in flags.extra:
        for system in stores:
            with running(system, results.folder, flags.keep):
                outcome = system.failover(flags.failover_rounds)
                say(f"{system.name}: failover, median {outcome['median_ms']} ms")
                results.add({"system": system.name, "op": "failover", "clients": 1, "result": outcome})
    rig = Rig(binary, results.folder, flags, results)
    if "outage" in flags.extra:
        outage.measure(stores, rig)
    for name in flags.extra:
        if name in EXTRAS:
            EXTRAS[name](rig)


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
