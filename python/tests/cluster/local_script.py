"""A script that runs its own cluster. Tests end it in different ways."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from typing import Any

import snakepit
from snakepit import tool


class Tools:
    @tool
    def whose(self) -> int:
        return os.getpid()

    @tool
    def spawn(self) -> int:
        """Start a process that nobody waits for."""
        return subprocess.Popen(["sleep", "600"]).pid

    @tool
    def nest(self) -> int:
        """Call a worker of a cluster that this tool starts."""
        with snakepit.LocalCluster(adapter=Tools, workers=1) as cluster, cluster.connect() as client:
            return int(client.call("whose").value)


def pids(cluster: snakepit.LocalCluster, client: snakepit.Client) -> list[int]:
    workers = [worker.pid for worker in client.workers()]
    return [*cluster.pids, *workers, client.call("spawn").value]


def main(client: snakepit.Client) -> str:
    print(client.call("whose").value, flush=True)
    match sys.argv[1]:
        case "raise":
            raise RuntimeError("as asked")
        case "exit":
            sys.exit(7)
        case "sleep":
            wait_for_signal()
    return "done"


def wait_for_signal() -> None:
    """Wait until a signal ends this process.

    Sleeps only briefly, because Python handles a signal that arrives just before a sleep only after it.
    """
    ends = time.monotonic() + 600
    while time.monotonic() < ends:
        time.sleep(0.1)


def hold() -> None:
    cluster = snakepit.LocalCluster(adapter=Tools, workers=1).start()
    with cluster.connect() as client:
        process_ids = pids(cluster, client)
    # Print only after the channel is closed, because an interrupt within its callbacks is lost.
    print(*process_ids, cluster.dir, flush=True)
    match sys.argv[1]:
        case "hold":
            wait_for_signal()
        case "fork":
            # A child that outlives its parent keeps the parent's pipes open.
            if os.fork() == 0:
                print("child", os.getpid(), flush=True)
                time.sleep(600)
                os._exit(0)
            wait_for_signal()
        case "raise-holding":
            raise RuntimeError("as asked")


if __name__ == "__main__":
    # The process that started the tests may ignore interrupts, and children inherit this.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if sys.argv[1] in ("hold", "fork", "raise-holding", "leave"):
        hold()
    else:
        mode: Any = sys.argv[2] if len(sys.argv) > 2 else "auto"
        print(snakepit.run_as_script(main, adapter=Tools, workers=1, exit_mode=mode))
