"""Fixtures: a fake node, which is closed together with its workers, and real clusters."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from hypothesis import HealthCheck, settings

import snakepit_bridge_pb2_grpc as service
from snakepit import LocalCluster
from snakepit._local import _ports
from tests.removal.shops import prepare_project
from tests.removal.sites import Site
from tests.support.clock import Clock
from tests.support.fake_bridge import FakeBridge
from tests.support.fake_node import FakeNode, Link
from tests.support.machines import Network
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster
from tests.support.waiting import Gate

# Tests must not fail on a slow machine, and a failure must print how to repeat it.
# With the variable CI, Hypothesis would derandomize by itself, and reject the seed of scripts/test.
settings.register_profile(
    "snakepit",
    deadline=None,
    derandomize=False,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("snakepit")


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Give SNAKEPIT_SEED to Hypothesis, unless the command line has a seed."""
    if config.option.hypothesis_seed is None:
        config.option.hypothesis_seed = os.environ.get("SNAKEPIT_SEED") or None


@pytest.fixture(scope="session", autouse=True)
def _working_directory() -> Iterator[None]:
    """Tests start programs that import modules of `tests`."""
    with contextlib.chdir(Path(__file__).parents[1]):
        yield


@pytest.fixture
def reserve_port() -> Iterator[Callable[[], int]]:
    """Gives ports for other processes, which no other test gets meanwhile. Each can be the base of a node."""
    with contextlib.ExitStack() as reservations:
        yield lambda: _ports.reserve_base(1, reservations)


@pytest.fixture
def site(tmp_path: Path, reserve_port: Callable[[], int], monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    with contextlib.closing(Site(tmp_path, reserve_port, monkeypatch)) as site:
        yield site


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    network = Network(tmp_path)
    yield network
    network.close()


@pytest.fixture
def long_ago(tmp_path: Path) -> dict[str, str]:
    clock = Clock(tmp_path)
    clock.advance(-100 * 86400)
    return clock.environment


@pytest.fixture
def shop_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    return prepare_project(tmp_path, monkeypatch)


@pytest.fixture
def gate(tmp_path: Path) -> Gate:
    return Gate(tmp_path / "gate")


# Idle nodes of a development build need processor time, so they do not stay for the whole session.
@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    """One real node without workers."""
    with local_cluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def three_nodes() -> Iterator[LocalCluster]:
    """Three real nodes without workers, for tests of replication, forwarding and failover.

    A test that kills a node must start it again.
    """
    with local_cluster(3, quick_elections=True) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def mcp_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """One real node with the tools of `tests.mcp.mcp_tools`. It has a node key, so that it can have users."""
    if not os.environ.get("SNAKEPIT_BIN"):
        pytest.skip("SNAKEPIT_BIN does not name the snakepit program; scripts/test sets it")
    key = str(tmp_path_factory.mktemp("mcp") / "node.key")
    snakepit("cluster", "keygen", key)
    with local_cluster(
        adapter="tests.mcp.mcp_tools", workers=2, environment={"SNAKEPIT_NODE__KEY": key}
    ) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def wheels() -> list[Path]:
    """Both wheels, as `scripts/package --fast` builds them."""
    packages = os.environ.get("SNAKEPIT_PACKAGES")
    if not packages:
        pytest.skip("SNAKEPIT_PACKAGES is not a folder with packages; scripts/test sets it")
    paths = sorted(Path(packages).glob("*.whl"))
    assert len(paths) == 2, f"{packages} has {len(paths)} wheels: run scripts/package --fast first"
    return paths


@pytest.fixture(params=["http2", "grpcio"])
def transport(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Runs a test with each transport. It applies to the clients that are created afterwards."""
    monkeypatch.setenv("SNAKEPIT_TRANSPORT", request.param)
    return str(request.param)


@pytest.fixture
def node() -> Iterator[FakeNode]:
    node = FakeNode()
    try:
        yield node
    finally:
        node.close()


@pytest.fixture
def bridge(node: FakeNode) -> FakeBridge:
    """The services of the fake node."""
    return node.bridge


@pytest.fixture
def stub(node: FakeNode) -> Iterator[Any]:
    """The generated stub, with a plain channel to the fake node."""
    with grpc.insecure_channel(f"unix:{node.socket}") as channel:
        yield service.BridgeServiceStub(channel)


@pytest.fixture
def link(node: FakeNode) -> Link:
    """A worker with the tools of `tests.support.tools` and one slot."""
    return node.start()[0]
