"""Measure the successful calls per second of a real model at 0.8, 1.5 and 5 times its capacity.

The project is the one in docs/guides/models.md, on three nodes. Beside it, three uvicorn processes serve the
same class with FastAPI, each with as many threads as a worker has slots. Callers arrive at random, use HTTP,
and disconnect at their timeout. The first run downloads the model and its packages.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import json
import random
import re
import sys
import tempfile
import time
import tomllib
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

from snakepit import LocalCluster

from bench_lib.host.processes import Child, output_of
from bench_lib.singles import add_binary
from bench_lib.systems.environments import python_with

ROOT = Path(__file__).parents[3]
NODES = 3
LOADS = (0.8, 1.5, 5.0)
# As many tokens as the model takes, so that the load generator needs little of the CPU.
BODY = json.dumps({"text": "A cat sleeps on the sofa. " * 40}).encode()
PATH = "/v1/call/embed"
PACKAGES = ("fastapi", "uvicorn", "huggingface-hub", "onnxruntime", "tokenizers")
START_TIMEOUT_S = 300
APP = f"""
import contextlib, anyio, fastapi, pydantic
from embeddings import Embedder

class Arguments(pydantic.BaseModel):
    text: str

@contextlib.asynccontextmanager
async def lifespan(app):
    anyio.to_thread.current_default_thread_limiter().total_tokens = SLOTS
    yield

app, model = fastapi.FastAPI(lifespan=lifespan), Embedder()

@app.post("{PATH}")
def embed(arguments: Arguments) -> list[float]:
    return model.embed(arguments.text).tolist()
"""


def main(parser: argparse.ArgumentParser) -> None:
    """Print a table with each system's capacity, and its successful calls per second at multiples of that."""
    add_binary(parser)
    add = parser.add_argument
    add("--seconds", type=float, default=15, help="duration of each measurement, after two timeouts (15)")
    add("--timeout", type=float, default=2, help="seconds after which a caller disconnects (2)")
    add("--seed", type=int, default=1, help="seed of the arrival times (1)")
    options = parser.parse_args()
    guide = (ROOT / "docs/guides/models.md").read_text()
    manifest, source = (
        re.findall(rf"```{kind}\n(.*?)```", guide, re.DOTALL)[0] for kind in ("toml", "python")
    )
    slots = tomllib.loads(manifest)["tool"]["snakepit"]["slots"]
    print(f"| Successful calls per second | Capacity | {' | '.join(f'At {load:g}x' for load in LOADS)} |")
    print("|---|" + "--:|" * (1 + len(LOADS)), flush=True)
    with tempfile.TemporaryDirectory() as folder:
        for name, servers in {
            "Snakepit": _snakepit(Path(folder, "project"), options.binary, manifest, source),
            "FastAPI with uvicorn": _fastapi(Path(folder, "app"), source, slots),
        }.items():
            with servers as ports:
                rates = asyncio.run(_measure(ports, slots, options))
            print(f"| {name} | {' | '.join(f'{rate:.1f}' for rate in rates)} |", flush=True)


def pins(lock: str) -> list[str]:
    """Return the requirements in one of the lock files."""
    lines = (ROOT / "python/locks" / lock).read_text().splitlines()
    return [line for line in lines if not line.startswith("#")]


@contextlib.contextmanager
def _snakepit(folder: Path, binary: str, manifest: str, source: str) -> Iterator[list[int]]:
    folder.mkdir()
    constraints = f"[tool.uv]\nconstraint-dependencies = {json.dumps(pins('models.txt'))}\n"
    (folder / "pyproject.toml").write_text(f"{manifest}\n{constraints}")
    (folder / "embeddings.py").write_text(source)
    binary = str(Path(binary).resolve())
    with LocalCluster(NODES, binary=binary, environment={"SNAKEPIT_PYTHON": sys.executable}) as cluster:
        output_of([binary, "deploy", folder, "--endpoints", ",".join(cluster.endpoints)])
        yield [urlsplit(url).port or 80 for url in cluster.mcp_urls]


@contextlib.contextmanager
def _fastapi(folder: Path, source: str, slots: int) -> Iterator[list[int]]:
    pinned = {pin.partition("==")[0]: pin for pin in pins("dev.txt") + pins("models.txt")}
    python = python_with(*(pinned[name] for name in PACKAGES), "uvloop", "httptools")
    folder.mkdir()
    (folder / "embeddings.py").write_text(re.sub(r".*(import tool|@tool).*\n", "", source))
    (folder / "app.py").write_text(APP.replace("SLOTS", str(slots)))
    with contextlib.ExitStack() as stack:
        ports = []
        for number in range(NODES):
            log = folder / f"{number}.log"
            command = [python, "-m", "uvicorn", "app:app", "--app-dir", folder, "--port=0", "--no-access-log"]
            # Workers limit these libraries in the same way.
            server = Child(command, log, env={"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"})
            stack.callback(server.stop, 1)
            ports.append(wait_for_port(server))
        yield ports


def wait_for_port(server: Child) -> int:
    """Wait until uvicorn listens, and return its port."""
    deadline = time.monotonic() + START_TIMEOUT_S
    while not (found := re.search(r"running on http://127.0.0.1:(\d+)", server.log.read_text())):
        if server.ended() or time.monotonic() > deadline:
            raise SystemExit(f"error: uvicorn did not start\n{server.log.read_text()}")
        time.sleep(0.1)
    return int(found[1])


async def _call(port: int, timeout_s: float | None) -> bool:
    """Whether a complete, successful response arrives in time."""
    head = f"POST {PATH} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nContent-Type: application/json\r\n"
    head += f"Connection: close\r\nContent-Length: {len(BODY)}\r\n\r\n"
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with contextlib.closing(writer):
                writer.write(head.encode() + BODY)
                return (await reader.read()).startswith(b"HTTP/1.1 200")
    return False


async def _measure(ports: list[int], slots: int, options: argparse.Namespace) -> list[float]:
    """The capacity, and the successful calls per second at each load."""
    warm_up_s, arrivals = 2 * options.timeout, random.Random(options.seed)  # noqa: S311
    successes: list[float] = []

    async def call(port: int, timeout_s: float | None) -> None:
        if await _call(port, timeout_s):
            successes.append(time.monotonic())

    async def keep_calling(port: int, end: float) -> None:
        while time.monotonic() < end:
            await call(port, None)

    async def arrive(rate: float, end: float, tasks: asyncio.TaskGroup) -> None:
        due, targets = time.monotonic(), itertools.cycle(ports)
        while (due := due + arrivals.expovariate(rate)) < end:
            await asyncio.sleep(due - time.monotonic())
            tasks.create_task(call(next(targets), options.timeout))

    rates: list[float] = []
    for load in (None, *LOADS):
        # These finish after any work that is left from the previous load.
        if not all(await asyncio.gather(*(_call(port, None) for port in ports))):
            raise SystemExit("error: a call to an idle server failed")
        end = time.monotonic() + warm_up_s + options.seconds
        async with asyncio.TaskGroup() as tasks:
            if load is None:
                for port in ports * 2 * slots:
                    tasks.create_task(keep_calling(port, end))
            else:
                await arrive(load * rates[0], end, tasks)
        rates.append(sum(end - options.seconds <= moment < end for moment in successes) / options.seconds)
    return rates
