"""Benchmarks of one question, which `scripts/bench NAME` runs."""

from __future__ import annotations

import argparse
import importlib
import os
import subprocess
import sys

# The modules of this folder. Only the chosen one is imported, because some need further packages.
MODULES = {
    "arrivals": "the time to the first token at a fixed arrival rate, with 2 GB of chats",
    "audit": "a receipt with ten times the history, and an export with and without decoded values",
    "backlog": "a bystander's latency beside a batch of slow jobs, and while many timers fire",
    "chat": "an LLM chat, steps and failover, beside Postgres, DBOS, LangGraph, Restate and etcd",
    "compare": "several builds or settings, in turn",
    "faults": "the pauses that hung disks, partitions and dead machines cause, beside etcd; needs root",
    "fleet": "the job throughput of 5 and 50 workers in a fleet, their cost for the leader, and an update",
    "flood": "a client beside a flood of requests",
    "growth": "disk, joins, restores and diffs with ten times the history, and calls beside uploads",
    "operations": "changes of members, a new node with data, backups and restores",
    "overload": "the successful calls of a real model at up to five times its capacity, beside FastAPI",
    "deploy": "the time of a code-only deploy and of a rollback, on three nodes",
    "deploy_check": "the time and memory of a deploy's check of many open workflows",
    "removal": "a restore that removes 90% of a shop's orders, or finished jobs, beside an ordinary one",
    "round_trips": "the network round trips of a job; needs root",
    "sessions": "listings, memory and a restart with a million sessions",
    "shared_sessions": "an atomic tool beside a plain one, and a long chat",
    "shop": "the time and memory of audits with up to 40,000 orders, and a large shop's faults",
    "sweep": "every documented operation through Python, the CLI, HTTP and MCP, with ten times the data",
    "uploads": "the server CPU time for uploads of 1 and 10 MB, beside a form in FastAPI",
    "values": "the CPU time for models, tables and steps in Python, beside the previous release",
    "waiting": "idle CPU, writes and wakes beside many jobs that wait for a variable",
    "web": "calls over HTTP and MCP, and the pages of the console",
}
STORAGE = ("--package=snakepit-storage", "--features=jemalloc")
# Examples of the storage crate: the arguments and the subject.
EXAMPLES = {
    "apply_time": ("[PART_OF_A_NAME]", "the time to apply the largest commands"),
    "log_speed": ("EVENTS DIR", "reading, replaying and restoring the event log"),
}
SUBJECTS = MODULES | {name: subject for name, (_, subject) in EXAMPLES.items()}


def overview() -> str:
    """Return the list of the benchmarks, for `--help`."""
    lines = (f"  {name:22}{subject}" for name, subject in SUBJECTS.items())
    return "\n".join(["single benchmarks (scripts/bench NAME --help):", *lines])


def run(name: str) -> int:
    """Run a benchmark with the arguments of this process, and return its exit code."""
    if name in EXAMPLES:
        return _run_example(name, sys.argv[1:])
    module = importlib.import_module(f"{__name__}.{name}")
    parser = argparse.ArgumentParser(
        prog=f"scripts/bench {name}",
        description=module.__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    module.main(parser)
    return 0


def add_binary(parser: argparse.ArgumentParser) -> None:
    """Add the argument that names the measured program. It is optional if SNAKEPIT_BIN is set."""
    built = os.environ.get("SNAKEPIT_BIN")
    text = "the measured program (the one that scripts/bench builds)"
    parser.add_argument("binary", nargs="?" if built else None, default=built, metavar="BINARY", help=text)


def add_project(parser: argparse.ArgumentParser) -> None:
    """Add the program, and the options that change a project's defaults."""

    def variable(text: str) -> tuple[str, str]:
        name, value = text.split("=", 1)
        return name, value

    add_binary(parser)
    add = parser.add_argument
    text = "a setting of the project, such as size=2 or affinity=none; repeatable"
    add("--set", action="append", default=[], metavar="KEY=VALUE", help=text)
    text = "an environment variable for the nodes, such as a setting; repeatable"
    add("--env", type=variable, action="append", default=[], metavar="NAME=VALUE", help=text)


def _run_example(name: str, words: list[str]) -> int:
    arguments, subject = EXAMPLES[name]
    if {"-h", "--help"} & set(words):
        print(f"usage: scripts/bench {name} {arguments}\n\nMeasure {subject}.")
        return 0
    command = ["cargo", "run", "--locked", "--release", *STORAGE, "--example", name, "--", *words]
    return subprocess.run(command, check=False).returncode
