"""Tests that objects which earlier releases have stored still load."""

from __future__ import annotations

import base64
import dataclasses
import json
import pickle
import subprocess
import sys
import typing
from datetime import datetime
from pathlib import Path

import pytest
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer

import snakepit
from tests.package import stored_objects

FILES = sorted(
    Path(__file__).with_name("stored").glob("*.json"), key=lambda file: (int(file.stem.split(".")[1]), file)
)
RELEASES = pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
# Nothing has imported the package before the first pickle does.
LOAD = """
import base64, json, pickle, sys
for data in json.load(open(sys.argv[1]))["pickle"].values():
    pickle.loads(base64.b64decode(data))
"""


def stored(file: Path, form: str) -> dict[str, bytes]:
    return {name: base64.b64decode(data) for name, data in json.loads(file.read_text())[form].items()}


def content(value: object) -> object:
    """The class of an object, and all of its fields."""
    if dataclasses.is_dataclass(value):
        return type(value), {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return type(value), repr(value), repr(sorted(getattr(value, "__dict__", {}).items()))


@RELEASES
def test_pickles_load_in_a_new_process(file: Path) -> None:
    subprocess.run([sys.executable, "-W", "error", "-c", LOAD, file], check=True)


@RELEASES
def test_pickles_give_the_classes_of_today(file: Path) -> None:
    today = stored_objects.objects()
    for name, data in stored(file, "pickle").items():
        loaded = pickle.loads(data)
        if typing.get_origin(loaded) is typing.Literal:
            # Unpickling builds a literal type anew, with the values that its release knew.
            assert set(typing.get_args(loaded)) <= set(typing.get_args(today[name])), name
            assert file != FILES[-1] or loaded == today[name], name
        else:
            assert loaded is today[name] if "." in name else content(loaded) == content(today[name]), name


@RELEASES
def test_checkpoints_load_if_only_our_classes_are_allowed(file: Path) -> None:
    today = stored_objects.records()
    serializer = JsonPlusSerializer(allowed_msgpack_modules=[type(value) for value in today.values()])
    for name, data in stored(file, "msgpack").items():
        # This format has no tuples.
        loaded, expected = (
            serializer.loads_typed(serializer.dumps_typed(value))
            for value in (serializer.loads_typed(("msgpack", data)), today[name])
        )
        assert (type(loaded), content(loaded)) == (type(today[name]), content(expected)), name


def test_annotations_of_stored_classes_can_be_resolved() -> None:
    assert typing.get_type_hints(snakepit.Variable)["created_at"] is datetime
