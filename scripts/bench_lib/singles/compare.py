"""Compare the speed of several builds or settings of Snakepit, in alternated runs on one machine.

A variant is NAME=BINARY[,VARIABLE=VALUE…]. The variables are passed to the nodes, for example
`direct=target/release/snakepit,SNAKEPIT_RAFT__READS_WITH_VOTES=false`. Workers do not inherit SNAKEPIT_*
variables; env.VARIABLE=VALUE sets one for them. SNAKEPIT_NODE__KEY=FILE encrypts all connections. The first
variant is the reference. The load always comes from the first binary.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

from snakepit import LocalCluster

from bench_lib.tables.ratios import in_turn, ratio


class Variant(NamedTuple):
    """A program with its environment."""

    name: str
    binary: str
    environment: dict[str, str]


def variant(text: str) -> Variant:
    """Parse a variant of the command line."""
    name, _, rest = text.partition("=")
    binary, *variables = rest.split(",")
    return Variant(name, binary, dict(variable.split("=", 1) for variable in variables))


def start(variant: Variant, adapter: str, running: ExitStack) -> LocalCluster:
    """Start three nodes that run until `running` is closed."""
    folder = running.enter_context(TemporaryDirectory(prefix="snakepit-"))
    of_workers = {name: value for name, value in variant.environment.items() if name.startswith("env.")}
    environment = dict(variant.environment.items() - of_workers.items())
    cluster = LocalCluster(3, binary=variant.binary, dir=folder, adapter=adapter, environment=environment)
    running.enter_context(cluster)
    if adapter and of_workers:
        lines = [f"{name} = {json.dumps(value)}\n" for name, value in of_workers.items()]
        cluster.stop()
        # The pool is the last table of each file.
        for path in Path(folder).glob("node-*/node.toml"):
            path.write_text("".join([path.read_text(), "\n", *lines]))
        cluster.start()
    return cluster


def rates(load: list[str], variant: Variant, cluster: LocalCluster) -> dict[str, float]:
    """Run the load once. Returns the operations per second of each measurement."""
    target = ["--endpoints", ",".join(cluster.endpoints)]
    if key := variant.environment.get("SNAKEPIT_NODE__KEY"):
        target += ["--node-key", key]
    output = subprocess.run([*load, *target], check=True, capture_output=True).stdout
    return {f"{run['op']}, {run['clients']} clients": run["operations_per_s"] for run in json.loads(output)}


def main(parser: argparse.ArgumentParser) -> None:
    """Start a cluster for each variant, load them in turn, and print the results."""
    parser.add_argument("variants", nargs="+", type=variant, metavar="VARIANT")
    parser.add_argument("--rounds", type=int, default=30, help="runs of each variant (30)")
    parser.add_argument("--duration", default="300ms", help="duration of each measurement (300ms)")
    parser.add_argument("--op", default="set,get", help="operations of `snakepit bench` (set,get)")
    parser.add_argument("--clients", default="1,64", help="numbers of concurrent clients (1,64)")
    options = parser.parse_args()
    load = [options.variants[0].binary, "-o", "json", "bench", "--warmup", "50ms"]
    load += ["--duration", options.duration]
    adapter = "snakepit.demo.showcase" if "call" in options.op else ""
    results: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    with ExitStack() as running:
        clusters = [(each, start(each, adapter, running)) for each in options.variants]
        cells = product(range(options.rounds), options.op.split(","), options.clients.split(","))
        for turn, op, clients in cells:
            # The speed of a machine changes within seconds, so the variants follow each other closely. A
            # single client is faster with the leader, so all variants use it.
            target = "leader" if clients == "1" else "any"
            command = [*load, "--op", op, "--clients", clients, "--target", target]
            for each, cluster in in_turn(clusters, turn):
                for measurement, rate in rates(command, each, cluster).items():
                    results[measurement][each.name].append(rate)
    for measurement, by_name in results.items():
        for name, values in by_name.items():
            compared = ratio(values, by_name[options.variants[0].name])
            sys.stdout.write(f"{measurement:16} {name:12} {median(values):8.0f}/s   {compared}\n")
