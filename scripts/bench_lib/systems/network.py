"""Keep the measured systems on loopback."""

from __future__ import annotations

import ctypes
import fcntl
import ipaddress
import os
import re
import socket
import struct
from collections.abc import Collection
from pathlib import Path

from bench_lib.host import processes
from bench_lib.systems.system import System

CLONE_NEWUSER, CLONE_NEWNET = 0x1000_0000, 0x4000_0000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


def isolate() -> bool:
    """Move this process to a new network that has only loopback. Return False if that is not permitted.

    Processes that start from now on are in this network too, so install everything first.
    """
    # There is no way back from an attempt that fails halfway, so a child tries first.
    if (child := os.fork()) == 0:
        try:
            _enter()
            os._exit(0)
        finally:
            os._exit(1)
    if os.waitpid(child, 0)[1] != 0:
        return False
    _enter()
    return True


def require_loopback(system: System) -> None:
    """Exit with an error if a process of the system accepts connections on another address than loopback."""
    pids = {process.pid for process in processes.tree(system.pids())}
    if addresses := exposed(processes.output_of(["ss", "-Hlntp"]), pids):
        raise SystemExit(f"error: {system.name} listens on {', '.join(addresses)}, not only on loopback")


def exposed(sockets: str, pids: Collection[int]) -> list[str]:
    """Return the addresses of these processes in the output of `ss -Hlntp` that are not loopback."""
    lines = sockets.splitlines()
    ours = (line for line in lines if any(int(pid) in pids for pid in re.findall(r"pid=(\d+)", line)))
    return [address for address in (line.split()[3] for line in ours) if not _is_loopback(address)]


def _is_loopback(address: str) -> bool:
    host = address.rpartition(":")[0].partition("%")[0].strip("[]").removeprefix("::ffff:")
    return host != "*" and ipaddress.ip_address(host).is_loopback


def _enter() -> None:
    user, group = os.geteuid(), os.getegid()
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET | (CLONE_NEWUSER if user else 0)) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a network namespace")
    if user:
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
        Path("/proc/self/gid_map").write_text(f"{group} {group} 1")
    with socket.socket() as control:
        fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
