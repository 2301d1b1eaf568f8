"""The command line of `scripts/bench`."""

from __future__ import annotations

import argparse
import os
from pathlib import Path

from bench_lib import singles
from bench_lib.cells import TARGETS
from bench_lib.tables import jobs
from bench_lib.tables.sessions import CELLS, RIVALS, TOOLS

STORES = ("etcd",)
NOTES = """\
Without options, it measures a tool with its session, and then set and get beside etcd. The first run installs
the other systems with apt, and with pip and npm into ${XDG_CACHE_HOME:-$HOME/.cache}/snakepit/rivals. They
listen only on loopback, and their telemetry is off. Restate still asks GitHub for its latest release, so it
is measured only if the script may move into a network namespace. If root runs the script, Postgres runs as
nobody, in /var/tmp. `SNAKEPIT_BIN=FILE .venv/bin/python scripts/bench.py` takes the same arguments, and
builds no node.

parts of --jobs, for --cells:
  one                   time from submit to start on an idle system, beside the time of a set
  many                  jobs per second, from submit to recorded result, of 64 callers
  deaths                time from SIGKILL of a worker or a node until its job runs again
  waiting               memory, idle time and speed with a thousand waiting jobs, and with --waiting
"""


def _parser(description: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="scripts/bench",
        usage="%(prog)s [option…]\n       %(prog)s NAME [argument…]",
        description=description,
        epilog=f"{NOTES}\n{singles.overview()}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    systems = "systems to compare with: restate, ray, celery, etcd, or none"
    add("--against", type=_words, metavar="A,B", help=systems)
    sessions = "measure only tools that read and write their session (--against restate,ray)"
    add("--sessions", action="store_true", help=sessions)
    cells = "with --sessions: one caller, many with a session each, or many in one (one,many,shared)"
    add("--cells", type=_words, metavar="A,B", help=cells)
    add("--jobs", action="store_true", help="measure only jobs (--against celery,restate)")
    add("--waiting", type=int, metavar="N", help="with --jobs: the number of waiting jobs (1000000)")
    add("--rounds", type=int, default=3, help="number of repetitions of each measurement (3)")
    add("--duration", type=_seconds, help="seconds per measurement (10; for sessions and jobs 2)")
    add(
        "--warmup", type=_seconds, help="seconds of load before each measurement (2; for sessions and jobs 1)"
    )
    operations = "operations to compare with etcd (set,get), or with --sessions (atomic,plain)"
    add("--ops", type=_words, metavar="A,B", help=operations)
    add("--clients", type=_numbers, metavar="N,N", help="numbers of clients (1,64,256)")
    targets = "any; with fewer clients than nodes leader,followers"
    add("--targets", type=_words, metavar="A,B", help=f"nodes to use: any, leader, followers ({targets})")
    add("--value-bytes", type=int, default=256, help="size of a value (256)")
    add("--base-port", type=int, default=7301, help="first port to use (7301)")
    state = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state")
    add("--results", type=Path, default=state / "snakepit/bench", help="folder for results and data")
    add("--keep", action="store_true", help="keep the nodes' data and logs")
    add("--quick-build", action="store_true", help="build in less time; the nodes are a little slower")
    return parser


def read(description: str, words: list[str] | None = None) -> argparse.Namespace:
    """Read the flags. `first`, `jobs` and `state` select the result tables."""
    parser = _parser(description)
    flags = parser.parse_args(words)
    if flags.jobs:
        return _select_jobs(parser, flags)
    if flags.waiting is not None:
        parser.error("--waiting needs --jobs")
    flags.sessions |= bool(flags.cells or set(RIVALS) & set(flags.against or []))
    if flags.sessions and (flags.clients or flags.targets):
        parser.error("the table of --sessions has no --clients or --targets; see --cells")
    is_default = all(value is None for value in (flags.against, flags.ops, flags.clients, flags.targets))
    # The first table has its own flags, because the tables that follow it have other defaults.
    flags.first = _first_table(parser, flags) if flags.sessions or is_default else None
    flags.duration = 10 if flags.duration is None else flags.duration
    flags.warmup = 2 if flags.warmup is None else flags.warmup
    flags.state = not flags.sessions
    if flags.sessions:
        flags.against = []
    elif flags.against is None:
        flags.against = list(STORES)
    flags.ops = ["set", "get"] if flags.ops is None else flags.ops
    _check(parser, "--against", flags.against, STORES)
    _check(parser, "--targets", flags.targets or [], TARGETS)
    flags.clients = flags.clients or [1, 64, 256]
    return flags


def _first_table(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> argparse.Namespace:
    defaults = {"against": RIVALS, "ops": TOOLS, "cells": CELLS, "duration": 2, "warmup": 1}
    given = {name: value for name, value in vars(flags).items() if value is not None}
    first = argparse.Namespace(**(vars(flags) | defaults | given))
    _check(parser, "--against", first.against, RIVALS)
    _check(parser, "--ops", first.ops, TOOLS)
    _check(parser, "--cells", first.cells, CELLS)
    return first


def _select_jobs(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> argparse.Namespace:
    for name in ("sessions", "ops", "clients", "targets"):
        if getattr(flags, name):
            parser.error(f"the tables of --jobs have no --{name}; see --cells")
    defaults = {"against": jobs.RIVALS, "cells": jobs.PARTS, "duration": 2, "warmup": 1, "waiting": 1_000_000}
    given = {name: value for name, value in vars(flags).items() if value is not None}
    others: dict[str, object] = {"first": None, "state": False}
    flags = argparse.Namespace(**(vars(flags) | defaults | given | others))
    _check(parser, "--against", flags.against, jobs.RIVALS)
    _check(parser, "--cells", flags.cells, jobs.PARTS)
    return flags


def _check(parser: argparse.ArgumentParser, option: str, names: list[str], valid: tuple[str, ...]) -> None:
    for name in names:
        if name not in valid:
            parser.error(f"{option}: unknown value {name}; use {', '.join(valid)}")


def _words(text: str) -> list[str]:
    return [] if text == "none" else text.split(",")


def _seconds(text: str) -> float:
    return int(text) if text.isdecimal() else float(text)


def _numbers(text: str) -> list[int]:
    return [int(word) for word in text.split(",")]
