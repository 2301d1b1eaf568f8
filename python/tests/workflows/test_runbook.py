"""The runbook's commands, exactly as printed, repair generated families of workflows after an outage."""

import os
import random
import re
import shlex
import subprocess
from collections import Counter
from pathlib import Path

import pytest

from tests.api.client import Api
from tests.jobs.nodes import running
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


def test_the_cli_and_http_name_risks_and_skip_only_on_request(shop, capfd):
    with shop.fault("down-ship"):
        wallet, refunded, _ = (shop.submit("family", name, program=it) for name, it in KNOWN.items())
    card = shop.session.job("wallet.0.0")
    [risk] = shop.json("retry wallet.0.0 --dry-run")["risks"]
    assert (risk["kind"], risk["job"]) == ("parent", wallet.id)
    with pytest.raises(subprocess.CalledProcessError):
        shop.text("retry wallet.0.0 --skip-risky")
    report = shop.json("retry --all --name wallet* --skip-risky")
    assert (report["changed"], report["skipped"], report["risks"]) == ([], [card.id], {card.id: [risk]})

    api = Api.of(shop.nodes.cluster, 1)
    assert api("GET job/retry/plan", id=card.id)["risks"] == [risk]
    api.problem(409, "POST job/retry", id=card.id, skip_risky=True)
    api.problem(409, "POST job/retry", id=refunded.id, from_step="ship", skip_risky=True)
    for dry_run in (True, False):
        items = api("POST jobs/retry", state="failed", from_step="ship", skip_risky=True, dry_run=dry_run)[
            "items"
        ]
        assert {it["id"] for it in items if it["skipped"] and it["risks"]} == {card.id, refunded.id}
    settle(shop)
    assert shop.done("ship") == ["repairable.0.0"]

    assert api("POST job/retry", id=card.id)["risks"] == [risk]
    shop.text("retry --all --name refunded --from ship")
    assert f"warning: job {refunded.id}: undo" in capfd.readouterr().err
    card.result(WAIT_S)
    refunded.result(WAIT_S)
