"""What a removal could silently get wrong: lost writes, reset rate limits, and copies that stay."""

from __future__ import annotations

import json
from datetime import datetime, timedelta

import pytest

from tests.jobs.nodes import pool_of
from tests.removal import shop_tools
from tests.removal.sites import Site
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, eventually, wait_until

pytestmark = needs_nodes


def test_the_check_finds_writes_that_a_lagging_source_lacked(site: Site) -> None:
    site.found("old", 3)
    with site.connect() as client:
        client.create_session("gone").delete_session()
        site.json("log", "verify")
        site.nodes[2].kill()
        kept = client.create_session("kept")
        kept["x"] = 1
    *others, lagging = site.stop()
    new = site.prepare("new")
    site.json("restore", lagging, *site.cut(), "--config", new.settings)
    for sources in ([lagging, *others], [*others, lagging]):
        options = [f"--rewrite-of={source}" for source in sources]
        done = site.run("log", "verify", "--dir", new.data, *options, "-o", "json", code=1)
        [result] = json.loads(done.stdout)
        assert not result["ok"]
        assert result["lacking_events"] >= 2


def test_a_policy_keeps_the_session_that_a_rate_limit_depends_on(site: Site) -> None:
    site.found("old")
    with site.connect() as client:
        client.put_pool("shop", pool_of(shop_tools, 1))
        paced = client.create_session("paced")
        paced.submit("hourly").result(WAIT_S)
        paced.delete_session()
        client.create_session("gone").delete_session()
    [old] = site.stop()
    assert "too early" in site.text("restore", old, "--remove-session", "paced", "--dry-run")
    removal = site.json("restore", old, *site.cut(), "--dry-run")["removal"]
    assert (removal["rate_limited_sessions"], removal["removed"]["sessions"]) == (["paced"], 1)
    site.clock.advance(3600)
    removal = site.json("restore", old, *site.cut(), "--dry-run")["removal"]
    assert (removal["rate_limited_sessions"], removal["removed"]["sessions"]) == ([], 2)


def test_a_new_node_warns_about_old_segments(site: Site, capfd: pytest.CaptureFixture[str]) -> None:
    site.set(SNAKEPIT_AUDIT__ARCHIVE_DIR=str(site.folder / "segments"))
    site.found("old")
    site.json("session", "create", "gone")
    site.json("log", "archive", "--through", 1)
    wait_until(lambda: any((site.folder / "segments").glob("*.segment")))
    site.stop()
    assert "has events from before" not in "".join(capfd.readouterr())
    site.found("new")
    assert "has events from before" in "".join(capfd.readouterr())


def test_an_incident_names_all_copies_and_remembers_the_removal(site: Site) -> None:
    site.found("old")
    site.json("session", "create", "source")
    with site.connect() as client:
        for chat in ("source", "other"):
            client.create_session(f"langgraph/{chat}", metadata={"thread_id": f'"{chat}"'})
    for original, copy in [("source", "first"), ("first", "second")]:
        site.json("session", "fork", original, "--at", "0s", "--as", copy)
        site.json("session", "rm", original)
    (site.folder / "checkpoint").write_text(site.run("log", "checkpoint").stdout)
    [old] = site.stop()
    kept = site.restore("new", old, "--remove-session", "source")["removal"]["kept"]
    assert (kept["forks"], kept["ended_forks"]) == (["second"], ["first"])
    assert kept["chats"] == ["langgraph/source"]
    [checked] = site.json("log", "verify", "--rewrite-of", old)
    assert checked["removed_sessions"] == ["source"]

    [new] = site.stop()
    assert "already" in site.text("restore", new, "--remove-session", "source", "--dry-run", code=1)
    site.restore("newer", new, "--remove-session", "first")
    options = ["--rewrite-of", new, "--checkpoint", "checkpoint", "--key", site.key]
    assert "from after that removal" in site.text("log", "verify", *options, code=1)


def test_periods_that_delete_data_cannot_be_misread(site: Site) -> None:
    site.found("old")
    site.json("session", "create", "gone")
    for command in ("rm --matching * --idle", "set-ttl gone --ttl"):
        assert "ambiguous" in site.text("session", *command.split(), "12m", code=2)
    assert site.json("session", "rm", "--matching", "*", "--idle", "12mo")["deleted"] == []
    site.json("session", "rm", "gone")
    [node], [old] = site.nodes, site.stop()
    dry_run = ["restore", old, "--dry-run", "--remove-before"]
    assert "ambiguous" in site.text(*dry_run, "12m", code=2)
    for days, expected in [(363, 0), (4, 1)]:
        site.clock.advance(days * 86400)
        # By the cluster's time, the session is no older yet. That time might be lagging.
        assert site.json(*dry_run, "1y")["removal"]["removed"]["sessions"] == 0
        site.start(node)
        eventually(lambda: site.json("session", "create"))
        site.stop()
        for period in ("12mo", "1y", "12 months"):
            assert site.json(*dry_run, period)["removal"]["removed"]["sessions"] == expected


def test_a_period_counts_back_from_the_moment_of_a_backup(site: Site) -> None:
    site.found("old")
    site.json("session", "create", "gone")
    site.json("session", "rm", "gone")
    moment = datetime.fromisoformat(site.json("backup", "backup")["time"])
    site.stop()
    site.clock.advance(100 * 86400)
    result = site.json("restore", "backup", "--remove-before", "90d", "--dry-run")
    assert moment - datetime.fromisoformat(result["removal"]["before"]) > timedelta(days=90, seconds=-1)
    assert moment - datetime.fromisoformat(result["removal"]["before"]) <= timedelta(days=90)
    assert (result["removal"]["events"], result["may_lack_writes"]) == (0, True)


def test_a_removal_names_the_targets_of_symbolic_links(site: Site) -> None:
    site.found("old")
    site.json("session", "create", "gone")
    [old] = site.stop()
    (old / "state").rename(state := site.folder / "other-disk")
    (old / "state").symlink_to(state)
    (site.folder / "link").symlink_to(old)
    site.set(SNAKEPIT_AUDIT__CHECKPOINT_DIR=str(state / "checkpoints"))
    restore = ["restore", "link", *site.cut(), "--config", site.prepare("new").settings]
    assert "would be deleted with" in site.text(*restore, code=1)
    site.unset("SNAKEPIT_AUDIT__CHECKPOINT_DIR")
    assert site.json(*restore)["removal"]["old_copies"] == [str(old.resolve()), str(state.resolve())]


def test_nothing_new_may_be_inside_an_old_copy(site: Site) -> None:
    site.found("old")
    site.json("session", "create", "gone")
    site.json("session", "rm", "gone")
    site.json("backup", "backup")
    [old] = site.stop()
    (site.folder / "link").symlink_to("backup")
    removal = [old, *site.cut()]
    restore = ["restore", *removal, "--config", site.prepare("refused").settings]
    for variable, place in [
        ("SNAKEPIT_ARCHIVE__URL", site.folder / "backup/2027/new"),
        ("SNAKEPIT_ARCHIVE__URL", site.folder / "link/new"),
        ("SNAKEPIT_AUDIT__ARCHIVE_DIR", site.folder / "backup/new"),
        ("SNAKEPIT_AUDIT__CHECKPOINT_DIR", old / "checkpoints"),
        ("SNAKEPIT_NODE__DATA_DIR", old / "new"),
    ]:
        site.set(**{variable: str(place)})
        assert "would be deleted with" in site.text(*restore, code=1)
        site.unset(variable)

    # These places are chosen after the restore.
    node, archive = site.prepare("new"), site.folder / "backup/archive"
    site.json("restore", *removal, "--config", node.settings)
    archive.mkdir()
    site.set(SNAKEPIT_ARCHIVE__URL=str(archive), SNAKEPIT_ARCHIVE__INTERVAL_S="1")
    site.start(node)
    wait_until(
        lambda: "would be deleted with" in site.run("cluster", "status", "-o", "json", code=None).stdout
    )
    for places in (
        ["backup/new"],
        [old / "new"],
        ["new", "--keys", old / "copies", "--config", node.settings],
    ):
        assert "would be deleted with" in site.text("backup", *places, code=1)
    assert not list(archive.iterdir())
    site.json("backup", "backup-new")
