"""Tests of the store for LangGraph, besides its comparison with LangGraph's own."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from langgraph.store.base import InvalidNamespaceError, PutOp

from snakepit import LocalCluster, errors
from snakepit.integrations import _memories
from snakepit.integrations.langgraph import SnakepitStore
from tests.frameworks import memory_tools
from tests.frameworks.common import new_prefix
from tests.jobs.nodes import running


@pytest.fixture
def store(cluster: LocalCluster) -> Iterator[SnakepitStore]:
    with SnakepitStore(cluster.endpoints, prefix=new_prefix()) as store:
        yield store


def test_times_and_order(store: SnakepitStore) -> None:
    for key, value in (("a", {"day": "2030-01-02"}), ("b", {}), ("c", {"day": "2029-12-31"})):
        store.put(("users", "ann"), key, value)
    first = store.get(("users", "ann"), "a")
    store.put(("users", "ann"), "a", first.value)
    found = store.search(("users",))
    assert [item.key for item in found] == ["a", "c", "b"]
    assert first.created_at == found[0].created_at < found[0].updated_at
    assert [item.key for item in store.search((), filter={"day": {"$gt": "2030"}})] == ["a"]


def test_refused_batch_writes_nothing(store: SnakepitStore) -> None:
    good = PutOp(("a",), "key", {})
    with pytest.raises(errors.Invalid, match="object"):
        store.batch([good, PutOp(("a",), "other", {"a": object()})])
    with pytest.raises(InvalidNamespaceError):
        store.batch([good, PutOp(("a.b",), "key", {})])
    with pytest.raises(NotImplementedError, match="TTL"):
        store.put(("a",), "key", {}, ttl=5)
    assert store.list_namespaces() == []


def test_writers_of_one_variable_lose_nothing(store: SnakepitStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_memories, "_BUCKETS", 1)
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda number: store.put(("a",), str(number), {"n": number}), range(24)))
    assert sorted(item.value["n"] for item in store.search(("a",), limit=99)) == list(range(24))


def test_prefixes_separate_stores(cluster: LocalCluster) -> None:
    prefix = new_prefix()
    with (
        SnakepitStore(cluster.endpoints, prefix=prefix) as outer,
        SnakepitStore(cluster.endpoints, prefix=f"{prefix}langgraph-store/") as inner,
    ):
        outer.put(("a",), "key", {})
        inner.put(("b",), "key", {})
        assert (outer.list_namespaces(), inner.list_namespaces()) == ([("a",)], [("b",)])


def test_odd_values_share_a_variable(store: SnakepitStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_memories, "_BUCKETS", 1)
    values = [{"bytes": b"\xff"}, {"text": "cut \ud83d"}]
    store.batch(PutOp(("a",), str(number), value) for number, value in enumerate(values))
    assert [store.get(("a",), key).value for key in "01"] == values


def test_an_erasure_removes_only_its_own_subjects_items(tmp_path: Path) -> None:
    # The worker must find no login, which would name a cluster.
    with (
        running(1, memory_tools, 1, env={"HOME": str(tmp_path)}) as nodes,
        SnakepitStore(nodes.cluster.endpoints) as store,
    ):

        def share(user: str, key: str) -> None:
            session = nodes.client.create_session(f"sealed:{user}", subject=user)
            session.submit("share", key=key, text=f"{user}'s secret").result()

        def authors() -> dict[str, str]:
            return {item.key: item.value["text"][:3] for item in store.search(("faq",))}

        for user, key in [("ada", "a"), ("ada", "both"), ("ada", "gone"), ("bob", "b"), ("bob", "both")]:
            share(user, key)
        store.put(("faq",), "open", {"text": "all"})
        store.delete(("faq",), "gone")
        assert authors() == {"a": "ada", "b": "bob", "both": "bob", "open": "all"}
        assert nodes.client.session("sealed:langgraph-store/faq").info().subject == "ada", "as in 0.5.0"

        nodes.client.erase_subject("ada")
        share("eve", "e")
        assert authors() == {"b": "bob", "both": "bob", "e": "eve", "open": "all"}
        nodes.client.erase_subject("bob")
        assert [key for key in ("a", "b", "both", "e", "open") if store.get(("faq",), key)] == ["e", "open"]
        assert store.list_namespaces() == [("faq",)]
        assert not any(b"'s secret" in event.data for event in nodes.client.log())


def test_an_erasure_reaches_what_other_processes_wrote_about_its_subject(tmp_path: Path) -> None:
    with (
        running(1, memory_tools, 1, env={"HOME": str(tmp_path)}) as nodes,
        SnakepitStore(nodes.cluster.endpoints) as store,
    ):
        session = nodes.client.create_session("sealed:chat", subject="customer-42")
        for label in ("customer-42", "42", "2"):
            session.submit("share", key="edited", text="a secret", label=label).result()
            store.put((label,), "edited", {"text": "a secret, corrected"})
            store.put((label,), "added", {"text": "public" if label == "2" else "a secret"})
        assert len(store.search(())) == 6

        nodes.client.erase_subject("customer-42")
        assert [(item.namespace, item.key) for item in store.search(())] == [(("2",), "added")]
        assert not any(b"a secret" in event.data for event in nodes.client.log())
