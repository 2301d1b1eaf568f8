"""A rewritten cluster of real nodes goes on like an ordinary restore of the same source."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from snakepit import Client, connect, errors
from tests.jobs.nodes import pool_of, state_at_end, wait_for_state
from tests.removal import shop_tools
from tests.removal.sites import Site, digests
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

YEARLY = "0 0 29 2 *"
KEPT = ("waits", "early", "failed", "retried", "parent", "orphan", "child", "reused", "cron", "sealed:ann")
ENDED = ("done", "cancelled", "expired", "orphan-child", "sealed:gone", "sealed:erased-gone")


def fill(client: Client) -> None:
    schedules = {"yearly": {"tool": "echo", "cron": YEARLY}}
    client.put_pool(
        "shop", pool_of(shop_tools, 1) | {"schedules": schedules, "concurrency": "thread", "slots": 8}
    )
    subjects = {
        "sealed:ann": "ann",
        "sealed:gone": "ann",
        "sealed:erased": "bob",
        "sealed:erased-gone": "bob",
    }
    sessions = {
        name: client.create_session(name, subject=subjects.get(name, ""))
        for name in (*KEPT, *ENDED, "sealed:erased")
        if name != "expired"
    }
    for name, session in sessions.items():
        session["owner"] = name
    # A workflow that is submitted after the rewrite must still get this signal.
    sessions["early"]["go"] = "early"
    for name in ("failed", "retried"):
        sessions[name]["declined"] = True
        assert state_at_end(sessions[name].submit("order", job_name="order")) == "failed"
        sessions[name]["declined"] = False
    sessions["retried"].job("order").retry().result(WAIT_S)
    for name in ("done", "reused"):
        sessions[name].submit("order", job_name="order").result(WAIT_S)
    for name in ("waits", "cancelled"):
        sessions[name].submit("order", job_name="order", waits=True)
    for name, child in (("parent", "child"), ("orphan", "orphan-child")):
        sessions[name].submit("parent", job_name="order", child_session=child)
    wait_until(lambda: all("has_child" in sessions[name] for name in ("parent", "orphan")))
    for name in ("waits", "parent", "orphan"):
        wait_for_state(sessions[name].job("order"), "waiting")
    sessions["cron"].submit("echo", job_name="order", cron=YEARLY)
    client.call_with("count", {}, "waits", idempotency_key="once")
    client.create_session("expired", ttl_s=1)
    wait_until(lambda: list(client.log(session="expired", events=["SessionExpired"])))
    for name in ("reused", *(set(ENDED) - {"expired"})):
        sessions[name].delete_session()
    client.create_session("reused")["owner"] = "the second"
    client.erase_subject("bob")


@contextlib.contextmanager
def busy(site: Site) -> Iterator[Counter[str]]:
    """Keep clients at work until the nodes die. Yields the count that each session has acknowledged."""
    acknowledged: Counter[str] = Counter()
    stop = threading.Event()

    def work(name: str) -> None:
        with connect([node.address for node in site.nodes], timeout_s=3) as client:
            for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
                with contextlib.suppress(errors.SnakepitError):
                    client.create_session(name).submit("order")
                    order = client.create_session(f"{name}-{number}")
                    order.submit("order", waits=number % 2 == 0)
                    client.submit("echo")
                    client.call_with("echo", {}, idempotency_key=order.id)
                    acknowledged[name] = client.call_with("count", {}, name, idempotency_key=order.id).value
                    order.delete_session()

    with ThreadPoolExecutor(2) as threads:
        names = ["busy-a", "busy-b"]
        workers = [threads.submit(work, name) for name in names]
        try:
            wait_until(lambda: all(acknowledged[name] >= 3 for name in names))
            yield acknowledged
        finally:
            stop.set()
        for worker in workers:
            worker.result()


def outcome(function: Callable[[], Any]) -> Any:
    try:
        return function()
    except errors.SnakepitError as error:
        return type(error)


def contents(client: Client) -> dict[str, Any]:
    """What doesn't depend on when the cluster was restored."""
    found: dict[str, Any] = {"ids": sorted(info.id for info in client.sessions() if "busy" not in info.id)}
    found["subjects"] = list(client.subjects())
    found["erased"] = outcome(lambda: client.session("sealed:erased")["owner"])
    for name in KEPT:
        session = client.session(name)
        versions = {it: list(session.history(it)) for it in session.names()}
        jobs = [(it.id, it.state, it.attempt, it.value, it.arguments) for it in session.jobs(arguments=True)]
        found[name] = (dict(session.items()), versions, jobs)
    return found


def go_on(client: Client) -> dict[str, Any]:
    """Finish the open work, and return what came of it."""
    client.resume_jobs()
    for name in ("waits", "parent", "orphan"):
        client.session(name)["go"] = "now"
    client.session("failed").job("order").retry()
    client.session("early").submit("order", job_name="order", waits=True)
    client.session("reused").submit("order", job_name="order")
    names = ("waits", "parent", "orphan", "failed", "retried", "early", "reused")
    found = {name: client.session(name).job("order").result(WAIT_S) for name in names}
    found["repeated"] = client.call_with("count", {}, "waits", idempotency_key="once").value
    client.session("failed").rollback("declined", 1)
    found["rolled back"] = client.session("failed")["declined"]
    return found


@pytest.mark.timeout(600)
def test_a_busy_shop_is_rewritten_twice(site: Site) -> None:
    site.found("old", 3)
    with site.connect() as client:
        fill(client)
        site.json("log", "archive", "--through", 20)
    site.json("backup", "old-backup", "--keys", "keys", "--config", site.nodes[0].settings)
    (site.folder / "checkpoint").write_text(site.run("log", "checkpoint").stdout)
    with busy(site) as acknowledged:
        old = site.stop()
    before = digests(*old)

    site.restore("ordinary", *old[1:], "--copy")
    with site.connect() as client:
        expected = contents(client), go_on(client)
    site.stop()

    first = site.restore("new", *old[1:], *site.cut())
    assert digests(*old) == before
    assert first["removal"]["removed"]["sessions"] > len(ENDED)
    site.grow("new")
    with site.connect() as client:
        assert (contents(client), go_on(client)) == expected
        assert expected[1]["orphan"] == [[1, None], "now"]
        assert expected[1]["early"] == [1, "early"]
        assert all(client.session(name)["n"] >= count for name, count in acknowledged.items())
        log = list(client.log())
        assert not {event.session_id for event in log} & set(ENDED)
        assert sum(event.kind == "EventRemoved" for event in log) == first["removal"]["events"]
        assert [event.kind for event in log if event.session_id == "reused"].count("SessionCreated") == 1
        assert site.json("pool", "show", "shop")["schedules"][0]["name"] == "yearly"
        site.json("log", "verify")
        site.run("log", "verify", "--checkpoint", "checkpoint", "--key", site.key, code=1)
        assert "remov" in site.text("backup", "old-backup", code=2)
        # An erasure still reaches the key directory of the old cluster.
        client.erase_subject("ann")
        client.session("retried").delete_session()
    site.json("backup", "new-backup", "--keys", "keys", "--config", site.nodes[0].settings)
    assert not [key for key in (site.folder / "keys").glob("*.key") if "signing" not in key.name]
    site.stop()

    second = site.restore("newer", "new-backup", "--keys", "keys", "--remove-session", "retried")
    assert second["removal"]["removed"]["sessions"] == 1
    [node] = site.json("cluster", "status")
    assert node["removals"] == [first["removal"]["record"], second["removal"]["record"]]
    site.json("log", "verify", "--rewrite-of", "new-backup")
    with site.connect() as client:
        assert not list(client.log(session="retried"))
        assert client.session("waits").job("order").result(WAIT_S) == [1, "now"]


def test_cluster_up_removes_a_sealed_session_from_a_backup(
    site: Site, reserve_port: Callable[[], int]
) -> None:
    site.found("old")
    with site.connect() as client:
        for name in ("kept", "gone", "other"):
            client.create_session(f"sealed:{name}", subject="ann")["owner"] = name
        for name in ("gone", "other"):
            client.session(f"sealed:{name}").delete_session()
    site.json("backup", "backup", "--keys", "keys", "--config", site.nodes[0].settings)
    assert "try again after" in site.text(
        "restore", "backup", "--remove-session", "sealed:gone", "--dry-run", code=1
    )
    site.stop()
    site.unset("SNAKEPIT_LISTEN__WEB", "SNAKEPIT_AUDIT__SIGNING_KEY")
    port = reserve_port()
    source = ["--from", "backup", "--keys", "keys", "--remove-session", "sealed:gone"]
    try:
        site.json("cluster", "up", "--dir", "copy", *source, "--nodes", 1, "--base-port", port, "--detach")
        with connect(f"127.0.0.1:{port}", timeout_s=WAIT_S) as client:
            assert client.session("sealed:kept")["owner"] == "kept"
            assert {event.session_id for event in client.log()} == {"", "sealed:kept", "sealed:other"}
    finally:
        site.run("cluster", "down", "--dir", "copy")


def test_clients_continue_and_old_nodes_are_fenced(site: Site) -> None:
    site.found("old", 2)
    returning = site.nodes[1]
    with site.connect() as client:
        # Without its first event, the old history gets another id.
        client.create_session("first").delete_session()
        kept = client.create_session("kept")
        kept["x"] = 1
        with kept.watch("x") as updates:
            assert next(updates).value == 1
            site.restore("new", *site.stop(), *site.cut())
            kept["x"] = 2
            assert next(updates).value == 2
    site.unset("SNAKEPIT_LISTEN__WEB")
    assert "replaced" in site.text("node", "--config", returning.settings, code=1)
