"""Tests of both transports with a real node behind nginx."""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
import uuid
from collections.abc import Iterator
from typing import Any

import pytest

import snakepit
from snakepit import LocalCluster, errors
from tests.support import surfaces
from tests.support.debian import nginx
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import wait_until

pytestmark = [needs_nodes, pytest.mark.usefixtures("transport")]
NGINX = """
daemon off; master_process off; pid {folder}/pid; error_log {folder}/log;
events {{}}
http {{
    access_log off;
    client_body_temp_path {folder}; proxy_temp_path {folder}; fastcgi_temp_path {folder};
    uwsgi_temp_path {folder}; scgi_temp_path {folder};
    keepalive_requests 20; http2_max_concurrent_streams 8; client_max_body_size 0;
    server {{ listen unix:{folder}/s http2; location / {{ grpc_pass {node}; }} }}
}}
"""


@pytest.fixture(scope="module")
def real() -> Iterator[LocalCluster]:
    with local_cluster(adapter="snakepit.demo.showcase", workers=1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def proxy(real: LocalCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of nginx, which has small windows, few streams, and ends connections with GOAWAY."""
    folder = tmp_path_factory.mktemp("nginx")
    (folder / "conf").write_text(NGINX.format(folder=folder, node=real.endpoints[0]))
    with subprocess.Popen([nginx(folder), "-e", folder / "log", "-c", folder / "conf"]) as process:
        try:
            wait_until((folder / "s").exists)
            yield f"unix:{folder}/s"
        finally:
            process.kill()


@pytest.fixture(params=["sync", "async"])
def connect(request: pytest.FixtureRequest) -> Iterator[Any]:
    opened = contextlib.contextmanager(surfaces.connect)
    with contextlib.ExitStack() as stack:
        yield lambda endpoints, **options: stack.enter_context(opened(request.param, endpoints, **options))


def test_large_values(connect: Any, proxy: str) -> None:
    text = ("0123456789abcdefg" * 60_000)[:1_000_000]
    # pytest would need very long to show a difference.
    is_equal = connect(proxy).ping(text) == f"pong: {text}"
    assert is_equal


def test_errors_and_unusual_headers(connect: Any, proxy: str) -> None:
    session = connect(proxy, principal="Zoë " * 40 + "x").create_session(str(uuid.uuid4()))
    with pytest.raises(errors.VariableNotFoundError, match="größe 100%"):
        session.variable("größe 100%")


def test_many_tasks_run_each_tool_once_through_a_proxy(proxy: str) -> None:
    async def main() -> None:
        async with snakepit.connect_async(proxy) as client:
            session = await client.create_session(str(uuid.uuid4()))
            await session.put("n", 0)
            results = await asyncio.gather(*(client.call("increment", session, name="n") for _ in range(64)))
            assert sorted(result.value for result in results) == list(range(1, 65))

    asyncio.run(main())
