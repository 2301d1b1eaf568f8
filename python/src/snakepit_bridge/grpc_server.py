"""Offers the tools of an adapter to a cluster, with the arguments of the server of Snakepit for Elixir.

``python -m snakepit_bridge.grpc_server --adapter pkg.mod.Class --elixir-address HOST:PORT``. The process does
not listen on a port. It connects to the node at the address, and gets its calls through this connection.
"""

from __future__ import annotations

import sys

if __name__ == "__main__" and not __package__:
    # The file was started by its path. Its folder has modules with names of the standard library.
    del sys.path[0]

import argparse
import os
from collections.abc import Sequence

import snakepit
from snakepit._offers.service import serve_until, stop_signals
from snakepit.errors import Invalid, SnakepitError
from snakepit.worker import _host
from snakepit_bridge.base_adapter_threaded import validate_thread_safety
from snakepit_bridge.logging_config import configure_logging

ADAPTER_DEFAULT = "snakepit_bridge.adapters.showcase.ShowcaseAdapter"
SLOTS_DEFAULT = 10


def main(arguments: Sequence[str] | None = None, *, threaded: bool = False) -> None:
    """Serve until SIGTERM. Exits with code 2 if the adapter or the address is wrong.

    `threaded` refuses adapters that do not declare that they are thread-safe.
    """
    flags = _parse(arguments)
    configure_logging()
    try:
        source = _host.load(flags.adapter).source
        is_safe = validate_thread_safety(source)
        if not is_safe and (threaded or flags.thread_safety_check):
            raise Invalid(f"{flags.adapter} does not declare __thread_safe__ = True")
        if flags.health_check:
            return
        name = source.__name__.rpartition(".")[2]
        slots = max(1, flags.max_workers) if is_safe else 1
        # The handlers come first: whoever sees the tools may send SIGTERM before `serve` has returned.
        with (
            stop_signals() as signals,
            snakepit.serve(
                source, flags.elixir_address, name=name, slots=slots, typed_results=False
            ) as service,
        ):
            serve_until(service, signals)
    except SnakepitError as error:
        sys.stderr.write(f"error: {error}; {error.hint}\n")
        sys.exit(2)


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Read the arguments. Others that the original has are ignored."""
    parser = argparse.ArgumentParser(
        prog="grpc_server.py", description="Offer an adapter to a cluster.", allow_abbrev=False
    )
    address = os.environ.get("SNAKEPIT_GRPC_ADDRESS") or os.environ.get("SNAKEPIT_ELIXIR_ADDRESS", "")
    add = parser.add_argument
    add("--adapter", default=ADAPTER_DEFAULT, help="pkg.mod.Class")
    add("--elixir-address", default=address, metavar="HOST:PORT", help="a node of the cluster")
    add("--max-workers", type=int, default=SLOTS_DEFAULT, help="maximum number of calls at the same time")
    add("--thread-safety-check", action="store_true", help="refuse adapters that are not thread-safe")
    add("--health-check", action="store_true", help="only load the adapter")
    return parser.parse_known_args(arguments)[0]


if __name__ == "__main__":
    main()
