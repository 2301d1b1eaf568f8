"""The faults of `scripts/bench shop --faults`: new nodes, a killed leader, its replacement and a restore."""

from __future__ import annotations

import subprocess
import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from tempfile import TemporaryDirectory

from snakepit import Client, LocalCluster, connect

from bench_lib.singles.backlog import TIMEOUT_S

ORDER_INTERVAL_S = 0.2


def endpoints(cluster: LocalCluster) -> str:
    """Return the addresses of all nodes, including added ones."""
    return ",".join(node["client"] for node in cluster.status())


def order_ms(client: Client) -> float:
    """Place an order, and return how long it took to finish. A failure ends the benchmark."""
    began = time.perf_counter()
    client.create_session(f"late-{uuid.uuid4()}").submit("order", fate="finishes").result(TIMEOUT_S)
    return 1000 * (time.perf_counter() - began)


def beside_orders(binary: str, cluster: LocalCluster, *words: str) -> str:
    """Time a command while orders arrive."""
    stop, nodes = threading.Event(), endpoints(cluster)

    def place() -> list[float]:
        with connect(nodes, timeout_s=TIMEOUT_S) as client:
            times = [order_ms(client)]
            while not stop.wait(ORDER_INTERVAL_S):
                times.append(order_ms(client))
        return times

    with ThreadPoolExecutor(1) as threads:
        orders, began = threads.submit(place), time.perf_counter()
        try:
            subprocess.run([binary, *words, "--endpoints", nodes], check=True, stdout=subprocess.DEVNULL)
            seconds = time.perf_counter() - began
        finally:
            stop.set()
    times = orders.result()
    return f"{seconds:.1f} s; {len(times)} orders, each within {max(times):,.0f} ms"


def faults(binary: str, cluster: LocalCluster) -> Iterator[tuple[str, str]]:
    """Grow a cluster of one node to three, and yield each operation with its cost."""
    local = ("--dir", str(cluster.dir))
    yield "Add two nodes", beside_orders(binary, cluster, "cluster", "add", "--nodes", "2", *local)
    yield "`log verify` of three nodes", beside_orders(binary, cluster, "log", "verify", "--timeout", "5m")
    with connect(endpoints(cluster), timeout_s=TIMEOUT_S) as client:
        order_ms(client)
        leader = cluster.leader()
        cluster.kill(leader)
        yield "An order after the leader is killed", f"{order_ms(client):,.0f} ms"
    yield "Replace that node", beside_orders(binary, cluster, "cluster", "replace", str(leader), *local)
    with TemporaryDirectory(prefix="snakepit-") as folder:
        yield "Back up", beside_orders(binary, cluster, "backup", f"{folder}/backup")
        cluster.stop()
        node = {"ID": "1", "CLUSTER_ID": "shop", "DATA_DIR": f"{folder}/data"}
        environment = {f"SNAKEPIT_NODE__{name}": value for name, value in node.items()}
        began = time.perf_counter()
        subprocess.run(
            [binary, "restore", f"{folder}/backup"], env=environment, check=True, capture_output=True
        )
        yield "Restore one node", f"{time.perf_counter() - began:.1f} s"
