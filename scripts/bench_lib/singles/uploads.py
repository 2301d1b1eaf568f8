"""Measure the server CPU time for an upload of 1 and of 10 MB, beside a form in FastAPI.

Both sides pass the file as bytes to a synchronous function that returns its length. Snakepit has one node
and one worker, and FastAPI one uvicorn process. One caller sends requests on one connection. The CPU time
covers all of a server's processes. The sides take turns, and the table shows the medians of the rounds.
"""

from __future__ import annotations

import argparse
import base64
import contextlib
import http.client
import json
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import NamedTuple
from urllib.parse import urlsplit

from snakepit import LocalCluster

from bench_lib.host.processes import Child, used_s
from bench_lib.singles import add_binary
from bench_lib.singles.overload import pins, wait_for_port
from bench_lib.systems.environments import python_with
from bench_lib.tables.ratios import in_turn, ratio
from bench_lib.tables.report import markdown

SIZES_MB = (1, 10)
PATH = "/v1/call/length"
PACKAGES = ("fastapi", "uvicorn", "python-multipart")
HEADER = "CPU ms per upload | Snakepit, form | Snakepit, Base64 | FastAPI, form | Ratio of the forms"
APP = f"""
from typing import Annotated
import fastapi

app = fastapi.FastAPI()

@app.post("{PATH}")
def length(image: Annotated[bytes, fastapi.File()]) -> dict[str, int]:
    return {{"result": len(image)}}
"""


class Server(NamedTuple):
    """Where a server listens, and the processes that its others descend from."""

    port: int
    pids: list[int]


def main(parser: argparse.ArgumentParser) -> None:
    """Print a table with a line for each size."""
    add_binary(parser)
    parser.add_argument("--rounds", type=int, default=5, help="measurements of each side (5)")
    parser.add_argument("--megabytes", type=int, default=300, help="data in each measurement (300)")
    options = parser.parse_args()
    lines = []
    with (
        tempfile.TemporaryDirectory() as folder,
        _fastapi(Path(folder)) as theirs,
        _snakepit(options.binary) as ours,
    ):
        sides = {"form": (ours, _form), "base64": (ours, _base64), "fastapi": (theirs, _form)}
        for size_mb in SIZES_MB:
            image, count = os.urandom(size_mb * 1_000_000), max(1, options.megabytes // size_mb)
            times_ms: dict[str, list[float]] = {name: [] for name in sides}
            for number in range(options.rounds):
                for name in in_turn(list(sides), number):
                    server, encode = sides[name]
                    times_ms[name].append(_cpu_ms(server, encode(image), len(image), count))
            medians = (f"{median(times):.1f}" for times in times_ms.values())
            lines.append([f"{size_mb} MB", *medians, ratio(times_ms["form"], times_ms["fastapi"])])
    print(*markdown(HEADER, lines), sep="\n")


def _form(image: bytes) -> tuple[str, bytes]:
    boundary = os.urandom(16).hex()
    head = f'--{boundary}\r\nContent-Disposition: form-data; name="image"; filename="photo.jpg"\r\n\r\n'
    body = head.encode() + image + f"\r\n--{boundary}--\r\n".encode()
    return f"multipart/form-data; boundary={boundary}", body


def _base64(image: bytes) -> tuple[str, bytes]:
    return "application/json", json.dumps({"image": base64.b64encode(image).decode()}).encode()


def _cpu_ms(server: Server, request: tuple[str, bytes], length: int, count: int) -> float:
    """The CPU time of one request, after a warm-up."""
    media_type, body = request
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.port, timeout=60)) as connection:

        def send(times: int) -> float:
            for _ in range(times):
                connection.request("POST", PATH, body, {"Content-Type": media_type})
                reply = json.load(connection.getresponse())
                if reply.get("result") != length:
                    raise SystemExit(f"error: an upload failed: {reply}")
            return used_s(server.pids)

        before_s = send(3)
        return (send(count) - before_s) / count * 1000


@contextlib.contextmanager
def _snakepit(binary: str) -> Iterator[Server]:
    adapter = "bench_lib.programs.upload_tools"
    with LocalCluster(1, binary=str(Path(binary).resolve()), adapter=adapter, workers=1) as cluster:
        yield Server(urlsplit(cluster.mcp_urls[0]).port or 80, cluster.pids)


@contextlib.contextmanager
def _fastapi(folder: Path) -> Iterator[Server]:
    wanted = (pin for pin in pins("dev.txt") if pin.partition("==")[0] in PACKAGES)
    python = python_with(*wanted, "uvloop", "httptools")
    (folder / "app.py").write_text(APP)
    command = [python, "-m", "uvicorn", "app:app", "--app-dir", folder, "--port=0", "--no-access-log"]
    server = Child(command, folder / "uvicorn.log")
    try:
        yield Server(wait_for_port(server), [server.pid])
    finally:
        server.stop(1)
