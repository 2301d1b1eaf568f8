"""No reader treats removed history as if nothing had happened."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest

from snakepit import errors
from tests.jobs.nodes import pool_of
from tests.removal import shop_tools
from tests.removal.sites import Site
from tests.support.real_nodes import needs_nodes

pytestmark = needs_nodes

COMMANDS = {
    "cluster status": 0,
    "log verify": 0,
    "log replay --session gone": 0,
    "log replay --event SessionDeleted": 0,
    "log replay --dir new-backup --event SessionDeleted": 0,
    "log export --session gone --out gone.jsonl": 1,
    "log state --at 2": 0,
    "log state --at 2 --session gone": 1,
    "log diff 1 3": 0,
    "log blame gone": 1,
    "calls --session gone": 0,
    "call replay 01a2e280-7d0c-762d-be6e-2fa420397574": 1,
    "job show job@gone": 1,
    "var history x --session gone": 1,
    "session fork gone --at 2 --as back": 1,
    "restore new-backup --at 2 --config unused-1/node.toml --copy": 1,
}
PAGES = ("/", "/session?id=gone", "/log?session=gone", "/calls?session=gone")
PAGES += ("/job?session=gone&name=job", "/variable?session=gone&name=x")


def get(site: Site, path: str) -> str:
    try:
        with build_opener(ProxyHandler({})).open(f"http://{site.web}{path}") as response:
            return str(response.read().decode())
    except HTTPError as error:
        with error:
            return error.read().decode()


def verified(site: Site, file: str) -> Any:
    command = [sys.executable, "-m", "snakepit.verify", site.folder / file, "--key", site.key, "--json"]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)


def test_each_reader_says_that_history_was_removed(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    site.found("old")
    with site.connect() as client:
        client.put_pool("shop", pool_of(shop_tools, 1))
        gone = client.create_session("gone")
        gone["x"] = 1
        gone.submit("echo", job_name="job", delay_s=3600)
        client.create_session("kept")["x"] = 1
        gone.delete_session()
        *_, seen = client.log(session="kept")
    assert "removed_before" not in json.loads(get(site, "/v1/events"))
    site.json("log", "export", "--session", "gone", "--out", "earlier.jsonl")
    record = site.restore("new", *site.stop(), *site.cut())["removal"]["record"]
    site.json("backup", "new-backup")
    site.prepare("unused")

    silent = [
        line for line, code in COMMANDS.items() if "was removed" not in site.text(*line.split(), code=code)
    ]
    silent += [page for page in PAGES if "was removed" not in get(site, page)]
    assert not silent
    page = json.loads(get(site, "/v1/events?session=gone"))
    assert (page["items"], "removed_before" in page) == ([], True)
    assert json.loads(get(site, "/v1/events?event=EventRemoved"))["items"]

    with site.connect() as client:
        assert sum(event.kind == "EventRemoved" for event in client.log()) == record["events"]
        assert not list(client.log(session="gone", start=record["old_size"] + 1))
        assert not caplog.records
        assert not list(client.log(session="gone"))
        assert "was removed" in caplog.text
        with pytest.raises(errors.Refused) as caught:
            list(client.log(start=seen.position + 1, previous_hash=seen.hash))
        assert (caught.value.reason, caught.value.position) == ("log_replaced", 0)

    exports = {
        "whole.jsonl": [],
        "early.jsonl": ["--to", 1],
        "late.jsonl": ["--from", record["old_size"] + 2, "--form", "cloudevents"],
        "receipt.jsonl": ["--session", "kept"],
    }
    for file, options in exports.items():
        site.json("log", "export", "--out", file, *options)
        [stated] = verified(site, file)["removals"]
        assert stated.items() <= record.items()
    site.json("log", "export", "--out", "short.jsonl", "--to", 2)
    assert f"up to event {record['old_size'] + 1}" in site.text("log", "verify", "short.jsonl", code=1)
    assert "removals" not in verified(site, "earlier.jsonl")
