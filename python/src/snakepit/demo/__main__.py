"""``python -m snakepit.demo``: a parameter search with the digits tools, on all nodes of a running cluster.

The trials are split across several sessions and run in parallel. Each trial prints one JSON line to stdout,
with trial, session, params, score, node, worker, ms and at_ms (wall clock). The events file gets one JSON
line per step and failure, followed by a summary. You can kill nodes while the search runs.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import sys
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any, Final, TextIO

from snakepit import Client
from snakepit.demo import _search
from snakepit.errors import Invalid, SnakepitError

SESSIONS_MAX: Final = 64


def main() -> int:
    """Run the search. Exit codes: 0 done, 1 failed, 2 wrong usage."""
    flags = _flags()
    with contextlib.ExitStack() as stack:
        events = stack.enter_context(open(flags.events, "a", encoding="utf-8")) if flags.events else None
        report = Report(events)
        try:
            # Each session has its own client, so that it begins at a different node.
            clients = [
                stack.enter_context(Client(flags.endpoints, principal=flags.principal, spread=True))
                for _ in range(flags.sessions)
            ]
        except Invalid as error:
            sys.stderr.write(f"{error}; {error.hint}\n")
            return 2
        return _search_in_parallel(clients, flags, report)


@dataclass
class Report:
    """The results of the search so far. Its methods can be called from any thread."""

    events: TextIO | None
    nodes: Counter[int] = field(default_factory=Counter)
    best: dict[str, Any] = field(default_factory=dict)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def event(self, record: dict[str, Any]) -> None:
        """Write a line to the events file."""
        if self.events is not None:
            with self._lock:
                self.events.write(json.dumps({"at_ms": int(time.time() * 1000), **record}) + "\n")
                self.events.flush()

    def trial(self, record: dict[str, Any]) -> None:
        """Count and print a finished trial."""
        with self._lock:
            self.nodes[record["node"]] += 1
            sys.stdout.write(json.dumps(record) + "\n")
            sys.stdout.flush()

    def best_of_session(self, best: dict[str, Any]) -> None:
        """Update the best trial with that of one session."""
        with self._lock:
            if not self.best or best["best_score"] > self.best["best_score"]:
                self.best = best


def _search_in_parallel(clients: list[Client], flags: argparse.Namespace, report: Report) -> int:
    # All sessions take the next trial number from this iterator.
    numbers = iter(range(1, flags.trials + 1))
    steps = [_search.Steps(report.event) for _ in clients]
    names = (
        [flags.session] if len(clients) == 1 else [f"{flags.session}-{n + 1}" for n in range(len(clients))]
    )

    def run(number: int) -> None:
        client, session_steps = clients[number], steps[number]
        try:
            session = _search.prepare(client, session_steps, names[number])
            for record in _search.search(client, session, session_steps, trials=numbers, seed=flags.seed):
                report.trial(record)
            report.best_of_session(
                session_steps.run("best", lambda _: session.get_many("best_score", "best_trial"))
            )
        except SnakepitError as error:
            report.event({"event": "gave_up", **_search.describe_error(error)})
            sys.stderr.write(f"{type(error).__name__}: {error}; {error.hint}\n")

    with ThreadPoolExecutor(len(clients)) as threads:
        list(threads.map(run, range(len(clients))))
    trial_count = sum(report.nodes.values())
    summary = {
        "event": "summary",
        "sessions": names,
        "trials": trial_count,
        "trials_by_node": dict(sorted(report.nodes.items())),
        "failures": sum(step_runner.failures for step_runner in steps),
        "largest_gap_ms": round(max(step_runner.largest_gap_ms for step_runner in steps), 1),
        **report.best,
    }
    report.event(summary)
    sys.stderr.write(json.dumps(summary) + "\n")
    return 0 if trial_count == flags.trials and report.best else 1


def _flags() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m snakepit.demo", description=(__doc__ or "").partition("\n\n")[2]
    )
    parser.add_argument(
        "--endpoints", default="", help="addresses of nodes, or a connection string (SNAKEPIT_ENDPOINTS)"
    )
    parser.add_argument("--events", default="", help="append steps, failures and the summary to this file")
    parser.add_argument("--trials", type=int, default=24, help="total number of trials (24)")
    parser.add_argument("--sessions", type=int, default=1, help="number of parallel sessions (1)")
    parser.add_argument("--session", default=f"digits-{uuid.uuid4().hex[:8]}", help="name of the sessions")
    parser.add_argument("--principal", default="demo", help="principal for the event log (demo)")
    parser.add_argument("--seed", type=int, default=1, help="seed for random parameters (1)")
    flags = parser.parse_args()
    if not 1 <= flags.sessions <= SESSIONS_MAX:
        parser.error(f"--sessions is {flags.sessions}; it must be a number from 1 to {SESSIONS_MAX}")
    return flags


if __name__ == "__main__":
    sys.exit(main())
