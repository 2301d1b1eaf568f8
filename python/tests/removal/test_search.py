"""`log search` finds a value in each encoding, or fails. markers/test_removal.py tries each kind of place."""

from __future__ import annotations

import base64
import json
import os
import pickle
import pty
import random
import shutil
import subprocess
import zlib
from urllib.parse import quote, quote_plus

from tests.deploy.projects import Deployer, version
from tests.jobs.nodes import pool_of
from tests.removal import shop_tools
from tests.removal.sites import Site
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

SECRETS = ["hunter2", "the/key+0 ?", 'Zoë "O\'Neil"\n\\ 😀']


def encodings(secret: str) -> dict[str, object]:
    data = secret.encode()
    return {
        "text": f"Bearer {secret}.",
        "bytes": b"\xff" + data,
        "map": {"key": [secret]},
        "key": {secret: 1},
        "nested-bytes": {"key": [b"a" + data]},
        "json": json.dumps({"key": json.dumps(secret)}),
        "repr": repr([data]),
        "url": f"https://shop.test/{quote(secret)}",
        "form": f"key={quote_plus(secret)}",
        "pickle": pickle.dumps({"key": secret}),
        "zlib": base64.b64encode(zlib.compress(data * 20)).decode(),
        "mime": base64.encodebytes(b"x" * 54 + data).decode(),
        "pem": base64.encodebytes(b"x" * 55 + data).replace(b"\n", b"\r\n"),
        "url-safe": base64.urlsafe_b64encode(b"\xfb\xff" + data).decode().rstrip("="),
        **{
            f"basic-{user}": base64.b64encode(f"{user}:{secret}".encode()).decode()
            for user in ("a", "al", "ann")
        },
    }


def sessions_with(site: Site, value: str, *options: object) -> set[str]:
    return {match["session"] for match in site.json("log", "search", value, *options)}


def test_each_encoding_is_found(site: Site) -> None:
    site.found("old")
    with site.connect() as client:
        client.put_pool("shop", pool_of(shop_tools, 1))
        client.create_session("number")["card"] = 4111111111111111
        client.create_session("sealed:ann", subject="ann")["x"] = SECRETS[0]
        for number, secret in enumerate(SECRETS):
            for name, value in encodings(secret).items():
                client.create_session(f"{number}-{name}")["x"] = value
            for kind in shop_tools.HIDING_PLACES:
                session = client.create_session(f"{number}-{kind}")
                # The argument must not give the secret away.
                session.submit("hides", kind=kind, backwards=secret[::-1]).result(WAIT_S)
    for number, secret in enumerate(SECRETS):
        names = (*encodings(secret), *shop_tools.HIDING_PLACES)
        assert sessions_with(site, secret) == {f"{number}-{name}" for name in names}
    assert sessions_with(site, "4111111111111111") == {"number"}
    output = site.text("log", "search", "hunter3")
    assert "in 0 of" in output
    assert "sealed sessions were not searched" in output
    assert "hunter2" not in site.text("log", "search", "hunter2")
    site.run("log", "search", "", code=2)

    expected = site.json("log", "search", "hunter2")
    site.json("backup", "backup", "--keys", "keys", "--config", site.nodes[0].settings)
    for source in ("backup", *site.stop()):
        assert site.json("log", "search", "hunter2", "--dir", source) == expected


def test_a_release_is_searched_across_its_parts(site: Site) -> None:
    deployer = Deployer(site.folder)
    site.set(**deployer.node_environment)
    site.found("old")
    deployer.endpoints = [site.nodes[0].address]
    seed = int(os.environ.get("SNAKEPIT_SEED", "1"))
    print("seed", seed)
    noise = random.Random(seed).randbytes(1_500_000)
    deployer.deploy(version("1") | {"a.bin": noise, "settings.py": "KEY = 'hunter2'\n" * 50})
    parts = site.text("log", "replay", "--event", "ReleasePartPut").count("ReleasePartPut")
    assert parts > 1
    assert [match["event"] for match in site.json("log", "search", "hunter2")] == ["ReleasePartPut"]


def test_only_a_terminal_gets_a_prompt(site: Site) -> None:
    site.found("old")
    with site.connect() as client:
        client.create_session("shop")["key"] = "hunter2"
    command = [os.environ["SNAKEPIT_BIN"], "log", "search", "-"]
    keyboard, terminal = pty.openpty()
    pipe = subprocess.PIPE
    with (
        subprocess.Popen(command, stdin=terminal, stdout=pipe, stderr=pipe, text=True) as search,
        open(keyboard, "wb", buffering=0) as keys,
    ):
        os.close(terminal)
        assert "paste the value, then press Enter and Ctrl-D" in search.stderr.readline()
        keys.write(b"hunter2\n\x04")
        table, notes = search.communicate(timeout=WAIT_S)
    assert (search.returncode, "shop" in table, "in 1 of" in notes) == (0, True, True)
    piped = subprocess.run(command, input="hunter2\n", capture_output=True, text=True, check=True)
    assert (piped.stdout, piped.stderr) == (table, notes)


def test_stopped_nodes_are_searched_up_to_their_last_write(site: Site) -> None:
    site.found("old", 3)
    lagging, *others = site.nodes
    with site.connect() as client:
        shop = client.create_session("shop")
        lagging.kill()
        shop["key"] = "hunter2"
    site.stop()
    assert sessions_with(site, "hunter2", "--dir", site.folder) == {"shop"}

    # After a crash, the last writes can be in the Raft log only.
    for node in others:
        shutil.rmtree(node.data / "state")
        shutil.copytree(lagging.data / "state", node.data / "state")
    assert sessions_with(site, "hunter2", "--dir", site.folder) == {"shop"}


def test_a_partial_copy_is_no_proof(site: Site) -> None:
    site.found("old")
    backup = site.folder / "backup"
    with site.connect() as client:
        client.create_session("other")
        site.json("backup", backup)
        earlier = set(backup.iterdir())
        client.create_session("shop")["key"] = "hunter2"
        site.json("backup", backup)
    site.json("log", "export", "--session", "other", "--out", "other.jsonl")
    site.run("log", "search", "hunter2", "--dir", "other.jsonl", code=1)

    files = {file for file in backup.iterdir() if file.suffix in (".json", ".segment")}
    [manifest] = (file for file in files - earlier if file.suffix == ".json")
    for lost in (manifest, *(file for file in files if file.suffix == ".segment")):
        lost.rename(site.folder / "lost")
        error = site.text("log", "search", "hunter2", "--dir", backup, code=1)
        assert ("search is incomplete" if lost == manifest else "is missing") in error
        (site.folder / "lost").rename(lost)
    assert sessions_with(site, "hunter2", "--dir", backup) == {"shop"}


def test_a_search_fails_without_the_archive(site: Site) -> None:
    archive = site.folder / "archive"
    archive.mkdir()
    site.set(SNAKEPIT_ARCHIVE__URL=str(archive), SNAKEPIT_ARCHIVE__INTERVAL_S="1")
    site.set(SNAKEPIT_ARCHIVE__LOCAL_BYTES_MAX="200000")
    site.found("old")
    with site.connect() as client:
        shop = client.create_session("shop")
        shop["key"] = "hunter2"
        shop.delete_session()
        position, noise = site.json("log", "checkpoint")["size"], client.create_session("noise")

        def has_dropped():
            noise["x"] = os.urandom(25_000).hex()
            return site.json("cluster", "status")[0]["dropped_position"] >= position

        wait_until(has_dropped)
    [node] = site.nodes
    [old] = site.stop()
    assert sessions_with(site, "hunter2", "--dir", old) == {"shop"}
    shutil.rmtree(archive)
    assert "only in the archive" in site.text("log", "search", "hunter2", "--dir", old, code=1)
    site.start(node)
    search = ("log", "search", "hunter2", "--timeout", "1s")
    wait_until(lambda: "only in the archive" in site.text(*search, code=3))
