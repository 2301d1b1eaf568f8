"""The command line of `scripts/bench`."""

from __future__ import annotations

import argparse
import os
from pathlib import Path

from bench_lib.cells import TARGETS
from bench_lib.extras import EXTRAS
from bench_lib.python_clients import OPERATIONS

STORES = ("etcd",)
CALLERS = ("ray", "ray-get", "celery", "sdk")
PYTHON_RIVALS = ("grpcio", "redis", "ray")
CLUSTER_EXTRAS = ("call", "failover")


def read(description: str) -> argparse.Namespace:
    """Read the flags. `state`, `tools` and `python` select the result tables."""
    parser = argparse.ArgumentParser(prog="scripts/bench", description=description)
    add = parser.add_argument
    systems = "systems to compare with: etcd, ray, ray-get, celery, sdk, or none (etcd)"
    add("--against", type=_words, metavar="A,B", help=systems)
    add("--calls", action="store_true", help="measure only calls of tools (--against ray,celery)")
    add("--python", action="store_true", help="measure only Python clients (--against grpcio,redis,ray)")
    add("--before", metavar="COMMIT", help="with --python: also measure the client of this commit")
    add("--before-binary", type=Path, metavar="FILE", help="with --before: its nodes (the same as today's)")
    add("--rounds", type=int, default=3, help="number of repetitions of each measurement (3)")
    add("--duration", type=_seconds, default=10, help="seconds per measurement (10)")
    add("--warmup", type=_seconds, default=2, help="seconds of load before each measurement (2)")
    operations = "operations to compare with etcd (set,get), or with --python (get,lease,set,call)"
    add("--ops", type=_words, metavar="A,B", help=operations)
    add("--clients", type=_numbers, metavar="N,N", help="numbers of clients (1,64,256; for calls 1,64)")
    targets = "any; with fewer clients than nodes leader,followers"
    add("--targets", type=_words, metavar="A,B", help=f"nodes to use: any, leader, followers ({targets})")
    add("--value-bytes", type=int, default=256, help="size of a value (256)")
    extras = ", ".join((*CLUSTER_EXTRAS, *EXTRAS))
    extras = f"extra measurements: {extras}, or none (with etcd call,failover)"
    add("--extra", type=_words, metavar="A,B", help=extras)
    add("--failover-rounds", type=int, default=7, help="number of leaders to kill (7)")
    add("--base-port", type=int, default=7301, help="first port to use (7301)")
    state = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state")
    add("--results", type=Path, default=state / "snakepit/bench", help="folder for results and data")
    add("--keep", action="store_true", help="keep the nodes' data and logs")
    add("--quick-build", action="store_true", help="build in less time; the nodes are a little slower")
    flags = parser.parse_args()
    if (flags.before and not flags.python) or (flags.before_binary and not flags.before):
        parser.error("--before needs --python, and --before-binary needs --before")
    if flags.python:
        _select_python(parser, flags)
    else:
        _select_systems(parser, flags)
    _check(parser, "--targets", flags.targets or [], TARGETS)
    if flags.extra is None:
        flags.extra = list(CLUSTER_EXTRAS) if flags.state else []
    _check(parser, "--extra", flags.extra, (*CLUSTER_EXTRAS, *EXTRAS))
    flags.call_clients = flags.clients or [1, 64]
    flags.clients = flags.clients or [1, 64, 256]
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


def _numbers(text: str) -> list[int]:
    return [int(word) for word in text.split(",")]
