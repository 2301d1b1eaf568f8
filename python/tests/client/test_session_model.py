"""Random operations give the answers of a model, on a node whose limits they cross all the time.

SNAKEPIT_ROUNDS sets the number of sessions in each test.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis.stateful import run_state_machine_as_test

import snakepit.testing
from snakepit import LocalCluster
from tests.client import session_model
from tests.client.session_model import LIMITS, SessionMachine
from tests.support import surfaces
from tests.support.real_nodes import bridge_stub, local_cluster, needs_nodes
from tests.support.waiting import WAIT_S

ROUNDS = int(os.environ.get("SNAKEPIT_ROUNDS", "6"))


@pytest.fixture(scope="module")
def low_node() -> Iterator[LocalCluster]:
    limits = {f"SNAKEPIT_LIMITS__{name.upper()}": str(limit) for name, limit in LIMITS.items()}
    with local_cluster(adapter=session_model, workers=1, environment=limits) as cluster:
        yield cluster


@pytest.fixture(params=["sync", "async"])
def client(request: pytest.FixtureRequest, low_node: LocalCluster) -> Iterator[Any]:
    yield from surfaces.connect(request.param, low_node.endpoints, timeout_s=WAIT_S)


def run(machine: Callable[[], SessionMachine]) -> None:
    # To shrink a failure would take minutes.
    phases = [Phase.reuse, Phase.generate]
    options = settings(
        max_examples=ROUNDS, stateful_step_count=25, phases=phases, suppress_health_check=list(HealthCheck)
    )
    run_state_machine_as_test(machine, settings=options)  # type: ignore[no-untyped-call]


@needs_nodes
@pytest.mark.parametrize("sealed", [False, True], ids=["plain", "sealed"])
def test_sessions_of_a_node(low_node: LocalCluster, client: Any, sealed: bool) -> None:
    stub = bridge_stub(low_node.endpoints[0])
    run(lambda: SessionMachine(client, stub, sealed=sealed))


@pytest.mark.filterwarnings("ignore:snakepit.testing ignores pool")
def test_sessions_in_memory() -> None:
    with snakepit.testing.connect(session_model) as client:
        run(lambda: SessionMachine(client, None, sealed=False))
