"""Backups in a real S3 server: SeaweedFS on the loopback interface, with fixed test keys."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import random
import re
import shutil
import signal
import subprocess
import threading
import time
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from snakepit import LocalCluster, errors
from snakepit._local import _ports
from tests.manual.examples import Block, examples_of
from tests.removal.sites import OUTAGE_S, Site
from tests.support.real_nodes import local_cluster, metric, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes
BUCKET = "acme-backups"
KEY_ID, SECRET = "test-key-id", "test-key-secret"
KEYS = {"SNAKEPIT_S3_ACCESS_KEY_ID": KEY_ID, "SNAKEPIT_S3_SECRET_ACCESS_KEY": SECRET}


@dataclass
class Server:
    process: subprocess.Popen[bytes]
    ports: dict[str, int]

    @property
    def parameters(self) -> str:
        return f"endpoint=http://127.0.0.1:{self.ports['s3.port']}&allow_http=true"

    def request(self, port: str, method: str, path: str) -> int:
        """The status of a request without a signature; 0 if the port is closed."""
        connection = http.client.HTTPConnection("127.0.0.1", self.ports[port], timeout=WAIT_S)
        with contextlib.closing(connection), contextlib.suppress(ConnectionError):
            connection.request(method, path)
            return connection.getresponse().status
        return 0


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    if shutil.which("weed") is None:
        pytest.skip("SeaweedFS is not installed; `scripts/setup --s3` downloads it with micromamba")
    folder = tmp_path_factory.mktemp("s3")
    credentials = [{"accessKey": KEY_ID, "secretKey": SECRET}]
    identity = {"name": "test", "credentials": credentials, "actions": ["Read", "Write", "List"]}
    (folder / "keys.json").write_text(json.dumps({"identities": [identity]}))
    with contextlib.ExitStack() as stack:
        base = _ports.reserve_base(2, stack)
        ports = {
            f"{part}.{kind}": base + offset + step
            for part, offset in zip(("master", "volume", "filer", "s3"), _ports.OFFSETS, strict=True)
            for step, kind in enumerate(("port", "port.grpc"))
        }
        command = ["weed", "server", "-dir=.", "-ip=127.0.0.1", "-master.telemetry=false"]
        command += ["-master.volumeSizeLimitMB=64", "-volume.max=30", "-volume.minFreeSpace=100MiB"]
        command += ["-s3", "-s3.config=keys.json", "-s3.port.iceberg=0"]
        command += ["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]
        command += [f"-{name}={port}" for name, port in ports.items()]
        log = stack.enter_context((folder / "log").open("wb"))
        process = stack.enter_context(subprocess.Popen(command, cwd=folder, stdout=log, stderr=log))
        stack.callback(process.kill)
        server = Server(process, ports)
        wait_until(lambda: server.request("s3.port", "GET", "/"))
        assert server.request("filer.port", "POST", f"/buckets/{BUCKET}/") == 201
        yield server


def run(*arguments: str | Path, cluster: LocalCluster | None = None, **variables: str) -> tuple[Any, str]:
    """Run a command that must succeed. Returns its JSON, and its warnings."""
    endpoints = {"SNAKEPIT_ENDPOINTS": ",".join(cluster.endpoints)} if cluster else {}
    command = [os.environ["SNAKEPIT_BIN"], *arguments, "-o", "json"]
    done = subprocess.run(
        command, env=os.environ | KEYS | endpoints | variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout), done.stderr


def archive(cluster: LocalCluster) -> dict[str, Any]:
    """What the leader says about its uploads."""
    leaders = (node["archive"] for node in cluster.status() if node["role"] == "leader")
    return next(leaders, {"position": None, "lag_ms": 0, "problem": ""})


def is_uploaded(cluster: LocalCluster) -> bool:
    status = archive(cluster)
    return bool(status["position"]) and not status["lag_ms"] and not status["problem"]


def indexed_before_a_base(server: Server) -> int:
    """The last event that is both in an indexed segment and before a base."""
    connection = http.client.HTTPConnection("127.0.0.1", server.ports["filer.port"], timeout=WAIT_S)
    with contextlib.closing(connection):
        connection.request(
            "GET", f"/buckets/{BUCKET}/prod/?limit=100000", headers={"Accept": "application/json"}
        )
        names = connection.getresponse().read().decode()
    patterns = r'base-(\d+)-[^"]*\.verified', r"\.(\d+)-\d+-\w+\.index"
    return min(max(map(int, re.findall(pattern, names)), default=0) for pattern in patterns)


def size_of(folder: Path) -> int:
    """The bytes of all files. Snapshots are hard links, and a running node deletes files."""
    sizes = {}
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                file = Path(parent, name).stat()
                sizes[file.st_ino] = file.st_size
    return sum(sizes.values())


@examples_of("docs/operations/backup.md", language="toml")
def test_all_nodes_are_lost_under_load(server: Server, tmp_path: Path, examples: list[Block]) -> None:
    [settings] = examples
    url = f"{tomllib.loads(settings.text)['archive']['url']}&{server.parameters}"
    keys = tmp_path / "keys"
    environment = KEYS | {
        "SNAKEPIT_ARCHIVE__URL": url,
        "SNAKEPIT_ARCHIVE__INTERVAL_S": "1",
        "SNAKEPIT_ARCHIVE__LOCAL_BYTES_MAX": "200000",
    }
    values, history_bytes = random.Random(61), 8_000_000
    acknowledged = 0
    with local_cluster(3, environment=environment) as cluster, cluster.connect() as client:
        client.create_session("sealed:ada", subject="ada")["x"] = "secret"
        wait_until(lambda: is_uploaded(cluster))
        run("backup", url, "--keys", keys, "--config", cluster.dir / "node-1/node.toml", cluster=cluster)
        client.create_session("sealed:bob", subject="bob")["x"] = "lost"
        session = client.create_session("load")

        for _ in range(80):
            session["x"] = values.randbytes(history_bytes // 80)
        session["x"] = b""
        filled = run("log", "checkpoint", cluster=cluster)[0]["size"]
        state, _ = run("log", "state", "--at", str(filled), cluster=cluster)

        def write() -> None:
            nonlocal acknowledged
            with contextlib.suppress(errors.SnakepitError):
                while True:
                    # The first writes make a base due. Later ones add little, however long this takes.
                    size, pause_s = (2000, 0.0) if acknowledged < 70 else (1, 0.5)
                    session["x"] = values.randbytes(size)
                    session["count"] = acknowledged + 1
                    acknowledged += 1
                    time.sleep(pause_s)

        threading.Thread(target=write, daemon=True).start()
        wait_until(lambda: acknowledged and indexed_before_a_base(server) > filled, seconds=200)
        # The next round may already have chosen its last event, but the one after it has this write.
        count, end = acknowledged, run("log", "checkpoint", cluster=cluster)[0]["size"]
        wait_until(lambda: (archive(cluster)["position"] or 0) >= end)
        for pid in cluster.pids:
            os.kill(pid, signal.SIGKILL)
    # The cluster's directory was temporary, so only the bucket and the keys are left.

    [verified], _ = run("log", "verify", "--dir", url)
    new = tmp_path / "new"
    with contextlib.ExitStack() as stack:
        base = str(_ports.reserve_base(1, stack))
        stack.callback(run, "cluster", "down", "--dir", new)
        options = ["--nodes", "1", "--workers", "0", "--base-port", base, "--detach"]
        _, notes = run("cluster", "up", "--dir", new, "--from", url, "--keys", keys, *options, **environment)
        assert f"continuous backup, which ends with event {verified['events']} of" in notes
        assert 'their keys are missing: "bob"' in notes
        node = ["--endpoints", f"127.0.0.1:{base}"]
        assert run("var", "get", "x", "-s", "sealed:ada", *node)[0]["value"] == "secret"
        assert verified["events"] >= end
        assert run("var", "get", "count", "-s", "load", *node)[0]["value"] >= count
        assert f"stay in s3://{BUCKET}" in notes
        assert size_of(new / "node-1/data") < history_bytes / 5
        assert run("log", "state", "--at", str(filled), *node)[0] == state
        run("log", "verify", *node)
        assert run("log", "verify", "--since", "0s", *node)[0][0]["base"] > filled


def test_large_files_and_long_listings(server: Server, cluster: LocalCluster) -> None:
    url = f"s3://{BUCKET}/large?{server.parameters}&checksum=sha256"
    # These fill the first page of a listing.
    for number in range(1000):
        assert server.request("filer.port", "PUT", f"/buckets/{BUCKET}/large/0-{number}") == 201
    with cluster.connect() as client:
        session = client.create_session("large")
        for seed in range(3):
            session["x"] = random.Random(seed).randbytes(3_000_000)
    copied, _ = run("backup", url, cluster=cluster)
    assert copied["bytes"] > 8 << 20, "one request would be enough"
    assert [backup["last"] for backup in run("backup", url, "--list")[0]] == [copied["last"]]
    assert run("log", "verify", "--dir", copied["manifest"])[0][0]["events"] == copied["last"]


def test_dropped_events_are_read_from_the_bucket(server: Server) -> None:
    environment = KEYS | {
        "SNAKEPIT_ARCHIVE__URL": f"s3://{BUCKET}/dropped?{server.parameters}",
        "SNAKEPIT_ARCHIVE__INTERVAL_S": "1",
        "SNAKEPIT_ARCHIVE__LOCAL_BYTES_MAX": "200000",
    }
    with local_cluster(environment=environment) as cluster, cluster.connect() as client:
        old, new = client.create_session("old"), client.create_session("new")
        for number in range(5):
            old["x"] = number
        blamed, _ = run("var", "blame", "x", "-s", "old", cluster=cluster)
        position = cluster.status()[0]["position"]
        for seed in range(20):
            new["x"] = random.Random(seed).randbytes(50_000)
        wait_until(lambda: cluster.status()[0]["dropped_position"] >= position)
        assert run("var", "blame", "x", "-s", "old", cluster=cluster)[0] == blamed
        run("log", "verify", cluster=cluster)


def test_history_is_removed_from_one_prefix_into_another(server: Server, site: Site) -> None:
    old, new = (f"s3://{BUCKET}/{prefix}?{server.parameters}" for prefix in ("before", "after"))
    site.set(**KEYS, SNAKEPIT_ARCHIVE__URL=old, SNAKEPIT_ARCHIVE__INTERVAL_S="1")
    # The server rejects clocks that are 15 minutes off.
    site.clock.advance(-OUTAGE_S)
    site.found("old")
    with site.connect() as client:
        for name in ("policy", "incident", "kept"):
            client.create_session(name)["x"] = f"value of {name}"
        for name in ("policy", "incident"):
            client.session(name).delete_session()
    site.json("backup", old)
    site.stop()
    same = ["--config", site.prepare("same").settings]
    assert "archive.url" in site.text("restore", old, *site.cut(), *same, code=1)

    site.set(SNAKEPIT_ARCHIVE__URL=old.replace("/before?", "/before/2027/new?"))
    assert "is inside" in site.text("restore", old, *site.cut(), *same, code=1)

    site.set(SNAKEPIT_ARCHIVE__URL=new)
    site.restore("new", old, "--remove-session", "incident")
    site.json("backup", new)
    site.stop()
    site.json("log", "verify", "--dir", new, "--rewrite-of", old)
    assert re.findall(r"value of (\w+)", site.text("log", "replay", "--dir", new, "-o", "json")) == [
        "policy",
        "kept",
    ]

    site.unset("SNAKEPIT_ARCHIVE__URL")
    site.restore("newer", new, *site.cut())
    assert re.findall(r"value of (\w+)", site.text("log", "replay", "-o", "json")) == ["kept"]


def test_writes_continue_with_a_wrong_key_and_a_frozen_server(server: Server, tmp_path: Path) -> None:
    file = tmp_path / "credentials"
    file.write_text(f"aws_access_key_id = {KEY_ID}\naws_secret_access_key = wrong-secret\n")
    environment = {
        "SNAKEPIT_ARCHIVE__URL": f"s3://{BUCKET}/faults?{server.parameters}",
        "SNAKEPIT_ARCHIVE__INTERVAL_S": "1",
        "SNAKEPIT_S3_CREDENTIALS_FILE": str(file),
    }
    with local_cluster(environment=environment, dir=tmp_path / "c") as cluster, cluster.connect() as client:
        session = client.create_session("s")
        wait_until(lambda: "SignatureDoesNotMatch" in archive(cluster)["problem"])
        session["x"] = 1
        _, notes = run("cluster", "status", cluster=cluster)
        assert "uploads are failing" in notes
        file.write_text(file.read_text().replace("wrong-secret", SECRET))
        wait_until(lambda: is_uploaded(cluster))

        server.process.send_signal(signal.SIGSTOP)
        try:
            session["x"] = 2
            wait_until(lambda: "is not uploaded" in run("cluster", "status", cluster=cluster)[1])
            wait_until(lambda: metric(cluster, "snakepit_archive_lag_seconds") > 2)
            session["x"] = 3
            cluster.stop()
        finally:
            server.process.send_signal(signal.SIGCONT)
    log = (tmp_path / "c/node-1/log").read_text()
    assert "the node has stopped" in log
    assert not [secret for secret in (KEY_ID, SECRET, "wrong-secret") if secret in log + notes]
