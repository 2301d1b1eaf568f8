"""Run all rounds of all measurements."""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import time
from dataclasses import replace
from pathlib import Path

from bench_lib import options
from bench_lib.harness import Harness
from bench_lib.host import machine
from bench_lib.systems import asgi, celery, etcd, redis, restate, snakepit
from bench_lib.systems.ray import RAY
from bench_lib.systems.system import say
from bench_lib.tables import jobs, requests, sessions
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
    flag_texts = {name: str(value) for name, value in vars(flags).items()}
    results = Results(folder, machine.facts(folder, _versions(binary, flags)), flag_texts)
    say(json.dumps(results.machine, indent=2))
    harness = Harness(binary, flags, results)
    try:
        if flags.first:
            sessions.measure(replace(harness, flags=flags.first))
        if flags.jobs:
            jobs.measure(harness)
        if flags.state:
            requests.measure(harness)
    except KeyboardInterrupt:
        say("stopped; these are the results so far")
        return 130
    finally:
        text = _report(results, flags)
        (folder / "table.md").write_text(text)
        print(text)
        say(f"results: {folder}")
    return 1 if sessions.faults(results) or jobs.faults(results) else 0


def _report(results: Results, flags: argparse.Namespace) -> str:
    """Render the tables, and how busy the machine was."""
    lines = sessions.table(results, flags.first) if flags.first else []
    lines += requests.state_table(results, flags) if flags.state else []
    lines += jobs.table(results, flags) if flags.jobs else []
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
    if "restate" in rivals:
        versions["restate"] = restate.VERSION
        versions["services"] = ", ".join(asgi.PACKAGES)
    if "ray" in rivals:
        versions["ray"] = RAY
    if "celery" in flags.against:
        versions |= {"celery": f"{celery.CELERY}, {redis.CLIENT}", "redis": redis.version()}
    return versions
