"""Runs the recipes on a node, with shorter waits. Their `print` calls stand for effects, and go to a file."""

from __future__ import annotations

import runpy
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest

from snakepit import Client
from tests.manual.examples import read
from tests.support.real_nodes import local_cluster
from tests.support.waiting import WAIT_S, wait_until

# An effect doesn't return while the file `hold-NAME` exists, and `export` crashes its worker.
OVERRIDES = """
import os
from pathlib import Path

QUIET_S, WAIT_MAX_S = 1, 2
BATCH_SIZE, BATCH_WAIT_S = 3, 1

def print(name, *words):
    with open(Path(EFFECTS, name), "a") as file:
        file.write(" ".join(map(str, words)) + "\\n")
    while Path(EFFECTS, f"hold-{name}").exists():
        time.sleep(0.05)
    if name == "export":
        os._exit(1)
"""


@pytest.fixture(scope="module")
def effects(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("effects")


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory, effects: Path) -> Path:
    folder = tmp_path_factory.mktemp("recipes")
    code = "\n".join(block.text for block in read("docs/guides/recipes.md", language="python"))
    (folder / "recipes.py").write_text(f"{code}\nEFFECTS = {str(effects)!r}\n{OVERRIDES}")
    (folder / "pyproject.toml").write_text('[project]\nname="recipes"\n[tool.snakepit]\nadapter="recipes"')
    return folder


@pytest.fixture(scope="module")
def recipes(project: Path) -> SimpleNamespace:
    return SimpleNamespace(**runpy.run_path(str(project / "recipes.py")))


@pytest.fixture(scope="module")
def client(project: Path) -> Iterator[Client]:
    with local_cluster(project=project, workers=1) as cluster, cluster.connect() as client:
        yield client


@pytest.fixture
def session(client, request):
    return client.create_session(request.node.name)


def lines(path: Path) -> list[str]:
    return path.read_text().splitlines() if path.exists() else []


def wait_for_jobs(session) -> None:
    wait_until(lambda: not list(session.jobs(state="open")))


def test_constant_edits_are_indexed_and_the_last_one_wins(client, session, effects):
    def edit_until_indexed():
        client.call("edit", session, text="typing")
        return lines(effects / "index")

    wait_until(edit_until_indexed)
    client.call("edit", session, text="final")
    wait_until(lambda: lines(effects / "index")[-1] == "final")
    assert len(lines(effects / "index")) < session.variable("text").version


def test_edits_are_indexed_after_their_timer_was_cancelled(client, session, effects):
    session["first_edit_at"] = 1.0
    client.call("edit", session, text="overdue")
    wait_until(lambda: "overdue" in lines(effects / "index"))


def test_each_item_is_in_one_batch(client, session, effects):
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda item: client.call("collect", session, item=item), "abcdefghij"))
    wait_until(lambda: "batch" not in session)
    wait_for_jobs(session)
    batches = [line.split() for line in lines(effects / "upload")]
    assert sorted(item for batch in batches for item in batch) == list("abcdefghij")
    assert 1 < max(map(len, batches)) <= 3


def test_a_batch_is_sent_after_its_timer_was_cancelled(client, session, effects):
    session["batch"], session["due_at"] = ["early"], 1.0
    client.call("collect", session, item="late")
    wait_until(lambda: "early late" in lines(effects / "upload"))
    (effects / "upload").unlink()


def test_requests_are_skipped_during_a_refresh(client, session, effects):
    (effects / "hold-refresh").touch()
    with ThreadPoolExecutor(4) as threads:
        assert sum(threads.map(lambda _: client.call("request_refresh", session).value, range(4))) == 1
    (effects / "hold-refresh").unlink()
    wait_until(lambda: client.call("request_refresh", session).value)
    wait_for_jobs(session)
    assert len(lines(effects / "refresh")) == 2
    (effects / "refresh").unlink()


def test_a_flag_that_no_job_clears_expires(client, session, effects):
    session["refreshing_until"] = 1e12
    assert not client.call("request_refresh", session).value
    session["refreshing_until"] = 1.0
    assert client.call("request_refresh", session).value
    wait_for_jobs(session)
    (effects / "refresh").unlink()


def test_each_customer_has_their_own_pace(client, session, effects):
    for text in "abc":
        client.call("notify", session, text=text)
    client.call("notify", client.create_session("other"), text="z")
    wait_until(lambda: sorted(lines(effects / "sms")) == ["a", "z"])
    second, third = sorted(job.due_at for job in session.jobs(state="waiting"))
    assert (third - second).total_seconds() == pytest.approx(60, abs=0.01)


def test_each_month_is_billed_once_while_the_billing_day_changes(session, recipes, effects):
    def launch_on(month, day):
        due = datetime(2026, month, day, 6, tzinfo=UTC)
        session.submit("launch_billing", start_at=due).result(timeout_s=WAIT_S)
        return sorted(job.name for job in session.jobs(tool="bill"))

    (effects / "hold-invoice").touch()
    recipes.set_billing_day(session, 5)
    assert (launch_on(1, 4), launch_on(1, 5)) == ([], ["bill-2026-01"])
    recipes.set_billing_day(session, 20)
    (effects / "hold-invoice").unlink()
    session.job("bill-2026-01").result(timeout_s=WAIT_S)
    launch_on(1, 20)
    recipes.set_billing_day(session, 31)
    assert len(launch_on(2, 27)) == 1
    assert len(launch_on(3, 10)) == 2
    recipes.set_billing_day(session, 5)
    assert launch_on(3, 11) == ["bill-2026-01", "bill-2026-02", "bill-2026-03"]
    session.job("bill-2026-03").result(timeout_s=WAIT_S)
    assert len(lines(effects / "invoice")) == 3


def test_workflows_share_a_limited_tool(session):
    jobs = [session.submit("publish", text=text) for text in "ab"]
    assert [job.result(timeout_s=WAIT_S) for job in jobs] == ["A", "B"]


def test_a_webhook_arrives_early_and_twice(client, session, recipes, effects):
    (effects / "hold-render").touch()
    job = session.submit("render")
    wait_until(lambda: lines(effects / "render"))
    for url in ("first", "second"):
        recipes.on_webhook(client, *lines(effects / "render")[0].split(), url)
    (effects / "hold-render").unlink()
    assert job.result(timeout_s=WAIT_S) == "first"
    job = session.submit("render")
    wait_until(lambda: len(lines(effects / "render")) == 2)
    recipes.on_webhook(client, *lines(effects / "render")[1].split(), "third")
    assert job.result(timeout_s=WAIT_S) == "third"
    assert not [name for name in session.keys() if name.startswith("video-")]  # noqa: SIM118


def test_each_request_gets_its_reply(session, recipes):
    for lot in "ab":
        recipes.open_auction(session, lot)
        assert [recipes.place_bid(session, lot, amount) for amount in (5, 3, 8)] == [True, False, True]
    assert list(session.keys()) == ["bids-a", "bids-b"]
    session.job("auction-a").cancel()
    assert not recipes.place_bid(session, "a", 9)


def test_a_stop_reaches_the_children(session):
    parent = session.submit("campaign", customers=["ann", "bob"])
    wait_until(lambda: len(list(session.jobs(state="waiting"))) == 3)
    # A child that has already ended must not break the cleanup.
    session.job(next(session.jobs(tool="follow_up")).name).cancel()
    parent.stop()
    wait_for_jobs(session)
    assert [job.state for job in session.jobs()] == ["cancelled"] * 3


def test_work_is_found_by_customer(client, recipes):
    recipes.open_order(client, "c1", 1)
    recipes.open_order(client, "c2", 2)
    assert recipes.find_work(client, "c2") == (["order-2"], ["follow-up-c2@order-2"])


def test_the_failure_handler_sees_a_crash(client, session, effects):
    client.call("start_export", session)
    wait_until(lambda: lines(effects / "alert"))
    assert lines(effects / "alert")[0].startswith("failed ")
