"""Tokens in quick succession share an item. That delays a draft briefly, and changes nothing else."""

import json
import os
import random
import types

import pytest

from snakepit.worker._workflows._parts import DraftSender, Parts, encode

FIRST_SEED = int(os.environ.get("SNAKEPIT_SEED", "1"))
CASES = 50 * int(os.environ.get("SNAKEPIT_ROUNDS", "1"))
TOKENS = ("a", "", '"', "\\", "\n", "😀", "x" * 5_000)


class Connection:
    """An outbox whose timer the test fires."""

    def __init__(self):
        self.is_quiet = True
        self.items = []
        self.flushes = []
        self.is_full = False
        self.sender = DraftSender(types.SimpleNamespace(sequence=1, item_count=0), self)

    def is_congested(self, _sequence):
        return self.is_full

    def send_item(self, item, _bytes):
        self.is_quiet = False
        self.items.append(json.loads(item[3]))

    def flush_drafts_later(self, flush):
        self.flushes.append(flush)

    def tick(self):
        while self.flushes:
            self.flushes.pop()()

    def texts(self):
        return [item.get("text") for item in self.items]


@pytest.fixture
def connection():
    return Connection()


def emit(parts, name, value):
    parts.add(name, encode(value, "answer"), is_data=not isinstance(value, str))


def test_only_tokens_in_quick_succession_wait(connection):
    parts = Parts(connection.sender, "answer", str)
    for token in "abc":
        emit(parts, "chat", token)
    assert connection.texts() == ["a"]
    connection.tick()
    connection.is_quiet = True
    emit(parts, "chat", "d")
    emit(parts, "thoughts", "e")
    emit(parts, "chat", "x" * 20_000)
    assert connection.texts() == ["a", "bc", "d", "e", "x" * 20_000]


@pytest.mark.parametrize("start", ["", {"by": "assistant"}])
def test_the_first_text_never_waits(connection, start):
    parts = Parts(connection.sender, "answer", str)
    for value in (start, "", "a", "b"):
        emit(parts, "chat", value)
    assert connection.texts() == [None if start else "", "a"]


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + CASES))
def test_after_each_tick_the_items_add_up_to_what_was_emitted(connection, seed):
    print(f"SNAKEPIT_SEED={seed}")
    dice = random.Random(seed)
    steps = {step: Parts(connection.sender, step, f"{step}/{{}}".format) for step in ("one", "two")}
    emitted, progress = {}, None
    for number in range(200):
        connection.is_quiet |= dice.random() < 0.25
        step, name = dice.choice(list(steps)), dice.choice(["chat", "thoughts"])
        if dice.random() < 0.03:
            steps[step].discard()
            emitted = {key: it for key, it in emitted.items() if not key.startswith(step)}
            continue
        draft = emitted.setdefault(f"{step}/{name}", {"text": ""})
        if dice.random() < 0.2:
            progress = draft["data"] = number
            emit(steps[step], name, number)
        else:
            draft["text"] += (token := dice.choice(TOKENS))
            emit(steps[step], name, token)
        if dice.random() < 0.2:
            connection.tick()
            assert read(connection.items) == (emitted, progress)

    # What congestion keeps from the drafts is still saved.
    connection.is_full = dice.random() < 0.5
    for step, parts in steps.items():
        emitted.setdefault(f"{step}/chat", {"text": ""})["text"] += "end"
        emit(parts, "chat", "end")
        items = parts.items(is_interrupted=False).values()
        saved = {key: it | {"id": key, "step": step} for key, it in emitted.items() if key.startswith(step)}
        assert {item["id"]: item for item in items} == saved
        parts.confirm()
    connection.tick()
    assert read(connection.items)[0] == {}


def read(items):
    """The open drafts, and the job's progress."""
    drafts, counts, progress = {}, {}, None
    for item in items:
        if "n" not in item:
            drafts.pop(item["id"], None)
            counts.pop(item["id"], None)
            continue
        assert item["n"] == counts.get(item["id"], 0)
        counts[item["id"]] = item["n"] + 1
        draft = drafts.setdefault(item["id"], {"text": ""})
        draft["text"] += item.get("text", "")
        if "data" in item:
            progress = draft["data"] = item["data"]
    return drafts, progress
