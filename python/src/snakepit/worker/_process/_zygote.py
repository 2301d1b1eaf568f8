"""The process from which the workers of a pool are forked: ``python -m snakepit.worker --zygote``.

It has imported everything that workers need, but has no channels, event loops or threads. Standard input is a
Unix socket of type SOCK_SEQPACKET. Every datagram is one JSON object in UTF-8:

- to the node, once, after the imports: ``{"ready": true}``;
- from the node: ``{"env": {"NAME": "value" or null, ...}, "adapter": "pkg.mod.Class"}``, with two descriptors
  (SCM_RIGHTS): the worker's standard output and standard error. `env` changes the zygote's own environment;
  null removes a variable. `adapter` can be omitted if the environment contains it.
- to the node, in the order of the requests: ``{"pid": 123}`` or ``{"error": "why not"}``.

The worker with this pid leads its own process group, and is already a child of the nearest child subreaper
above the zygote, which is the node. It does not depend on the zygote. The zygote ends with exit code 0 when
the socket is closed, and is killed when its parent ends.

With ``--preload``, the adapter of ``--adapter PATH`` is imported before workers are forked. This saves the
import in each worker and shares its memory. Use it only for adapters that start no threads, open no
connections and use no accelerator when they are imported, because none of these survive a fork.
"""

from __future__ import annotations

import contextlib
import faulthandler
import gc
import importlib
import json
import os
import signal
import socket
import sys
from collections.abc import Sequence
from typing import Any, Final, NoReturn

from snakepit.errors import Invalid, SnakepitError
from snakepit.worker._process import _fork
from snakepit.worker._runtime import _failure, _life, _settings

REQUEST_BYTES_MAX: Final = 256 * 1024
_DESCRIPTORS: Final = 2


def main(arguments: Sequence[str]) -> NoReturn:
    """Serve the socket on standard input until it is closed.

    Exit codes: 0 the node closed the socket, 2 the adapter to preload cannot be loaded or standard input is
    not such a socket, 3 the node has ended.
    """
    # There is no garbage here, and a collection would copy shared memory pages. Workers enable it again.
    gc.disable()
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    # The inherited handler may be different, but this process must wait for its children.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    # Before the adapter is preloaded, so that workers do not replace the signal handlers of its libraries.
    faulthandler.enable(2)
    _life.die_with_parent()
    node = os.environ.get("SNAKEPIT_NODE_PID", "")
    if node.isascii() and node.isdigit() and os.getppid() != int(node):
        sys.stderr.write(f"snakepit.worker: the parent process is {os.getppid()} and not the node, {node}\n")
        _life.exit_now(_life.EXIT_ORPHAN)
    try:
        channel = _channel()
        _import(_settings.adapter_argument(arguments) if "--preload" in arguments else "")
        channel.send(b'{"ready": true}')
        _serve(channel)
    except BaseException as error:
        _failure.report(error)
        _life.exit_now(_life.EXIT_WRONG)
    _life.exit_now(0)


def _channel() -> socket.socket:
    """Standard input as a socket, on a new descriptor, because workers need descriptor 0 themselves."""
    descriptor = os.dup(0)
    os.set_inheritable(descriptor, False)
    channel = socket.socket(fileno=descriptor)
    if channel.family != socket.AF_UNIX or channel.type != socket.SOCK_SEQPACKET:
        raise Invalid("standard input is not a Unix socket of type SOCK_SEQPACKET")
    # Only `channel` may hold the socket, so that its end is detected.
    _fork.point_to_null(0)
    return channel


def _import(adapter: str) -> None:
    """Import what workers need, and exclude it from garbage collection, which would copy its memory pages."""
    importlib.import_module("snakepit.worker._worker")
    with contextlib.suppress(ImportError):
        importlib.import_module("uvloop")
    if adapter:
        from snakepit.worker import _host

        _host.preload(adapter)
    threads = _threads()
    if threads > 1:
        sys.stderr.write(
            f"WARNING snakepit.worker: {threads - 1} threads run after the imports; forked workers do not "
            "have these threads and may hang on their locks; do not use --preload\n"
        )
    gc.collect()
    gc.freeze()


def _threads() -> int:
    try:
        return len(os.listdir("/proc/self/task"))
    except OSError:
        return 1


def _serve(channel: socket.socket) -> None:
    while True:
        try:
            data, descriptors, flags, _ = socket.recv_fds(
                channel, REQUEST_BYTES_MAX, _DESCRIPTORS + 1, socket.MSG_CMSG_CLOEXEC
            )
        except ConnectionResetError:
            return
        if not data and not descriptors:
            return
        try:
            answer: dict[str, Any] = {"pid": _start(channel, data, descriptors, flags)}
        except (SnakepitError, OSError) as error:
            answer = {"error": str(error)}
        finally:
            for descriptor in descriptors:
                os.close(descriptor)
        try:
            channel.send(json.dumps(answer).encode())
        except (BrokenPipeError, ConnectionResetError):
            return


def _start(channel: socket.socket, data: bytes, descriptors: Sequence[int], flags: int) -> int:
    """Fork the worker for a request. Raises Invalid, or OSError if no process can be created."""
    if flags & (socket.MSG_TRUNC | socket.MSG_CTRUNC):
        raise Invalid(f"a request can have at most {REQUEST_BYTES_MAX} bytes and {_DESCRIPTORS} descriptors")
    if len(descriptors) != _DESCRIPTORS:
        raise Invalid(f"a request needs {_DESCRIPTORS} descriptors, not {len(descriptors)}")
    try:
        request = json.loads(data)
    except ValueError as error:
        raise Invalid(f"the request is not JSON: {error}") from error
    if not isinstance(request, dict):
        raise Invalid("the request is not a JSON object")
    environment = request.get("env", {})
    if not isinstance(environment, dict) or not all(
        value is None or isinstance(value, str) for value in environment.values()
    ):
        raise Invalid("the request's env is not an object with strings and nulls")
    adapter = request.get("adapter", "")
    if not isinstance(adapter, str):
        raise Invalid("the request's adapter is not a string")
    return _fork.worker(channel, environment, adapter, (descriptors[0], descriptors[1]))
