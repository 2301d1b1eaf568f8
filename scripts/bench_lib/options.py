"""The command line of `scripts/bench`."""

from __future__ import annotations

import argparse
import os
import re
from pathlib import Path

from bench_lib import singles
from bench_lib.cells import TARGETS
from bench_lib.extras.workers import EXTRAS
from bench_lib.tables import jobs
from bench_lib.tables.python_clients import OPERATIONS
from bench_lib.tables.sessions import CELLS, RIVALS, TOOLS, Size

STORES = ("etcd",)
CALLERS = ("ray", "ray-get", "celery", "sdk")
PYTHON_RIVALS = ("grpcio", "redis", "ray")
CLUSTER_EXTRAS = ("call", "failover")
ALL_EXTRAS = (*CLUSTER_EXTRAS, "outage", *EXTRAS)
NOTES = """\
Without options, it measures a tool with its session, and then set and get beside etcd. The first run installs
the other systems with apt, and with pip and npm into ${XDG_CACHE_HOME:-$HOME/.cache}/snakepit/rivals. They
listen only on loopback, and their telemetry is off. Restate still asks GitHub for its latest release, so it
is measured only if the script may move into a network namespace. If root runs the script, Postgres runs as
nobody, in /var/tmp. `SNAKEPIT_BIN=FILE .venv/bin/python scripts/bench.py` takes the same arguments, and
builds no node.

some systems of --against:
  sdk                   Snakepit through its Python client, instead of `snakepit bench`
  ray-get               Ray with ray.get for the oldest call, instead of ray.wait for the next result
  grpcio                the Python client with SNAKEPIT_TRANSPORT=grpcio

parts of --jobs, for --cells:
  one                   time from submit to start on an idle system, beside the time of a set
  many                  jobs per second, from submit to recorded result, of 64 callers
  deaths                time from SIGKILL of a worker or a node until its job runs again
  waiting               memory, idle time and speed with a thousand waiting jobs, and with --waiting
  without               sets and calls without jobs, beside the nodes of --before-binary

measurements of --extra:
  call                  calls of echo with a value, on three nodes with one worker each
  outage                time from SIGKILL of the leader to the next acknowledged write; one starts every 2 ms
  failover              the same for one writer, who waits 100 ms for a response and 5 ms after an error
  start16               time from the start of an empty node until its 16 workers are ready
  respawn               time from SIGKILL of one of eight workers until all are ready again
  stream                chunks per second of one streaming call to the Python client
  journal               calls of 64 callers, with the journals off and full in turn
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
    systems = "systems to compare with: postgres, restate, etcd, ray, ray-get, celery, sdk, or none"
    add("--against", type=_words, metavar="A,B", help=systems)
    sessions = "measure only tools that read and write their session (--against postgres,restate,ray)"
    add("--sessions", action="store_true", help=sessions)
    cells = "with --sessions: one caller, many with a session each, or many in one (one,many,shared)"
    add("--cells", type=_words, metavar="A,B", help=cells)
    sizes = "with --sessions: compare numbers of sessions and of their variables, such as 100x100,100x1000"
    add("--sizes", type=_sizes, metavar="SxV,SxV", help=sizes)
    add("--jobs", action="store_true", help="measure only jobs (--against celery,restate)")
    add("--waiting", type=int, metavar="N", help="with --jobs: the number of waiting jobs (1000000)")
    add("--calls", action="store_true", help="measure only calls of tools (--against ray,celery)")
    add("--python", action="store_true", help="measure only Python clients (--against grpcio,redis,ray)")
    before = "with --sessions or --python: also measure the Python package of this commit"
    add("--before", metavar="COMMIT", help=before)
    add(
        "--before-source", type=_source, metavar="DIR", help="the same for the package in a folder python/src"
    )
    add("--before-binary", type=Path, metavar="FILE", help="the nodes for that package (today's)")
    add("--rounds", type=int, default=3, help="number of repetitions of each measurement (3)")
    add("--duration", type=_seconds, help="seconds per measurement (10; for sessions and jobs 2)")
    add(
        "--warmup", type=_seconds, help="seconds of load before each measurement (2; for sessions and jobs 1)"
    )
    operations = "operations to compare with etcd (set,get), with --python (get,lease,set,call)"
    operations += ", or with --sessions (atomic,plain)"
    add("--ops", type=_words, metavar="A,B", help=operations)
    add("--clients", type=_numbers, metavar="N,N", help="numbers of clients (1,64,256; for calls 1,64)")
    targets = "any; with fewer clients than nodes leader,followers"
    add("--targets", type=_words, metavar="A,B", help=f"nodes to use: any, leader, followers ({targets})")
    add("--value-bytes", type=int, default=256, help="size of a value (256)")
    extras = ", ".join(ALL_EXTRAS)
    extras = f"extra measurements: {extras}, or none (with etcd call,failover)"
    add("--extra", type=_words, metavar="A,B", help=extras)
    add("--failover-rounds", type=int, default=7, help="number of leaders to kill (7)")
    add("--base-port", type=int, default=7301, help="first port to use (7301)")
    state = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state")
    add("--results", type=Path, default=state / "snakepit/bench", help="folder for results and data")
    add("--keep", action="store_true", help="keep the nodes' data and logs")
    add("--quick-build", action="store_true", help="build in less time; the nodes are a little slower")
    return parser


def read(description: str, words: list[str] | None = None) -> argparse.Namespace:
    """Read the flags. `first`, `jobs`, `state`, `tools` and `python` select the result tables."""
    parser = _parser(description)
    flags = parser.parse_args(words)
    if flags.jobs:
        return _select_jobs(parser, flags)
    if flags.waiting is not None:
        parser.error("--waiting needs --jobs")
    flags.sessions |= bool(flags.cells or flags.sizes or {"postgres", "restate"} & set(flags.against or []))
    _check_combinations(parser, flags)
    selections = (flags.against, flags.ops, flags.clients, flags.targets, flags.extra)
    is_default = not (flags.calls or flags.python) and all(value is None for value in selections)
    # The first table has its own flags, because the tables that follow it have other defaults.
    flags.first = _first_table(parser, flags) if flags.sessions or is_default else None
    flags.duration = 10 if flags.duration is None else flags.duration
    flags.warmup = 2 if flags.warmup is None else flags.warmup
    if flags.sessions:
        flags.against, flags.tools, flags.state = [], False, False
    elif flags.python:
        _select_python(parser, flags)
    else:
        _select_systems(parser, flags)
    _check(parser, "--targets", flags.targets or [], TARGETS)
    if flags.extra is None:
        flags.extra = list(CLUSTER_EXTRAS) if flags.state else []
    _check(parser, "--extra", flags.extra, ALL_EXTRAS)
    flags.call_clients = flags.clients or [1, 64]
    flags.clients = flags.clients or [1, 64, 256]
    return flags


def _check_combinations(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> None:
    has_before = flags.before or flags.before_source
    if (has_before and not (flags.python or flags.sessions)) or (flags.before_binary and not has_before):
        parser.error(
            "--before needs --sessions or --python, and --before-binary needs --before or --before-source"
        )
    if flags.before and flags.before_source:
        parser.error("give either --before or --before-source")
    if flags.sessions and (flags.calls or flags.python or flags.clients or flags.targets):
        parser.error("the table of --sessions has no --calls, --python, --clients or --targets; see --cells")
    if flags.sizes and (flags.against or has_before):
        parser.error("--sizes compares Snakepit with itself, so it has no --against or --before")


def _first_table(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> argparse.Namespace:
    defaults = {"against": RIVALS, "ops": TOOLS, "cells": CELLS, "duration": 2, "warmup": 1}
    if flags.sizes:
        defaults |= {"against": [], "ops": ["atomic"], "cells": ["one", "many"]}
    given = {name: value for name, value in vars(flags).items() if value is not None}
    first = argparse.Namespace(**(vars(flags) | defaults | given))
    _check(parser, "--against", first.against, RIVALS)
    _check(parser, "--ops", first.ops, TOOLS)
    _check(parser, "--cells", first.cells, CELLS)
    return first


def _select_jobs(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> argparse.Namespace:
    for name in ("sessions", "sizes", "calls", "python", "ops", "clients", "targets", "extra"):
        if getattr(flags, name):
            parser.error(f"the tables of --jobs have no --{name}; see --cells")
    if (flags.before or flags.before_source) and not flags.before_binary:
        parser.error("with --jobs, --before needs --before-binary")
    defaults = {"against": jobs.RIVALS, "cells": jobs.PARTS, "duration": 2, "warmup": 1, "waiting": 1_000_000}
    given = {name: value for name, value in vars(flags).items() if value is not None}
    others: dict[str, object] = {"first": None, "state": False, "tools": False, "extra": []}
    flags = argparse.Namespace(**(vars(flags) | defaults | given | others))
    _check(parser, "--against", flags.against, jobs.RIVALS)
    _check(parser, "--cells", flags.cells, jobs.PARTS)
    return flags


def _select_python(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> None:
    flags.against = list(PYTHON_RIVALS) if flags.against is None else flags.against
    flags.ops = list(OPERATIONS) if flags.ops is None else flags.ops
    _check(parser, "--against", flags.against, PYTHON_RIVALS)
    _check(parser, "--ops", flags.ops, OPERATIONS)
    flags.tools = flags.state = False


def _select_systems(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> None:
    if flags.against is None:
        flags.against = ["ray", "celery"] if flags.calls else ["etcd"]
    flags.ops = ["set", "get"] if flags.ops is None else flags.ops
    _check(parser, "--against", flags.against, (*STORES, *CALLERS))
    flags.tools = flags.calls or any(name in CALLERS for name in flags.against)
    flags.state = not flags.tools or (not flags.calls and "etcd" in flags.against)


def _check(parser: argparse.ArgumentParser, option: str, names: list[str], valid: tuple[str, ...]) -> None:
    for name in names:
        if name not in valid:
            parser.error(f"{option}: unknown value {name}; use {', '.join(valid)}")


def _words(text: str) -> list[str]:
    return [] if text == "none" else text.split(",")


def _seconds(text: str) -> float:
    return int(text) if text.isdecimal() else float(text)


def _sizes(text: str) -> list[Size]:
    if not re.fullmatch(r"([1-9]\d*x[1-9]\d*,)+", f"{text},"):
        raise argparse.ArgumentTypeError("write sessions and variables like this: 100x100,100x1000")
    return [Size(*map(int, word.split("x"))) for word in text.split(",")]


def _source(text: str) -> Path:
    # Otherwise Python would silently import today's package.
    if not Path(text, "snakepit/__init__.py").exists():
        raise argparse.ArgumentTypeError(f"{text} has no package snakepit; name the folder python/src")
    return Path(text).resolve()


def _numbers(text: str) -> list[int]:
    return [int(word) for word in text.split(",")]
