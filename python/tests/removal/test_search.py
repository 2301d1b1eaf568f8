"""`log search` finds a value in each encoding. markers/test_removal.py tries each kind of place."""

from __future__ import annotations

import base64
import json
import os
import pickle
import random
import zlib
from urllib.parse import quote, quote_plus

from tests.deploy.projects import Deployer, version
from tests.jobs.nodes import pool_of
from tests.removal import shop_tools
from tests.removal.sites import Site
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S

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
