"""Tests of the command line with one real node: the text of others, files, and what scripts rely on."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from snakepit import Client, LocalCluster, Session
from snakepit.verify._forms import FORMATS
from tests.cluster.command_tools import FORGERY, Commands
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes

CONTROL = re.compile(r"[\x00-\x09\x0b-\x1f\x7f-\x9f]")


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with local_cluster(workers=0) as cluster:
        add = ["pool", "add", "full", "--adapter", "tests.cluster.command_tools", "--python", sys.executable]
        Commands(cluster.endpoints).run(*add, "--size", 1, "--set", "journal=full", "--wait", "60s")
        yield cluster


@pytest.fixture
def cli(node: LocalCluster) -> Commands:
    return Commands(node.endpoints)


@pytest.fixture
def client(node: LocalCluster) -> Iterator[Client]:
    with node.connect() as client:
        yield client


@pytest.fixture
def session(client: Client) -> Session:
    return client.create_session(f"s-{uuid.uuid4().hex[:8]}")


def assert_harmless(text: str) -> None:
    assert "forged" in text
    assert not CONTROL.search(text), text
    assert not re.search(r"^forged", text, re.MULTILINE), text


def test_text_of_others_cannot_control_the_terminal(cli: Commands, session: Session) -> None:
    session.put("x", FORGERY)
    session.put(FORGERY, 1)
    session.put("locked", 1)
    own = ("-s", session.id)
    cli.run("var", "lock", "locked", "--optimizer", FORGERY, *own)
    for words in [
        ("log", "replay", "--wide", *own),
        ("log", "replay", "-o", "json", *own),
        ("log", "tail", "--from", 1, "--limit", 3, *own),
        ("log", "export", *own),
        ("var", "ls", "--wide", *own),
        ("var", "get", "x", *own),
        ("var", "history", "x", *own),
        ("var", "blame", "x", *own),
        ("session", "export", session.id),
        ("var", "rm", "--matching", "x?*", *own),
    ]:
        assert_harmless(cli.run(*words)[0])
    assert json.loads(cli.run("var", "get", "x", *own)[0]) == FORGERY
    assert_harmless(cli.run("var", "set", "locked", 2, *own, code=1)[1])
    assert_harmless(cli.run("call", "forge", "--verbose", code=1)[1])
    assert not CONTROL.search(cli.run("session", "ls", "--limit", FORGERY, code=2)[1])


def test_text_of_others_cannot_forge_a_record_of_the_node(node: LocalCluster, cli: Commands) -> None:
    cli.run("session", "create", "observed", "--telemetry")
    cli.run("var", "rm", FORGERY, "-s", "observed", code=1)
    path = node.dir / "node-1" / "log"
    wait_until(lambda: b"refused=" in path.read_bytes())
    assert_harmless(path.read_bytes().decode())


def test_only_verified_names_have_the_mark(cli: Commands, session: Session) -> None:
    session.put("x", 1)
    session.with_options(principal="ann ✓").put("x", 2)
    for words in [("var", "history", "x"), ("var", "blame", "x"), ("log", "replay", "--variable", "x")]:
        rows = cli.run(*words, "-s", session.id)[0].splitlines()[1:]
        marks = sorted(("ann \\u2713" in row, "✓" in row) for row in rows)
        assert marks == [(False, True), (True, False)], rows


def test_blame_finds_the_call_that_changed_a_value(cli: Commands, client: Client, session: Session) -> None:
    for score in (0.5, 0.25, 0.75, 0.125):
        client.call("trial", session, score=score)
    blame = ("var", "blame", "best", "-s", session.id)
    assert [write["version"] for write in cli.json(*blame)] == [4, 3, 2, 1]
    changes = [(write["version"], write["arguments"]) for write in cli.json(*blame, "--changes")]
    assert changes == [(3, {"score": 0.75}), (1, {"score": 0.5})]
    assert cli.run("log", "blame", session.id, "--changes")[0].splitlines()[1].endswith("score=0.75")


def test_blame_shows_the_whole_list_that_a_call_read(cli: Commands, client: Client, session: Session) -> None:
    for item in "abc":
        session.append("items", item)
    client.call("count_items", session)

    def reads() -> list[dict[str, object]]:
        return cli.json("var", "blame", "count", "-s", session.id)[0]["reads"]

    wait_until(reads)
    assert reads()[0]["value"] == ["a", "b", "c"]


def test_history_shows_the_items_that_were_added(cli: Commands, session: Session) -> None:
    session["chat"] = []
    for text in ("first", "second"):
        session.append("chat", {"role": "user", "padding": "x" * 100, "text": text})
    newest = cli.run("var", "history", "chat", "--wide", "-s", session.id)[0].splitlines()[1]
    assert '[{"padding":"xxx' in newest or '[{"role":"user"' in newest, newest
    assert "first" not in newest


def test_a_port_of_another_cluster_is_explained(node: LocalCluster, cli: Commands, tmp_path: Path) -> None:
    web_port = urlsplit(node.mcp_urls[0]).port
    up = ("cluster", "up", "--detach", "--nodes", 1, "--workers", 0, "--dir", tmp_path)
    assert "above its base port" in cli.run(*up, "--base-port", web_port, code=1)[1]


def test_a_replay_has_the_fields_of_all_releases(cli: Commands, client: Client, session: Session) -> None:
    session["items"] = [1, 2]
    call = client.call("count_items", session).call_id
    replay = cli.json("call", "replay", call)
    assert (replay["same"], replay["session"], replay["tool"]) == (True, session.id, "count_items")
    for run in (replay["then"], replay["now"]):
        assert (run["outcome"], run["result"], run["pool"]) == ("ok", 2, "full")
        assert run["written"] == [{"what": "variable count", "value": 2}]
    assert replay["then"]["call"] == call != replay["now"]["call"]
    (plan,) = cli.json("call", "replay", call, "--dry-run")
    assert plan == {name: replay[name] for name in ("call", "session", "tool", "time", "time_ms", "then")}
    ran, missing = cli.json("call", "replay", call, "missing", code=1)
    assert (ran["same"], missing["same"]) == (True, False)
    assert "does not have its arguments" in missing["not_run"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_may_have_a_byte_order_mark(
    cli: Commands, session: Session, tmp_path: Path, encoding: str
) -> None:
    def marked(name: str, text: str) -> Path:
        (tmp_path / name).write_bytes(text.replace("\n", "\r\n").encode(encoding))
        return tmp_path / name

    file = marked("score.json", '{"score": 0.5}')
    cli.run("var", "set", "x", "--file", file, "-s", session.id)
    cli.run("call", "trial", "--file", file, "-s", session.id)
    assert (session["x"], session["best"]) == ({"score": 0.5}, 0.5)
    word = marked("word.txt", "approved")
    _, warning = cli.run("var", "set", "x", "--file", word, "-s", session.id)
    assert (session["x"], "UTF-16" in warning) == ("approved", encoding == "utf-16")
    cli.run("var", "set", "raw", "--type", "bytes", "--file", word, "-s", session.id)
    assert session["raw"] == word.read_bytes()
    export = marked("session.json", cli.run("session", "export", session.id)[0])
    assert cli.json("session", "import", export, "--as", f"{session.id}-copy")["variables"] == 3
    checkpoint = cli.json("log", "checkpoint")
    # `jq -r` adds a line.
    note = checkpoint["note"] + "\n"
    files = ("--checkpoint", marked("head", note), "--key", marked("key", checkpoint["key"]))
    cli.run("log", "verify", *files)
    cli.run("log", "export", "--out", tmp_path / "events")
    verify = [sys.executable, "-m", "snakepit.verify", tmp_path / "events", *files]
    subprocess.run(verify, check=True, capture_output=True)
    # The size, ten times as large.
    marked("head", re.sub(r"(?m)^\d+$", r"\g<0>0", note))
    assert "signature" in cli.run("log", "verify", *files, code=1)[1]
    assert subprocess.run(verify, check=False, capture_output=True).returncode == 1


def test_broken_json_in_a_file_gets_a_warning(cli: Commands, session: Session, tmp_path: Path) -> None:
    write = ("var", "set", "x", "--file", "-", "-s", session.id)
    warning, hint = cli.run(*write, input=b'{"rate": NaN}')[1].splitlines()
    assert "does not parse, so it is stored as text" in warning
    assert hint.startswith("hint: fix the file")
    assert session["x"] == '{"rate": NaN}'
    for text in (b"any text", b"# Settings\n[server]"):
        assert not cli.run(*write, input=text)[1], text
    latin_1 = '["é"]'.encode("cp1252")
    assert "stored as bytes" in cli.run(*write, input=latin_1)[1]
    assert "line 1 is not valid UTF-8" in cli.run(*write, "--type", "string", input=latin_1, code=1)[1]
    assert not cli.run(*write, "--type", "string", input=b"[draft]")[1]
    for content in (b"", b"// Settings\n{}", "{}".encode("utf-16")[:-1]):
        (file := tmp_path / "settings.json").write_bytes(content)
        assert "looks like JSON" in cli.run("var", "set", "x", "--file", file, "-s", session.id)[1], content


@pytest.mark.parametrize("script", ["{loop} < rows", "cat rows | {loop}"])
def test_a_dash_in_a_loop_gets_a_warning(
    cli: Commands, session: Session, tmp_path: Path, script: str
) -> None:
    (tmp_path / "rows").write_text("a -\nb 2\n")
    loop = f'while read k v; do "$0" var set $k $v -s {session.id}; done'
    command = ["sh", "-c", script.format(loop=loop), cli.program]
    done = subprocess.run(command, env=cli.environment, cwd=tmp_path, capture_output=True, check=True)
    assert b"warning: the value - stands for standard input" in done.stderr
    assert not cli.run("var", "set", "c", "-", "-s", session.id, input=b"[1]\n")[1]


def test_every_export_has_the_newest_format(cli: Commands, session: Session, tmp_path: Path) -> None:
    session.register("x", 1)
    for form in ("jsonl", "cloudevents", "parquet"):
        cli.run("log", "export", "--limit", 1, "--form", form, "--out", tmp_path / form)
        assert json.loads((tmp_path / f"{form}.manifest.json").read_text())["format"] == FORMATS[-1]


def test_the_verifier_escapes_what_it_prints(cli: Commands, tmp_path: Path) -> None:
    cli.run("log", "export", "--limit", 1, "--out", tmp_path / "events")
    path = tmp_path / "events.manifest.json"
    manifest = json.loads(path.read_text()) | {"origin": "snakepit/\x1b[2K\x9b2Jforged"}
    del manifest["checkpoint"]
    path.write_text(json.dumps(manifest))
    verify = [sys.executable, "-m", "snakepit.verify", tmp_path / "events"]
    assert_harmless(subprocess.run(verify, check=True, capture_output=True).stdout.decode())


def test_a_restart_fails_for_a_dead_node_and_names_it_once() -> None:
    with local_cluster(3, adapter="tests.cluster.command_tools", workers=1) as cluster:
        dead = cluster.leader() % 3 + 1
        cluster.kill(dead)
        _, messages = Commands(cluster.endpoints).run("worker", "restart", "--all", "--wait", "60s", code=1)
    assert f"the workers on node {dead} were not restarted" in messages
    assert messages.count("no answer from") == 1, messages
    assert "the new workers are ready" in messages


def test_a_new_session_says_when_it_expires(cli: Commands) -> None:
    assert cli.run("session", "create", "lasting") == ("lasting\n", "")
    note = "session brief expires after 30d without use"
    assert cli.run("session", "create", "brief", "--ttl", "30d") == ("brief\n", note + "\n")
    again = cli.run("session", "create", "brief", "--ttl", "2h")[1]
    assert again.endswith(f"{note}; `snakepit session set-ttl` changes that\n")


def test_a_deleted_session_points_to_its_history(cli: Commands, session: Session) -> None:
    job = session.submit("trial", score=1)
    job.result()
    cli.run("session", "rm", session.id)
    for words in (("session", "show"), ("job", "ls", "--session")):
        error = cli.run(*words, session.id, code=1)[1]
        log, show = re.findall(r"`snakepit (.*?)`", error.replace("NAME", job.name))
        assert "trial" in cli.run(*log.split())[0]
        assert "succeeded" in cli.run(*show.split())[0]


def test_a_wait_without_a_deadline_has_no_due_time(cli: Commands, session: Session) -> None:
    job = session.submit("parent")
    wait_until(lambda: job.status().state == "waiting")
    never = job.status().due_at
    assert never is not None
    for words in (("ls", "--wide", "--session", session.id), ("show", job.id)):
        assert f" {never.year}-" not in cli.run("job", *words)[0]
