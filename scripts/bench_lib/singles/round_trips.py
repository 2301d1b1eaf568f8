"""Count the sequential network round trips of a job that is sent to the leader. Needs root.

Three nodes and the client each have a network namespace, with the same delay between all of them. A count
is the latency divided by the round-trip time. A set needs two, so its row shows the method's error.
"""

from __future__ import annotations

import argparse
import os
import signal
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import cycle
from pathlib import Path
from statistics import median

from snakepit import Session

from bench_lib.host.router import Router
from bench_lib.singles import add_binary
from bench_lib.systems.network import isolate
from bench_lib.systems.routed import RoutedSnakepit
from bench_lib.systems.snakepit import PROJECT, wait_until
from bench_lib.tables.report import markdown


def latencies_s(operation: Callable[[], object], count: int, pause_s: float) -> list[float]:
    """Time an operation. The pause lets the messages that follow the previous one arrive."""
    times_s = []
    for _ in range(count):
        time.sleep(pause_s)
        began = time.perf_counter()
        operation()
        times_s.append(time.perf_counter() - began)
    return times_s


@contextmanager
def writing(sessions: list[Session]) -> Iterator[None]:
    """Keep one write in flight to each session."""
    is_over = threading.Event()

    def write(session: Session) -> None:
        while not is_over.is_set():
            session.put("x", 1)

    with ThreadPoolExecutor(len(sessions) or 1) as pool:
        writers = pool.map(write, sessions)
        try:
            yield
        finally:
            is_over.set()
        # Raises a writer's error.
        list(writers)


def main(parser: argparse.ArgumentParser) -> None:
    """Print the median and the range for each operation."""
    add_binary(parser)
    parser.add_argument("--rtt-ms", type=float, default=80.0, help="the round-trip time (80)")
    parser.add_argument("--rounds", type=int, default=11, help="repetitions of each operation (11)")
    parser.add_argument("--writers", type=int, default=0, help="other callers that keep writing (0)")
    flags = parser.parse_args()
    if min(flags.rtt_ms, flags.rounds) <= 0:
        parser.error("counts and durations must be positive")
    if os.geteuid() != 0 or not isolate():
        raise SystemExit("error: cannot create network namespaces\nhint: run this benchmark as root")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    rtt_s = flags.rtt_ms / 1000
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        router = Router(stack)
        system = RoutedSnakepit(flags.binary, router, folder, stack, PROJECT)
        system.lead(1)
        wait_until(system.has_workers)
        client = system.connect(stack, (1,))
        # Where a job runs may depend on its session.
        sessions = cycle([client.create_session(f"trips-{number}") for number in range(flags.rounds)])
        others = [client.create_session(f"writer-{number}") for number in range(flags.writers)]
        stack.enter_context(writing(others))
        term = system.term()
        operations: dict[str, Callable[[], object]] = {
            "Set": lambda: next(sessions).put("x", 1),
            "Job, with `call`": lambda: client.call("empty", next(sessions), pool="calls"),
            "Job, with `submit` and `result`": lambda: next(sessions).submit("empty", pool="calls").result(),
        }
        lines = []
        for name, operation in operations.items():
            direct_ms = median(latencies_s(operation, flags.rounds, 0)) * 1000
            router.delay_s = router.client_delay_s = rtt_s / 2
            trips = [time_s / rtt_s for time_s in latencies_s(operation, flags.rounds, 1.5 * rtt_s)]
            router.repair()
            summary = f"{median(trips):.1f} ({min(trips):.1f} to {max(trips):.1f})"
            lines.append([name, summary, f"{direct_ms:.1f} ms"])
        print(*markdown("Through the leader | Round trips | Without the delay", lines), sep="\n", flush=True)
        if system.term() != term:
            raise SystemExit("error: an election disturbed the run\nhint: measure on a quiet machine")
