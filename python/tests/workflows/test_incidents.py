"""Incidents on real nodes. Each takes at most a dry run and one command."""

import subprocess
import sys
from collections import Counter
from datetime import UTC, datetime

import pytest

from tests.api.client import Api
from tests.jobs.nodes import running
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S
from tests.workflows import shop_tools
from tests.workflows.shop import Shop

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    key = str(tmp_path_factory.mktemp("key") / "node.key")
    snakepit("cluster", "keygen", key)
    with running(3, shop_tools, 1, {"SNAKEPIT_NODE__KEY": key}) as nodes:
        yield nodes


@pytest.fixture
def shop(nodes, tmp_path):
    return Shop(nodes.client, tmp_path, nodes)


def repeats(plans):
    return Counter((it["name"], it["outcome"]) for plan in plans for it in plan["repeats"])


@pytest.mark.parametrize("is_sealed", [False, True])
def test_one_command_each_finishes_the_jobs_of_an_outage(nodes, tmp_path, is_sealed):
    shop = Shop(nodes.client, tmp_path, nodes, is_sealed=is_sealed)
    with shop.fault("down-ship"):
        for tool in ("fan_out", "parent", "with_status"):
            shop.submit(tool, tool)
    assert shop.settle() == {"failed": 5}

    assert repeats(shop.json("retry --all --tool fan_out --dry-run")) == {("send", "raised"): 1}
    shop.text("retry --all --tool fan_out --principal olga")
    shop.text("retry --all --name parent*")
    assert shop.settle() == {"succeeded": 4, "failed": 1}
    assert "delayed" in shop.text("retry with_status --from ship --dry-run --wide")
    shop.text("retry --all --from ship --principal olga")
    assert shop.settle() == {"succeeded": 5}
    assert shop.done("charge") == ["fan_out", "parent", "parent.1", "parent.2", "with_status"]

    steps = shop.json("show with_status")["steps"]
    assert [(it["number"], it["name"], it["dropped"]) for it in steps] == [
        (1, "charge", False),
        (3, "ship", True),
        (5, "set", True),
        (6, "from 3", False),
        (7, "ship", False),
        (9, "set", False),
    ]
    shipped, charged, cut = shop.json("show fan_out")["steps"]
    assert [(it["outcome"], it["retries"]) for it in (shipped, charged)] == [("ok", 1), ("ok", 0)]
    assert [it["by"].rpartition("/")[2] for it in (steps[3], cut)] == ["olga", "olga"]


def test_a_dry_run_lists_submits_and_failed_calls(tmp_path):
    with running(1, shop_tools, 2) as nodes:
        shop = Shop(nodes.client, tmp_path, nodes, is_sealed=True)
        shop.submit("parent", "a").result()
        shop.submit("caller", "b")
        shop.settle()
        assert repeats([shop.json("retry a --from 3 --dry-run")]) == {("submit", "ok"): 2}
        assert repeats([shop.json("retry b --dry-run")]) == {("call", "raised"): 1}


def test_a_bulk_retry_orders_jobs_across_sessions(nodes, shop, tmp_path):
    other = Shop(nodes.client, tmp_path, nodes, is_sealed=True)
    with shop.fault("down-ship"):
        child = shop.submit("simple", "across-child")
        shop.settle()
        parent = other.submit("follower", "across-parent", leader=child.id)
        assert other.settle() == {"failed": 1}
        child.retry()
    assert nodes.command("job", "retry", "--all", "--name", "across-*").split()[1::2] == [child.id, parent.id]
    parent.result(WAIT_S)


def test_a_receipt_shows_who_has_rerun_a_job(nodes, shop, tmp_path):
    shop.submit("simple", "a").result()
    shop.text("retry a --from ship --force --principal olga")
    shop.settle()
    assert "cut from entry 3" in nodes.command("log", "replay", "--session", shop.session.id, "--wide")
    receipt = str(tmp_path / "receipt")
    nodes.command("log", "export", "--session", shop.session.id, "--out", receipt)
    verify = [sys.executable, "-m", "snakepit.verify", receipt, "--timeline"]
    [line] = [it for it in subprocess.check_output(verify, text=True).splitlines() if "#5" in it]
    assert "olga" in line
    assert "to run again from #3" in line


def test_http_has_the_same_filters_and_only_admins_rerun(nodes, shop):
    admin = Api.of(nodes.cluster, 2)
    ann = admin.as_user(nodes.cluster, "ann")
    mine = {"session": shop.session.id}
    with shop.fault("down-ship"):
        for tool in ("parent", "with_status", "delivery", "approval"):
            ann(f"POST submit/{tool}", {"shop": str(shop.folder), "order": tool}, name=tool, **mine)
    since = "2020-01-01T00:00:00Z"
    [job] = ann("GET jobs", name="with*", reason="Connection", since=since, limit=1, **mine)["items"]
    assert ann.all("jobs", until=since, **mine) == []

    rerun = {"id": job["id"], "from_step": "ship"}
    assert repeats([ann("GET job/retry/plan", **rerun)]) == {("ship", "raised"): 1, ("set", "ok"): 1}
    ann.problem(403, "POST job/retry", **rerun)
    ann.problem(403, "POST jobs/retry", from_step="ship", **mine)
    admin.problem(404, "POST jobs/retry", from_step="shpi", **mine)
    admin.problem(400, "POST jobs/cancel")
    admin.problem(400, "POST jobs/cancel", state="open", name="")
    for _ in range(2):
        admin.having(idempotency_key="click")("POST job/retry", **rerun)
        shop.settle()
    assert shop.done("ship") == ["with_status"]
    assert ann("POST jobs/retry", state="waiting", **mine)["failed"] == 2

    for route, name, count in [("retry", "parent*", 3), ("stop", "delivery", 1), ("cancel", "approval", 1)]:
        for dry_run in (True, False):
            items = ann(f"POST jobs/{route}", name=name, dry_run=dry_run, **mine)["items"]
            assert [item["changed"] for item in items] == [not dry_run] * count
    assert shop.settle() == {"succeeded": 4, "cancelled": 2}


def test_the_incidents_of_the_runbook_with_300_jobs(tmp_path, capfd):
    with running(1, shop_tools, 2) as nodes:
        shop = Shop(nodes.client, tmp_path, nodes)
        with shop.fault("down-ship"):
            shop.submit("with_status", "settled-by-hand")
        began = datetime.now(UTC).isoformat()
        with shop.fault("down-ship"):
            shop.submit("patient", "stuck")
            for number in range(140):
                shop.submit("with_status", f"order-A{number}")
        with shop.fault("bug"):
            deliveries = [shop.submit("delivery", f"order-B{number}") for number in range(140)]
        for number in range(17):
            shop.submit("simple", f"queued-{number}", pool="missing")
        shop.submit("simple", "nightly", cron="0 0 29 2 *")
        assert len(shop.json("ls --limit 0")) == 300

        # A queue has no workers.
        assert "queued-0" in shop.text("ls --state ready --reason pool")
        assert len(shop.json("cancel --all --tool simple --name queued-* --dry-run")) == 17
        assert len(shop.json("cancel --all --tool simple --name queued-*")["changed"]) == 17

        # Where is order A123?
        assert [job["state"] for job in shop.json("ls --name *A123*")] == ["failed"]
        assert "waiting (cron)" in shop.text("ls --name nightly")

        # A provider was down.
        retry = f"retry --all --since {began} --reason ConnectionError --from ship"
        assert repeats(shop.json(f"{retry} --dry-run")) == {("ship", "raised"): 140, ("set", "ok"): 140}
        shop.text(retry)

        # A step returned wrong data.
        retry = (
            f"retry --all --state waiting,succeeded --tool delivery --since {began} --from address --force"
        )
        assert shop.text(f"{retry} --dry-run").split()[-4:] == ["step", "address", "ok", "140"]
        shop.text(retry)

        # One job is stuck.
        assert "next try" in shop.text("show stuck")
        shop.text("retry stuck")
        assert shop.settle() == {"succeeded": 141, "waiting": 141, "cancelled": 17, "failed": 1}

        shop.text("stop --all --name order-B?")
        assert "only at a wait" in capfd.readouterr().err
        shop.session["packed"] = True
        assert shop.settle()["cancelled"] == 27
        assert {shop.session[job.name] for job in deliveries[:10]} == {"stopped"}
        assert {job.result() for job in deliveries[10:]} == {"home"}
        assert len(shop.done("charge")) == len(set(shop.done("charge"))) == 282
        assert len(shop.done("ship")) == 141
