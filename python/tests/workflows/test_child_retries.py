"""A workflow's retry includes the children whose failure it drops, on a node and in memory."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from snakepit import Job, testing
from snakepit.errors import Refused
from tests.jobs.nodes import Nodes, running
from tests.support.waiting import WAIT_S, wait_until
from tests.workflows import family_tools
from tests.workflows.shop import Shop

SHIP = ["ship"]
CHILD = ["child", SHIP]


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    with running(1, family_tools, 1) as nodes:
        yield nodes


@pytest.fixture(params=["memory", "node"])
def shop(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Shop]:
    if request.param == "node":
        nodes = request.getfixturevalue("nodes")
        yield Shop(nodes.client, tmp_path, nodes, is_sealed=True)
    else:
        with testing.connect(family_tools) as client:
            yield Shop(client, tmp_path)


def failed(shop: Shop, tool: str, **arguments: Any) -> Job[Any]:
    with shop.fault("down-ship"):
        job: Job[Any] = shop.submit(tool, "a", **arguments)
        if shop.nodes is None:
            shop.client.run_jobs(advance_s=60)
        wait_until(lambda: job.status().state == "failed")
    return job


@pytest.mark.parametrize(
    ("program", "shipped"),
    [
        (["fan_out", ["charge"], SHIP], ["a.1"]),
        (["join", ["charge"], SHIP], ["a.1"]),
        (["child", CHILD], ["a.0.0"]),
        (["remote", CHILD], ["a.0.0"]),
        (["seq", ["fallback", CHILD], CHILD], ["a.1.0"]),
        (["seq", ["detached", SHIP], SHIP], ["a.1"]),
    ],
    ids=str,
)
def test_only_the_children_whose_failure_is_dropped_run_again(
    shop: Shop, program: list[Any], shipped: list[str]
) -> None:
    if program[0] == "remote":
        # A sealed job can't submit outside its subject.
        shop = Shop(shop.client, shop.folder, shop.nodes)
    other = Shop(shop.client, shop.folder, shop.nodes)
    (shop.folder / "other-session").write_text(other.session.id)
    parent = failed(shop, "family", program=program)
    charged = shop.done("charge")
    parent.retry().result(WAIT_S)
    shop.settle()
    assert (shop.done("ship"), shop.done("charge")) == (shipped, charged)


def test_a_risky_child_refuses_the_whole_retry_even_with_force(shop: Shop) -> None:
    parent = failed(shop, "payroll")
    for force in (False, True):
        with pytest.raises(Refused, match=r"its child a.plain@\S+ would have to run again"):
            parent.retry(force=force)
    assert (shop.settle(), shop.done("charge")) == ({"failed": 3}, ["a.plain"])

    shop.session.job("a.plain").retry(force=True)
    parent.retry()
    # The workflow reads the failure of its other child only now.
    assert shop.settle() == {"succeeded": 1, "failed": 2}
    parent.retry().result(WAIT_S)
    assert shop.done("ship") == ["a.plain", "a.safe"]


def test_a_forced_bulk_retry_takes_the_children_first(shop: Shop) -> None:
    failed(shop, "payroll")
    for dry_run in (True, False):
        retried = shop.client.retry_jobs(session=shop.session, force=True, dry_run=dry_run)
        assert ([job.name for job in retried], retried.skipped) == (["a.safe", "a.plain", "a"], [])
    assert shop.settle() == {"succeeded": 3}


def test_a_rerun_does_not_revive_a_child_that_was_compensated(shop: Shop) -> None:
    parent = failed(shop, "family", program=["saga", CHILD])
    with pytest.raises(Refused, match="has moved on"):
        parent.retry(from_step=2, force=True)


@pytest.mark.parametrize("is_bulk", [False, True])
def test_a_child_that_was_cancelled_with_its_parent_returns_with_its_delay(shop: Shop, is_bulk: bool) -> None:
    parent = shop.submit("postponing", "a")
    assert shop.settle() == {"waiting": 2}
    parent.cancel()
    assert shop.settle() == {"cancelled": 2}
    if is_bulk:
        shop.client.retry_jobs(session=shop.session, state="cancelled", force=True)
    else:
        parent.retry()
    assert shop.settle() == {"waiting": 2}
    assert shop.session.job("a.0").status().attempt == 0


def test_a_child_that_was_cancelled_on_purpose_needs_its_own_retry(shop: Shop) -> None:
    parent = shop.submit("postponing", "a")
    shop.settle()
    shop.session.job("a.0").cancel()
    shop.settle()
    wait_until(lambda: parent.status().state == "failed")
    with pytest.raises(Refused, match="cancelled on purpose"):
        parent.retry(force=True)
    assert shop.settle() == {"failed": 1, "cancelled": 1}

    shop.session.job("a.0").retry()
    parent.retry().result(WAIT_S)
    assert shop.done("ship") == ["a.0"]


def test_the_retry_of_a_workflow_is_not_checked(shop: Shop) -> None:
    failed(shop, "pay_both")
    shop.submit("supervisor", "b").result(WAIT_S)
    assert shop.done("charge") == ["a", "a"]


def test_the_cli_names_the_children(nodes: Nodes, tmp_path: Path) -> None:
    shop = Shop(nodes.client, tmp_path, nodes)
    parent = failed(shop, "family", program=["child", CHILD])
    expected = [f"{name}@{shop.session.id}" for name in ("a.0", "a.0.0")]
    assert shop.json("retry a --dry-run")["children"] == shop.json("retry a")["children"] == expected
    parent.result(WAIT_S)
