"""Network namespaces whose packets pass through this process, which drops, delays and throttles them.

Host 0 is this process. It needs root, and should be in an isolated network itself.
"""

from __future__ import annotations

import contextlib
import fcntl
import heapq
import os
import select
import struct
import subprocess
import threading
import time
from collections.abc import Iterable

from bench_lib.host.processes import output_of

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x4004_54CA, 0x0001, 0x1000
# A throttled link drops packets that would wait longer than this.
QUEUE_S = 0.1
CLIENT = 0
NODES = (1, 2, 3)
_FIRST_ADDRESS = 10


def address(host: int) -> str:
    """Return the IP address of a host."""
    return f"10.77.0.{_FIRST_ADDRESS + host}"


class Router:
    """Connects the client and three nodes until `stack` closes."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        # One way, between nodes.
        self.delay_s = 0.0
        # One way, between the client and a node.
        self.client_delay_s = 0.0
        # By receiving host.
        self.bytes_per_s: dict[int, float] = {}
        self._cut: set[frozenset[int]] = set()
        self._busy_until: dict[int, float] = {}
        self._holders: dict[int, int] = {}
        self._devices = [self._add(host, stack) for host in (CLIENT, *NODES)]
        self._stopped = threading.Event()
        thread = threading.Thread(target=self._run)
        thread.start()
        stack.callback(thread.join)
        stack.callback(self._stopped.set)

    def enter(self, host: int) -> list[str]:
        """Return the prefix that runs a command on a host."""
        return [] if host == CLIENT else ["nsenter", "--net", f"--target={self._holders[host]}"]

    def cut(self, host: int, others: Iterable[int]) -> None:
        """Drop all packets between a host and these others."""
        self._cut = {frozenset((host, other)) for other in others}

    def repair(self) -> None:
        """Remove all faults."""
        self._cut = set()
        self.bytes_per_s = {}
        self.delay_s = self.client_delay_s = 0.0

    def _add(self, host: int, stack: contextlib.ExitStack) -> int:
        name = f"host{host}"
        device = os.open("/dev/net/tun", os.O_RDWR)
        stack.callback(os.close, device)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
        if host != CLIENT:
            # This process keeps the namespace alive until its input closes.
            command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
            holder = stack.enter_context(
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            )
            assert holder.stdout is not None
            holder.stdout.readline()
            self._holders[host] = holder.pid
            output_of(["ip", "link", "set", name, "netns", holder.pid])
        for step in (f"address add {address(host)}/24 dev {name}", f"link set {name} up", "link set lo up"):
            output_of([*self.enter(host), "ip", *step.split()])
        return device

    def _run(self) -> None:
        queue: list[tuple[float, int, bytes]] = []
        while not self._stopped.is_set():
            wait_s = max(0.0, queue[0][0] - time.monotonic()) if queue else 0.1
            for device in select.select(self._devices, [], [], wait_s)[0]:
                packet = os.read(device, 65_536)
                is_ipv4, receiver = packet[0] >> 4 == 4, packet[19] - _FIRST_ADDRESS
                if is_ipv4 and (due := self._arrival(self._devices.index(device), receiver, len(packet))):
                    heapq.heappush(queue, (due, receiver, packet))
            while queue and queue[0][0] <= time.monotonic():
                _, receiver, packet = heapq.heappop(queue)
                os.write(self._devices[receiver], packet)

    def _arrival(self, sender: int, receiver: int, size: int) -> float | None:
        """Return when a packet arrives, or None if it is dropped."""
        if receiver not in (CLIENT, *NODES) or frozenset((sender, receiver)) in self._cut:
            return None
        now = sent = time.monotonic()
        if rate := self.bytes_per_s.get(receiver):
            sent = max(now, self._busy_until.get(receiver, now)) + size / rate
            if sent - now > QUEUE_S:
                return None
            self._busy_until[receiver] = sent
        return sent + (self.client_delay_s if CLIENT in (sender, receiver) else self.delay_s)
