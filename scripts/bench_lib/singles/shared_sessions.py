"""Compare an atomic tool with a plain one, and one more message in a long chat with the first one.

Three nodes run on this machine. Both sides of a comparison take turns.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable
from statistics import median

from snakepit import LocalCluster, Session, Transaction, tool

from bench_lib.singles import add_binary
from bench_lib.tables.ratios import in_turn

TURNS = 100
VARIABLES = "abcde"
CHAT_LENGTH = 10_000
MESSAGE = {"role": "user", "text": "x" * 100}


@tool("Write five variables, one after the other.")
def write_plainly(session: Session, number: int) -> None:
    """Send a request for each variable."""
    for name in VARIABLES:
        session[name] = number


@tool("Write five variables together.")
def write_together(session: Transaction, number: int) -> None:
    """Leave the changes to the node."""
    for name in VARIABLES:
        session[name] = number


def compare(sides: dict[str, Callable[[int], object]]) -> None:
    """Run all sides in turn, and print the median of each in milliseconds."""
    times: dict[str, list[float]] = {name: [] for name in sides}
    for turn in range(TURNS):
        for name in in_turn(list(sides), turn):
            began = time.perf_counter()
            sides[name](turn)
            times[name].append(time.perf_counter() - began)
    for name, values in times.items():
        sys.stdout.write(f"{name:32} {1_000 * median(values):8.2f} ms\n")


def main(parser: argparse.ArgumentParser) -> None:
    """Run both comparisons."""
    add_binary(parser)
    binary = parser.parse_args().binary
    cluster = LocalCluster(3, binary=binary, adapter=__name__, workers=1)
    with cluster, cluster.connect() as client:
        session = client.create_session("s")
        compare(
            {
                "five writes, plain tool": lambda turn: client.call("write_plainly", session, number=turn),
                "five writes, atomic tool": lambda turn: client.call("write_together", session, number=turn),
            }
        )
        while session.extend("chat", [MESSAGE] * 500) < CHAT_LENGTH:
            pass
        compare(
            {
                "first message of a chat": lambda turn: session.append(f"chat-{turn}", MESSAGE),
                f"one more after {CHAT_LENGTH:,}": lambda _: session.append("chat", MESSAGE),
            }
        )
