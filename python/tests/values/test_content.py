"""Tests of results with text, images, audio and files."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from snakepit import Content, errors, testing
from snakepit._values import _encoding
from snakepit_bridge import serialization

PNG = b"\x89PNG\r\n\x1a\n"
WAV = b"RIFF\n\0\0\0WAVE"


def test_form_on_the_wire() -> None:
    content = Content("A plot", Content.image(PNG), Content.audio(WAV), Content.resource("notes://a", "milk"))
    blocks = [
        {"type": "text", "text": "A plot"},
        {"type": "image", "data": "iVBORw0KGgo=", "mimeType": "image/png"},
        {"type": "audio", "data": "UklGRgoAAABXQVZF", "mimeType": "audio/wav"},
        {"type": "resource", "resource": {"uri": "notes://a", "mimeType": "text/plain", "text": "milk"}},
    ]
    for encoded, _ in (_encoding.encode(content), serialization.encode_result(content)):
        assert json.loads(encoded.value) == {"__snakepit_content__": blocks}
    assert repr(content) == "<Content text, image/png, audio/wav, resource>"


@given(st.lists(st.text() | st.binary()))
def test_values_come_back(values: list[str | bytes]) -> None:
    content = Content(*(Content.resource("test://a", value) for value in values))
    assert _encoding.decode(*_encoding.encode([content]))[0].values == values


def test_callers_get_a_content() -> None:
    def plot() -> Content:
        return Content("A plot", Content.image(PNG))

    def plots() -> Iterator[Content]:
        yield plot()

    with testing.connect([plot, plots]) as client:
        assert [client.call("plot").value, *client.stream("plots")] == [plot(), plot()]


def test_other_maps_with_the_key_stay_maps() -> None:
    for value in ({"__snakepit_content__": [1]}, {"__snakepit_content__": [], "more": 1}):
        assert _encoding.decode(*_encoding.encode(value)) == value


@pytest.mark.parametrize(
    ("name", "data", "kind", "mime_type", "value"),
    [
        ("wrong.txt", PNG, "image", "image/png", PNG),
        ("a.svg", b"<svg/>", "image", "image/svg+xml", b"<svg/>"),
        ("a", WAV, "audio", "audio/wav", WAV),
        ("a.csv", b"1,2", "resource", "text/csv", "1,2"),
        ("a", b"\xfe\0", "resource", "application/octet-stream", b"\xfe\0"),
    ],
)
def test_files(tmp_path: Path, name: str, data: bytes, kind: str, mime_type: str, value: object) -> None:
    (tmp_path / name).write_bytes(data)
    content = Content.file(tmp_path / name)
    (block,) = content.blocks
    assert (block["type"], block.get("resource", block)["mimeType"], *content.values) == (
        kind,
        mime_type,
        value,
    )
    if kind == "image":
        assert Content.image(str(tmp_path / name)) == content


def test_errors() -> None:
    with pytest.raises(errors.Invalid, match="the type of the image is not known"):
        Content.image(b"?")
    with pytest.raises(errors.Invalid, match="the audio has the type image/png"):
        Content.audio(PNG)
    with pytest.raises(errors.Invalid, match="a part of a Content is a bytes"):
        Content(PNG)  # type: ignore[arg-type]
