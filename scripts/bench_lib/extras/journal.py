"""Calls with the pool's `journal` set to `off` and to `full`."""

from __future__ import annotations

from bench_lib.cells import Cell
from bench_lib.extras.rig import Rig
from bench_lib.systems.snakepit import Cluster
from bench_lib.systems.system import measure_cell, running

CLIENTS = 64
JOURNALS = ("off", "full")
# The same as in the comparison with other systems.
WORKERS = (1, 1, 0)


def measure(rig: Rig) -> None:
    """Measure both values in each round, in alternating order."""
    for number in range(rig.flags.rounds):
        for journal in JOURNALS if number % 2 == 0 else JOURNALS[::-1]:
            name, pool = f"journal {journal}", {"journal": journal}
            nodes = Cluster(rig.binary, rig.flags.base_port, WORKERS, name=name, pool=pool)
            with running(nodes, rig.folder, rig.flags.keep):
                rig.results.add(measure_cell(nodes, number, Cell("call", CLIENTS), rig.flags))
