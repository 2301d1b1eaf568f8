"""One node with the payout tools, for all tests of this folder that don't stop it."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from snakepit import Client, LocalCluster
from tests.audit import payout_tools
from tests.audit.commands import Cli
from tests.support.real_nodes import local_cluster


@pytest.fixture(scope="package")
def bank() -> Iterator[LocalCluster]:
    with local_cluster(adapter=payout_tools, workers=1) as cluster:
        yield cluster


@pytest.fixture(scope="package")
def cli(bank: LocalCluster) -> Cli:
    return Cli(bank.endpoints[0])


@pytest.fixture(scope="package")
def client(bank: LocalCluster) -> Iterator[Client]:
    with bank.connect(principal="ann") as client:
        yield client


@pytest.fixture(scope="package")
def key(cli: Cli) -> str:
    return str(cli.json("log", "checkpoint")["key"])
