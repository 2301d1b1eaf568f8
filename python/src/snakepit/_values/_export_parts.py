"""Joins and divides exports that are too large for one message."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from graphlib import CycleError, TopologicalSorter
from typing import Final

from google.protobuf.any_pb2 import Any as AnyMessage

from snakepit._proto import session_v1_pb2 as pb
from snakepit._proto.snakepit_bridge_pb2 import Variable
from snakepit._values import _encoding
from snakepit.errors import Invalid, Unavailable

# The format of a part of an import. Nodes that know no parts refuse it.
_PART_FORMAT: Final = 2
_LIST_URL: Final = f"{_encoding.URL_PREFIX}list"


def join(parts: Sequence[pb.SessionExport]) -> pb.SessionExport:
    """The whole export. Changes the first part."""
    if not parts or parts[-1].more:
        raise Unavailable("the export ended before its last part", hint="export again")
    export = parts[0]
    for part in parts[1:]:
        export.variables.extend(part.variables)
        export.programs.extend(part.programs)
    lists: dict[str, list[bytes]] = {}
    for part in parts:
        for more in part.list_items:
            lists.setdefault(more.variable, []).append(more.items.value)
    for variable in export.variables:
        if variable.name in lists:
            pieces = (text.strip()[1:-1] for text in (variable.value.value, *lists[variable.name]))
            variable.value.value = b"[%b]" % b",".join(piece for piece in pieces if piece.strip())
    export.more = False
    export.ClearField("list_items")
    return export


def split(export: pb.SessionExport, bytes_max: int) -> list[pb.SessionExport]:
    """The parts of an import. Only one with a single value or item can be larger than `bytes_max`."""
    empty = pb.SessionExport()
    empty.CopyFrom(export)
    empty.ClearField("variables")
    empty.ClearField("programs")
    parts: list[pb.SessionExport] = []
    size = 0
    for field, piece in _pieces(export, bytes_max):
        size += piece.ByteSize()
        if not parts or size > bytes_max:
            size = piece.ByteSize()
            parts.append(pb.SessionExport.FromString(empty.SerializeToString()))
        getattr(parts[-1], field).append(piece)
    if len(parts) > 1:
        for number, part in enumerate(parts):
            part.format, part.part, part.more = _PART_FORMAT, number, number < len(parts) - 1
    return parts or [empty]


def _pieces(
    export: pb.SessionExport, bytes_max: int
) -> Iterator[tuple[str, Variable | pb.ListItems | pb.Program]]:
    """What the parts contain, in order, each with the name of its field."""
    for variable in _dependencies_first(export.variables):
        text = variable.value.value
        is_long = variable.value.type_url == _LIST_URL and len(text) > bytes_max and text.startswith(b"[")
        if is_long:
            variable.value.value = b"[]"
        yield "variables", variable
        for items in _cut(text, bytes_max) if is_long else ():
            more = AnyMessage(type_url=_LIST_URL, value=b"[%b]" % b",".join(items))
            yield "list_items", pb.ListItems(variable=variable.name, items=more)
    for program in export.programs:
        yield "programs", program


def _cut(text: bytes, bytes_max: int) -> Iterator[list[bytes]]:
    """The items of a list as JSON, in groups."""
    group: list[bytes] = []
    size = 0
    for item in json.loads(text):
        encoded = json.dumps(item, ensure_ascii=False, separators=(",", ":")).encode()
        size += len(encoded) + 1
        if group and size > bytes_max:
            yield group
            group, size = [], len(encoded) + 1
        group.append(encoded)
    yield group


def _dependencies_first(variables: Sequence[Variable]) -> list[Variable]:
    by_name = {variable.name: variable for variable in variables}
    if len(by_name) < len(variables):
        raise Invalid("the exported session has two variables with the same name")
    graph = {name: [other.variable for other in each.dependencies] for name, each in by_name.items()}
    try:
        return [by_name[name] for name in TopologicalSorter(graph).static_order() if name in by_name]
    except CycleError as error:
        raise Invalid(f"the dependencies of the exported session have a cycle: {error.args[1]}") from None
