"""Readers and TTLs across a restore, signing keys across a rotation, and receipts of dropped events."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from snakepit import connect, errors
from tests.audit.commands import Cli, put_all
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import RealNode, local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

RESTORE = "the cluster was restored at position 6 on 20"


@pytest.fixture
def server(tmp_path: Path, reserve_port: Callable[[], int]) -> Iterator[RealNode]:
    node = RealNode(tmp_path / "node", 1, reserve_port())
    node.start()
    try:
        snakepit("cluster", "init", "--endpoints", node.address)
        yield node
    finally:
        node.kill()


def test_readers_stop_at_a_restore(server: RealNode, tmp_path: Path) -> None:
    cli = Cli(server.address)
    early, late, export = (tmp_path / name for name in ("early", "late", "export"))
    with connect(server.address, timeout_s=WAIT_S) as client:
        session = client.create_session("s")
        for number in range(20):
            session[f"old{number}"] = 0
        cli.run("log", "export", "--out", export)
        assert [it["position"] for it in cli.lines("log", "tail", "--cursor", early, "--limit", 3)] == [
            1,
            2,
            3,
        ]
        *_, last = client.log()
        follower = client.log(start=last.position, follow=True)
        assert next(follower) == last
        command = cli.words("log", "tail", "--cursor", late)
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as tail:
            try:
                wait_until(lambda: late.exists() and last.hash.hex() in late.read_text())
                # It wakes up when the new log is longer than the old one.
                tail.send_signal(signal.SIGSTOP)
                server.kill()
                old = shutil.move(server.data, tmp_path / "old")
                snakepit("restore", str(old), "--at", "5", "--config", str(server.settings))
                server.start()
                assert session.get("old0") == 0
                assert RESTORE in cli.run("log", "tail", "--cursor", late, code=1).stderr
                put_all(session, {f"new{number}": 0 for number in range(30)})
                tail.send_signal(signal.SIGCONT)
                assert RESTORE in tail.communicate(timeout=WAIT_S)[1]
            finally:
                tail.kill()
        assert json.loads(late.read_text()) == {"position": last.position, "hash": last.hash.hex()}
        for reader in (follower, client.log(start=last.position + 1, previous_hash=last.hash)):
            with pytest.raises(errors.Refused, match=RESTORE) as caught:
                next(reader)
            assert (caught.value.reason, caught.value.position) == ("log_replaced", 5)
            assert caught.value.hint.endswith("from position 6")
        assert next(client.log(start=last.position + 1, limit=1)).fields["name"].startswith("new")

    interrupted = export.read_bytes()[:-10]
    export.write_bytes(interrupted)
    assert RESTORE in cli.run("log", "export", "--out", export, code=1).stderr
    assert export.read_bytes() == interrupted
    resumed = cli.lines("log", "tail", "--cursor", early, "--limit", 3)
    assert ([it["position"] for it in resumed], resumed[-1]["event"]) == ([4, 5, 6], "ClusterRestored")
    assert "is not a cursor" in cli.run("log", "tail", "--cursor", export, code=1).stderr


def test_a_restore_extends_a_deadline_by_the_downtime_only(server: RealNode, tmp_path: Path) -> None:
    cli, export = Cli(server.address), tmp_path / "export"
    with connect(server.address, timeout_s=WAIT_S) as client:
        before = client.create_session("idle", ttl_s=86_400).info().expires_at
        # The session is idle for longer than the tolerance below.
        time.sleep(2)
        began = time.monotonic()
        client.create_session("later")
        server.kill()
        old = shutil.move(server.data, tmp_path / "old")
        snakepit("restore", str(old), "--config", str(server.settings))
        # A shorter outage is not recorded.
        time.sleep(11)
        server.start()
        client.create_session("restored")
        added_s = (next(client.sessions("idle")).expires_at - before).total_seconds()
        assert 10 < added_s < time.monotonic() - began + 1
    cli.run("log", "verify")
    cli.run("log", "export", "--out", export)
    subprocess.run([sys.executable, "-m", "snakepit.verify", export], check=True, timeout=WAIT_S)


def test_signing_begins_and_its_key_is_rotated(server: RealNode, tmp_path: Path) -> None:
    cli, saved = Cli(server.address), tmp_path / "checkpoints"
    cli.run("session", "create", "s")
    for name, options in (("export", ()), ("receipt", ("-s", "s"))):
        assert "is not signed" in cli.run("log", "export", "--out", tmp_path / name, *options).stderr
        assert "the author is unknown" in cli.run("log", "verify", tmp_path / name).stdout
    doctor = subprocess.run(cli.words("doctor"), capture_output=True, text=True, check=False)
    assert "node 1 cannot sign" in doctor.stdout

    settings, keys = server.settings.read_text(), []
    for name in ("first", "second"):
        keys.append("--key=" + cli.json("log", "keygen", tmp_path / name, "--name", name)["key"])
        server.kill()
        server.settings.write_text(
            f'{settings}[audit]\nsigning_key = "{tmp_path / name}"\ncheckpoint_dir = "{saved}"\n'
        )
        server.start()
        with connect(server.address, timeout_s=WAIT_S) as client:
            client.session("s")[name] = 1
        wait_until(lambda: list(saved.glob("*.checkpoint")))
    [old] = [f"--checkpoint={it}" for it in saved.glob("*.checkpoint") if b" first " in it.read_bytes()]
    assert "is not signed by second" in cli.run("log", "verify", tmp_path / "receipt", keys[1], code=1).stderr
    cli.run("log", "verify", old, *reversed(keys))
    for name, options in (("export", ()), ("receipt", ("-s", "s", old))):
        assert not cli.run("log", "export", "--out", tmp_path / name, *options).stderr
        cli.run("log", "verify", tmp_path / name, old, *keys)
        assert "if it was rotated" in cli.run("log", "verify", tmp_path / name, old, keys[1], code=1).stderr


def test_receipt_of_an_expired_session_whose_events_were_dropped(tmp_path: Path) -> None:
    (tmp_path / "archive").mkdir()
    archive = {"URL": str(tmp_path / "archive"), "INTERVAL_S": "1", "LOCAL_BYTES_MAX": "1"}
    settings = {f"SNAKEPIT_ARCHIVE__{name}": value for name, value in archive.items()}
    with local_cluster(environment=settings) as cluster, cluster.connect() as client:
        cli = Cli(cluster.endpoints[0])
        client.create_session("brief", ttl_s=1)
        [end] = client.log(session="brief", events=["SessionExpired"], follow=True, limit=1)
        filler = client.create_session("filler")

        def is_dropped() -> bool:
            filler["noise"] = os.urandom(50_000)
            dropped = re.findall(r"were dropped through=(\d+)", (cluster.dir / "node-1/log").read_text())
            return any(int(through) >= end.position for through in dropped)

        wait_until(is_dropped)
        cli.run("log", "export", "-s", "brief", "--out", tmp_path / "receipt")
        key = cli.json("log", "checkpoint")["key"]
        assert cli.json("log", "verify", tmp_path / "receipt", "--key", key)["events"] == 2
