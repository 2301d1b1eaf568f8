"""The runbook's commands, exactly as printed, repair workflows, schedules and the recipes after an outage."""

import os
import random
import re
import runpy
import shlex
import subprocess
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.api.client import Api
from tests.jobs.nodes import POOL, running
from tests.manual.examples import read
from tests.support.clock import Clock
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until
from tests.workflows import family_tools
from tests.workflows.family_tools import CHILDREN, HANDLERS, PAIRS, generate
from tests.workflows.shop import Shop

pytestmark = needs_nodes

RUNBOOK = Path(__file__).parents[3] / "docs/operations/operating.md"
# Whatever the seed, each command has something to repair and something to skip.
KNOWN = {
    "wallet": ["fallback", ["child", ["ship"]]],
    "refunded": ["saga", ["seq", ["charge"], ["ship"]]],
    "repairable": ["child", ["status", ["ship"]]],
}


@pytest.fixture
def shop(tmp_path):
    key = str(tmp_path / "node.key")
    snakepit("cluster", "keygen", key)
    with running(1, family_tools, 1, {"SNAKEPIT_NODE__KEY": key}) as nodes:
        (tmp_path / "other-session").write_text(nodes.client.create_session("other").id)
        yield Shop(nodes.client, tmp_path, nodes)


def commands_for_an_outage():
    section = RUNBOOK.read_text().partition("### A provider was down\n")[2].partition("\n#")[0]
    return [shlex.split(line) for line in re.findall(r"`snakepit (job [^`]+)`", section)]


def settle(shop):
    wait_until(lambda: not list(shop.client.jobs(state="open")))
    lines = [line.split() for line in (shop.folder / "effects").read_text().splitlines()]
    return [(what, path) for what, path, outcome, _ in lines if outcome == "done"]


def is_under(path, other):
    return f"{path}.".startswith(f"{other}.")


def test_the_runbook_repeats_no_effect_and_ships_no_compensated_order(shop, capfd):
    seed = int(os.environ.get("SNAKEPIT_SEED") or random.randrange(2**32))
    with capfd.disabled():
        print(f"SNAKEPIT_SEED={seed}")
    dice = random.Random(seed)
    programs = KNOWN | {f"order{n}": generate(dice, 2 * HANDLERS + CHILDREN + PAIRS) for n in range(30)}
    programs |= {f"repairable{n}": generate(dice, CHILDREN + PAIRS) for n in range(5)}
    with shop.fault("down-mail"):
        shop.submit("family", "shipped", program=["status", ["seq", ["ship"], ["mail"]]])
        settle(shop)
        with shop.fault("down-ship"):
            for name, program in programs.items():
                shop.submit("family", name, program=program)
            ledger = settle(shop)

    *retries, listing = commands_for_an_outage()
    skipped = set()
    for command in retries:
        compensated = [path for what, path in ledger if what == "undo"]
        shop.nodes.command(*command, "--dry-run")
        announced = set(re.findall(r"would skip (\S+)@", capfd.readouterr().err))
        assert settle(shop) == ledger
        shop.nodes.command(*command)
        skipped |= set(re.findall(r"skipped (\S+)@", capfd.readouterr().err))
        assert announced <= skipped
        new = settle(shop)[len(ledger) :]
        assert [path for _, path in new if any(is_under(path, it) for it in compensated)] == []
        ledger += new
        assert [effect for effect, count in Counter(ledger).items() if count > 1] == []

    assert skipped >= {"wallet.0.0", "refunded", "shipped"}
    listed = shop.nodes.command(*listing)
    failed = list(shop.client.jobs(state="failed"))
    explained = skipped | {job.name for job in failed if "only replayed" in job.reason}
    for job in failed:
        assert job.id in listed
        assert not job.name.startswith("repairable")
        assert any(is_under(name, job.name) for name in explained), job


# Appended to the recipes. Their `print` is the provider, and `export` loses its worker after its effect.
PROVIDER = """
import os
from pathlib import Path

QUIET_S = BATCH_WAIT_S = 0.1

def print(name, *words):
    if Path("down").exists() and name not in ("export", "alert"):
        raise ConnectionError
    with open("effects", "a") as file:
        file.write(" ".join(map(str, [name, *words])) + "\\n")
    if name == "export":
        os._exit(1)

@step
def unpaid():
    return [it for it in "ab" if f"charge {it}" not in Path("effects").read_text()]

@durable(idempotent=True)
def charge_alone(invoice: str):
    print("charge", invoice)

@step
def charge(invoice):
    print("charge", invoice)

@workflow
def collect_invoices():
    for invoice in unpaid():
        charge(invoice)

@durable(idempotent=True)
def delegate(session: Session):
    session.submit(per_customer, session.id)

@durable(idempotent=True)
def per_customer(session: Session, invoice: str):
    if f"charge {invoice}" not in Path("effects").read_text():
        session.submit(charge_alone, invoice)

@durable
def report():
    print("report", f"{current_job().due_at:%F}")
"""
SCHEDULES = {
    "collect": {"tool": "collect_invoices", "cron": "* * * * *"},
    "delegate": {"tool": "delegate", "cron": "* * * * *"},
    "report": {"tool": "report", "cron": "0 0 29 2 *"},
}
# These jobs wait for days.
PATIENT = ("render", "auction", "campaign", "follow_up", "delegate")


def use_recipes(client, recipes, number):
    """Makes request `number` of each recipe, in the sessions of the earlier ones."""
    text, due = f"n{number}", datetime(2026, number, 1, tzinfo=UTC)
    requests = {
        "Debounce with a maximum wait": lambda it: client.call("edit", it, text=text),
        "Collect items into batches": lambda it: client.call("collect", it, item=text),
        "Skip work that is already running": lambda it: client.call("request_refresh", it),
        "Pace each customer": lambda it: client.call("notify", client.create_session(text), text=text),
        "Schedule a workflow for each customer": lambda it: (
            it.put("billing_day", 1),
            it.submit("launch_billing", start_at=due).result(WAIT_S),
        ),
        "Share a provider's quota": lambda it: it.submit("publish", text=text),
        "Wait for a webhook": lambda it: it.submit("render"),
        "Send a request and get a reply": lambda it: recipes.open_auction(it, text),
        "Stop a workflow's children": lambda it: it.submit("campaign", customers=[text]),
    }
    # The recipes for agents need their frameworks.
    page = (RUNBOOK.parents[1] / "guides/recipes.md").read_text().partition("## Run agents")[0]
    headings = re.findall(r"^### (.+)", page, re.MULTILINE)
    assert set(headings) == {*requests, "Handle a job's failure"}
    for index, request in enumerate(requests.values()):
        request(client.create_session(f"recipe{index}") if number == 1 else client.session(f"recipe{index}"))


def test_the_runbook_repeats_nothing_that_later_work_has_done(tmp_path, capfd):
    def ledger():
        def is_idle(job):
            return job.tool in PATIENT and job.state == "waiting" and "next try" not in job.reason

        wait_until(lambda: all(map(is_idle, client.jobs(state="open"))))
        return (tmp_path / "effects").read_text().splitlines()

    def wait_for_runs(state):
        expected = [(runs, "collect_invoices"), (runs, "charge_alone"), (cron, "charge_alone")]
        clock.skip_to_next_minute(nodes.cluster)
        wait_until(lambda: all(list(it.jobs(tool=tool, state=state)) for it, tool in expected))

    code = "\n".join(block.text for block in read("docs/guides/recipes.md", language="python"))
    (tmp_path / "recipes.py").write_text(code + PROVIDER)
    recipes = SimpleNamespace(**runpy.run_path(str(tmp_path / "recipes.py")))
    (tmp_path / "effects").touch()
    (tmp_path / "down").touch()
    adapter, clock = SimpleNamespace(__name__="recipes"), Clock(tmp_path)
    with running(1, adapter, 3, clock.environment, cwd=str(tmp_path), schedules=SCHEDULES) as nodes:
        client = nodes.client
        runs, cron = client.session(f"schedules:{POOL}"), client.create_session("cron")
        cron.submit("delegate", job_name="delegate", cron="* * * * *")
        client.call("start_export", client.create_session("export"))
        ledger()
        use_recipes(client, recipes, 1)
        backfill = runs.submit("report", start_at=datetime(2026, 12, 30, tzinfo=UTC))
        wait_for_runs("failed")
        ledger()
        (tmp_path / "down").unlink()
        use_recipes(client, recipes, 2)
        wait_for_runs("succeeded")
        before = ledger()

        for command in commands_for_an_outage():
            nodes.command(*("charge" if word == "ship" else word for word in command))
            repaired = ledger()[len(before) :]
        skipped = set(re.findall(r"skipped (\S+):\s", capfd.readouterr().err))
        assert [it for it in Counter(before + repaired).items() if it[1] > 1] == []
        assert sorted(it for it in repaired if not it.startswith("render")) == [
            "sms n1",
            "translate n1",
            "upload n1",
        ]
        assert {job.id for job in client.jobs(state="failed")} <= skipped

        # The runbook says that these still need their retry.
        for job in (backfill, client.job("bill-2026-01@recipe4")):
            job.retry(force=True).result(WAIT_S)
        assert ledger()[-2:] == ["report 2026-12-30", "invoice recipe4"]


def test_the_cli_and_http_name_risks_and_accept_them_only_with_force(shop, capfd):
    with shop.fault("down-ship"):
        wallet, refunded, _ = (shop.submit("family", name, program=it) for name, it in KNOWN.items())
    card = shop.session.job("wallet.0.0")
    [risk] = shop.json("retry wallet.0.0 --dry-run")["risks"]
    assert (risk["kind"], risk["job"]) == ("parent", wallet.id)
    for line in ("retry wallet.0.0", "retry wallet.0.0 --skip-risky", "retry --all --name wallet*"):
        with pytest.raises(subprocess.CalledProcessError) as raised:
            shop.text(line)
        assert (raised.value.returncode, "--force" in capfd.readouterr().err) == (1, True)
    report = shop.json("retry --all --name wallet* --skip-risky")
    assert (report["changed"], report["skipped"], report["risks"]) == ([], [card.id], {card.id: [risk]})

    api = Api.of(shop.nodes.cluster, 1)
    assert api("GET job/retry/plan", id=card.id)["risks"] == [risk]
    api.problem(409, "POST job/retry", id=card.id)
    api.problem(400, "POST job/retry", id=card.id, skip_risky=True, force=True)
    for options, failures in (({}, 1), ({"skip_risky": True}, 0)):
        assert api("POST jobs/retry", name="wallet*", **options)["failed"] == failures
    api.problem(409, "POST job/retry", id=refunded.id, from_step="ship", skip_risky=True)
    for dry_run in (True, False):
        items = api("POST jobs/retry", state="failed", from_step="ship", skip_risky=True, dry_run=dry_run)[
            "items"
        ]
        assert {it["id"] for it in items if it["skipped"] and it["risks"]} == {card.id, refunded.id}
    settle(shop)
    assert shop.done("ship") == ["repairable.0.0"]

    assert api("POST job/retry", id=card.id, skip_risky=False)["risks"] == [risk]
    shop.text("retry --all --name refunded --from ship --force")
    assert f"forced {refunded.id}: undo" in capfd.readouterr().err
    card.result(WAIT_S)
    refunded.result(WAIT_S)
