"""Forks a worker from a zygote. Forks twice, so that the worker becomes a child of the node."""

from __future__ import annotations

import contextlib
import gc
import os
import random
import signal
import socket
import sys
from collections.abc import Mapping
from typing import Any, Final, NoReturn

from snakepit.worker._runtime import _failure, _life

_ANSWER_BYTES_MAX: Final = 512
_EXIT_FAILED: Final = 70
_NAME: Final = "snakepit-worker"


def worker(
    channel: socket.socket,
    environment: Mapping[str, str | None],
    adapter: str,
    outputs: tuple[int, int],
) -> int:
    """Start a worker. Returns its pid after it leads its own process group and is no longer a descendant.

    `outputs` become its standard output and error. Raises OSError if the system cannot create a process.
    """
    for stream in (sys.stdout, sys.stderr):
        stream.flush()
    reader, writer = os.pipe()
    try:
        intermediate_pid = os.fork()
        if intermediate_pid == 0:
            _run_intermediate(channel, environment, adapter, outputs, writer)
    except OSError:
        os.close(reader)
        raise
    finally:
        os.close(writer)
    try:
        answer = _read_all(reader)
    finally:
        os.close(reader)
        # The worker becomes the node's child only when the intermediate process has ended.
        os.waitpid(intermediate_pid, 0)
    if not answer.isdigit():
        raise OSError(f"cannot fork: {answer.decode(errors='replace') or 'the intermediate process died'}")
    return int(answer)


def point_to_null(descriptor: int) -> None:
    """Connect a descriptor to /dev/null."""
    null = os.open(os.devnull, os.O_RDWR)
    os.dup2(null, descriptor)
    os.close(null)


def _run_intermediate(
    channel: socket.socket,
    environment: Mapping[str, str | None],
    adapter: str,
    outputs: tuple[int, int],
    writer: int,
) -> NoReturn:
    """The intermediate process, which only forks the worker."""
    try:
        if os.fork() == 0:
            _worker(channel, environment, adapter, outputs, writer)
    except OSError as error:
        os.write(writer, str(error).encode()[:_ANSWER_BYTES_MAX])
    finally:
        os._exit(0)


def _worker(
    channel: socket.socket,
    environment: Mapping[str, str | None],
    adapter: str,
    outputs: tuple[int, int],
    writer: int,
) -> NoReturn:
    """The worker process. Never returns to the zygote's code."""
    try:
        os.setpgid(0, 0)
        os.write(writer, b"%d" % os.getpid())
        os.close(writer)
        os.dup2(outputs[0], 1)
        os.dup2(outputs[1], 2)
        # Detach the socket, because its descriptor is closed below and must not be closed again.
        channel.detach()
        _close_from(3)
        gc.enable()
        _reset_signals()
        _life.set_name(_NAME)
        _apply(environment)
        _seed()
        arguments = ["--adapter", adapter] if adapter else []
        sys.argv[1:] = arguments

        from snakepit.worker._process import _start

        _start.run(arguments, forked=True)
    except BaseException as error:
        _failure.report(error)
    finally:
        os._exit(_EXIT_FAILED)


def _close_from(first: int) -> None:
    """Close all descriptors from this number on.

    `os.closerange` may try each possible number, and some containers allow a billion.
    """
    for name in os.listdir("/proc/self/fd"):
        if int(name) >= first:
            # The list contains its own descriptor, which is closed already.
            with contextlib.suppress(OSError):
                os.close(int(name))


def _reset_signals() -> None:
    for number in (signal.SIGTERM, signal.SIGCHLD, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def _apply(environment: Mapping[str, str | None]) -> None:
    for name, value in environment.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value


def _seed() -> None:
    """Reseed random numbers, so that the workers of one zygote do not generate the same ones."""
    random.seed()
    numbers: Any = sys.modules.get("numpy.random")
    if numbers is not None:
        numbers.seed()


def _read_all(reader: int) -> bytes:
    """Read everything until all writers have closed the pipe."""
    data = b""
    while part := os.read(reader, _ANSWER_BYTES_MAX):
        data += part
    return data
