r"""Exported sessions as documents: plain JSON, as ``snakepit session export`` writes it.

A document is `snakepit.session.v1.SessionExport` as JSON. Field names are those of the schema, times are RFC
3339 text, integers are JSON numbers, and empty fields are omitted. Only the values of variables and programs
have a special form, because they are not packed messages:

::

    {"type": "float", "json": 2.5}
    {"type": "bytes", "binary": "AAE="}
    {"type": "tensor.binary",
     "json": {"type": "tensor", "dtype": "float32", "shape": [1], "binary_format": "raw"},
     "binary": "AACAPw=="}

`type` is the part of the type URL after ``type.googleapis.com/snakepit.``. `json` is the value's JSON, and
`binary` its payload in base64 with padding; each is omitted if it is missing. A complete document:

::

    {"format": 1, "session_id": "s", "metadata": {"team": "a"}, "config": {"ttl_seconds": 3600},
     "created_at": "2026-01-31T12:00:00.123Z",
     "variables": [{"id": "var_x_1", "name": "x", "type": "float", "value": {"type": "float", "json": 2.5},
                    "constraints_json": "{\"min\":0}", "version": 2}],
     "programs": [{"program_id": "p", "value": {"type": "map", "json": {"a": 1}}, "version": 1}],
     "revision": 7}
"""

from __future__ import annotations

import base64
import binascii
import json
import os
from pathlib import Path
from typing import Any, Final

from google.protobuf.any_pb2 import Any as AnyMessage
from google.protobuf.json_format import MessageToDict, ParseDict, ParseError

from snakepit._proto import session_v1_pb2 as pb
from snakepit._text import read_text
from snakepit._values import _encoding
from snakepit.errors import Invalid

FORMAT: Final = 1
Document = dict[str, Any]

_ITEMS: Final = ("variables", "programs")
# Values have a form of their own. An import sets new times, and the old ones are slow to parse.
_UNPARSED: Final = frozenset(("value", "created_at", "updated_at", "last_updated_at", "expires_at"))


def render(export: pb.SessionExport) -> Document:
    """Convert an exported session to a document. Raises Invalid if a value in it is not JSON."""
    stripped = pb.SessionExport()
    stripped.CopyFrom(export)
    for item in (*stripped.variables, *stripped.programs):
        item.ClearField("value")
        item.ClearField("binary_value")
    document: Document = MessageToDict(stripped, preserving_proto_field_name=True)
    # protobuf writes 64-bit integers as text, because JavaScript cannot represent them.
    for number in ("revision", "position"):
        if number in document:
            document[number] = getattr(export, number)
    if "ttl_seconds" in document.get("config", {}):
        document["config"]["ttl_seconds"] = export.config.ttl_seconds
    for key in _ITEMS:
        for item, rendered in zip(getattr(export, key), document.get(key, ()), strict=True):
            rendered["value"] = _render_value(item.value, item.binary_value)
    return document


def parse(document: Document) -> pb.SessionExport:
    """Convert a document for an import. Raises Invalid if it is malformed, or of a later release."""
    if not isinstance(document, dict):
        raise Invalid("an exported session is a JSON object")
    if document.get("format") != FORMAT:
        raise Invalid(
            f"format {document.get('format')!r} of an exported session is not supported",
            hint=f"this release reads format {FORMAT}",
        )
    stripped = dict(document)
    try:
        for key in _ITEMS:
            if key in stripped:
                stripped[key] = [{k: v for k, v in it.items() if k not in _UNPARSED} for it in stripped[key]]
        export = ParseDict(stripped, pb.SessionExport())
        for key in _ITEMS:
            for item, item_document in zip(getattr(export, key), document.get(key, ()), strict=True):
                if "value" in item_document:
                    _parse_value(item_document["value"], item)
    except (ParseError, AttributeError, TypeError) as error:
        raise Invalid(f"not an exported session: {error}") from error
    return export


def write_document(document: Document, path: str | os.PathLike[str]) -> None:
    """Write an exported session to a file atomically."""
    target = Path(path)
    draft = target.with_name(f"{target.name}.new")
    draft.write_text(json.dumps(document, ensure_ascii=False, indent=2) + "\n", encoding="utf-8")
    draft.replace(target)


def read_document(path: str | os.PathLike[str]) -> Document:
    """Read an exported session from a file. Raises Invalid if it is not JSON."""
    try:
        document = json.loads(read_text(path))
    except ValueError as error:
        raise Invalid(f"{os.fspath(path)} is not an exported session: {error}") from error
    if not isinstance(document, dict):
        raise Invalid(f"{os.fspath(path)} is not an exported session: it is not a JSON object")
    return document


def _render_value(value: AnyMessage, payload: bytes) -> Document:
    kind = value.type_url.removeprefix(_encoding.URL_PREFIX)
    rendered: Document = {"type": kind}
    if value.value:
        try:
            rendered["json"] = json.loads(value.value)
        except ValueError as error:
            raise Invalid(f"a value of type {kind} is not JSON: {error}") from error
    if payload or kind == "bytes":
        rendered["binary"] = base64.b64encode(payload).decode()
    return rendered


def _parse_value(value_document: Any, item: Any) -> None:
    if not isinstance(value_document, dict) or not isinstance(value_document.get("type"), str):
        raise Invalid("a value of an exported session has no type")
    item.value.type_url = _encoding.URL_PREFIX + value_document["type"]
    if "json" in value_document:
        text = json.dumps(value_document["json"], ensure_ascii=False, separators=(",", ":"))
        item.value.value = text.encode()
    try:
        item.binary_value = base64.b64decode(value_document.get("binary", ""), validate=True)
    except binascii.Error as error:
        raise Invalid(f"the payload of a value is not base64: {error}") from error
