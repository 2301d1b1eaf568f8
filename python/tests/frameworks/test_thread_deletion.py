"""Deleting a session removes the threads and histories that are named after it, and nothing else."""

import asyncio
import json
import urllib.request
import uuid

import pytest

from snakepit import connect, errors, testing
from snakepit._client._ops import exchange
from tests.frameworks import thread_tools
from tests.frameworks.common import ODD_IDS
from tests.jobs.nodes import running
from tests.jobs.outside import Outside
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    # It has no login, which would name a cluster.
    home = tmp_path_factory.mktemp("home")
    snakepit("cluster", "keygen", key := str(home / "node.key"))
    with running(1, thread_tools, 1, {"SNAKEPIT_NODE__KEY": key}, slots=4, env={"HOME": str(home)}) as nodes:
        yield nodes


@pytest.fixture(params=["node", "memory"])
def client(request):
    if request.param == "node":
        yield request.getfixturevalue("nodes").client
    else:
        with testing.connect([thread_tools.chat]) as client:
            yield client


def chats(client, name):
    """The kinds of the sessions in which frameworks keep a chat with this id."""
    found = (
        it for it in client.sessions("*") if f'"{name}"' in map(it.metadata.get, ("thread_id", "session_id"))
    )
    return sorted(
        kind for it in found for kind in ("adk", "langgraph", "openai-agents") if f"{kind}/" in it.id
    )


def new_chat(nodes, name="", **options):
    """A session whose chats were stored from outside, without a link, as by earlier releases."""
    session = nodes.client.create_session(name or uuid.uuid4().hex)
    asyncio.run(thread_tools.store_chats(session.id, nodes.cluster.endpoints, **options))
    return session


@pytest.mark.parametrize("prefix", ["", "shop/", "shop-"])
@pytest.mark.parametrize("form", ["{}", "team/{}", "sealed:{}"])
def test_only_the_chats_named_after_the_session_are_deleted(client, form, prefix):
    name, other = form.format(uuid.uuid4().hex), uuid.uuid4().hex
    session = client.create_session(name, subject=other if name.startswith("sealed:") else "")
    session.submit("chat", prefix=prefix).result()
    session.submit("chat", prefix=prefix, other=other).result()
    before = {it.id for it in client.sessions("*")}
    assert chats(client, name) == ["adk", "langgraph", "openai-agents"]
    assert session.delete_session()
    assert not chats(client, name)
    assert len(before - {it.id for it in client.sessions("*")}) == 4


def test_the_cli_can_replace_a_session_without_its_chats_and_reports_those_that_it_deletes(nodes):
    name = new_chat(nodes).id
    for source, target in [(name, f"copy-{name}"), (f"copy-{name}", name)]:
        nodes.command("session", "fork", source, "--at", "0s", "--as", target)
        assert nodes.command("session", "rm", source, "--keep-chats").split() == ["deleted", source]
    lines = nodes.command("session", "rm", name).splitlines()
    assert lines == [f"deleted {folder}{name}" for folder in ("", "langgraph/", "openai-agents/")]


def test_a_failed_import_in_parts_keeps_the_chats_of_its_id(nodes, monkeypatch):
    session = new_chat(nodes)
    for name in "abcd":
        session[name] = "x" * 20_000
    document = session.export()
    document["variables"][-1] |= {"type": "integer", "free_type": False}
    nodes.command("session", "rm", session.id, "--keep-chats")
    before = chats(nodes.client, session.id)
    monkeypatch.setattr(exchange, "MESSAGE_BYTES_MAX", 64 << 10)
    closed = []
    close = exchange.sessions.close
    monkeypatch.setattr(
        exchange.sessions, "close", lambda *it, **named: closed.append(it) or close(*it, **named)
    )
    with pytest.raises(errors.Invalid):
        nodes.client.import_session(document)
    assert closed
    assert chats(nodes.client, session.id) == before != []


def test_nodes_derive_the_same_names_as_the_integrations(nodes):
    for name in ["x" * 48, "x" * 49, "a.b_c@d-e", *ODD_IDS[:7]]:
        count = len(list(nodes.client.sessions("*")))
        new_chat(nodes, name).delete_session()
        assert len(list(nodes.client.sessions("*"))) == count, name


def test_equal_names_alone_delete_nothing_of_other_services(nodes):
    session = new_chat(nodes, prefix="other/")
    ordinary = nodes.client.create_session(f"langgraph/{session.id}")
    session.delete_session()
    assert chats(nodes.client, session.id) == ["langgraph", "openai-agents"]
    assert ordinary.delete_session()


def test_a_fork_does_not_own_the_chats_of_its_source(nodes):
    session = nodes.client.create_session(uuid.uuid4().hex)
    session.submit("chat", prefix="shop/").result()
    position = max(it.position for it in nodes.client.log(session=session.id))
    nodes.command("session", "fork", session.id, "--as", f"fork-{session.id}", "--at", str(position))
    assert nodes.client.session(f"fork-{session.id}").delete_session()
    assert len(chats(nodes.client, session.id)) == 3


def test_the_cli_and_a_tool_delete_chats_too(nodes):
    first, second = new_chat(nodes), new_chat(nodes)
    nodes.command("session", "rm", first.id)
    nodes.client.call("delete_in_call", second)
    assert not chats(nodes.client, first.id) + chats(nodes.client, second.id)


def test_the_cli_does_not_miss_a_thread_that_went_with_its_session(nodes):
    # More than the CLI deletes at a time.
    for number in range(70):
        new_chat(nodes, f"bulk/{number}", prefix="bulk/")
    names = [new_chat(nodes).id for _ in range(70)]
    nodes.command("session", "rm", "--matching", "bulk/*")
    nodes.command("session", "rm", *names, f"langgraph/{names[0]}")
    assert not list(nodes.client.sessions("bulk/*"))


def test_a_repeated_http_request_spares_a_new_chat(nodes):
    session = new_chat(nodes)
    url = f"{nodes.cluster.mcp_urls[0].removesuffix('/mcp')}/v1/session?session={session.id}"
    request = urllib.request.Request(url, headers={"Idempotency-Key": uuid.uuid4().hex}, method="DELETE")
    with urllib.request.urlopen(request, timeout=WAIT_S) as response:
        assert f"langgraph/{session.id}" in json.load(response)["deleted_chats"]
    assert not chats(nodes.client, session.id)
    new_chat(nodes, session.id)
    urllib.request.urlopen(request, timeout=WAIT_S).close()
    assert len(chats(nodes.client, session.id)) == 2


def test_expiry_keeps_the_chats_until_somebody_deletes_the_id(nodes):
    name = uuid.uuid4().hex
    session = nodes.client.create_session(name, ttl_s=1)
    asyncio.run(thread_tools.store_chats(name, nodes.cluster.endpoints))
    wait_until(lambda: not list(nodes.client.sessions(name)))
    assert len(chats(nodes.client, name)) == 2
    assert not session.delete_session()
    assert not chats(nodes.client, name)


def test_the_chats_of_an_erased_subject_are_deleted(nodes):
    subject = uuid.uuid4().hex
    session = nodes.client.create_session(f"sealed:{subject}", subject=subject)
    session.submit("chat", prefix="erased/").result()
    nodes.client.erase_subject(subject)
    session.delete_session()
    assert not chats(nodes.client, session.id)


def test_a_running_turn_does_not_bring_its_thread_back(nodes, tmp_path):
    session, outside = nodes.client.create_session(uuid.uuid4().hex), Outside(tmp_path)
    session.submit("keep_writing", outside=outside.path)
    wait_until(lambda: outside.texts("written"))
    session.delete_session()
    wait_until(lambda: outside.texts("ended"))
    assert not chats(nodes.client, session.id)


def test_a_refused_deletion_keeps_the_chats(nodes):
    session = new_chat(nodes)
    with pytest.raises(errors.ToolError, match="its own session"):
        session.submit("delete_in_job").result()
    session["rate"] = 0.5
    session.start_optimization("rate", optimizer_id="tuner")
    with pytest.raises(errors.Refused, match="locked"):
        session.with_options(principal="other").delete_session(force=False)
    assert len(chats(nodes.client, session.id)) == 2


def test_a_user_deletes_only_what_their_patterns_allow(nodes):
    own, shared = new_chat(nodes, "eve/1", prefix="eve/"), new_chat(nodes, "eve/2")
    line = nodes.command("user", "add", "eve", "--sessions", "eve/*").split()[-1]
    with connect(line, timeout_s=WAIT_S) as eve:
        assert eve.session(own.id).delete_session()
        with pytest.raises(errors.Denied, match="holds the chat"):
            eve.session(shared.id).delete_session()
    assert (len(chats(nodes.client, own.id)), len(chats(nodes.client, shared.id))) == (0, 2)
    assert shared.delete_session()
