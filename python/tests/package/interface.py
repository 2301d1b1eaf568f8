"""Lists what programs can use: the public names of the Python packages, and the schemas of gRPC."""

from __future__ import annotations

import ast
import functools
import importlib
import inspect
import os
import pkgutil
import tempfile
import textwrap
from collections.abc import Iterable, Iterator
from enum import Enum
from inspect import Parameter, Signature
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorSet

PACKAGES = ("snakepit", "snakepit_bridge")
PROGRAMS = ("snakepit.demo", "snakepit.verify", "snakepit.worker")
# Only the package itself creates objects with these arguments.
INTERNAL_ARGUMENTS = frozenset({"endpoints", "offers", "sender", "transport"})
SCHEMAS = Path(__file__).parents[3] / "proto"
SNAPSHOTS = Path(__file__).parents[3] / "cluster-tests" / "interface"


def check(name: str, lines: Iterable[str]) -> None:
    """Compare today's lines of an interface with its snapshot. With SNAKEPIT_RECORD=1, rewrite the file."""
    path, today = SNAPSHOTS / f"{name}.txt", set(lines)
    if os.environ.get("SNAKEPIT_RECORD") == "1":
        path.write_text("".join(f"{line}\n" for line in sorted(today)))
    if changed := sorted(today ^ set(path.read_text().splitlines())):
        diff = "\n".join(f"{'+' if line in today else '-'} {line}" for line in changed)
        hint = "run this test with SNAKEPIT_RECORD=1; a break needs an upgrade step in CHANGELOG.md"
        pytest.fail(f"{path} is out of date:\n{diff}\nhint: {hint}", pytrace=False)


def python_items() -> dict[str, Signature | None]:
    """The public names. Functions and classes have a signature."""
    items: dict[str, Signature | None] = {}
    for package in map(importlib.import_module, PACKAGES):
        for module in (package, *_public_modules(package)):
            items[module.__name__] = None
            for name in _public_names(module):
                items.update(_describe(f"{module.__name__}.{name}", getattr(module, name)))
    return items


def _public_modules(package: ModuleType) -> Iterator[ModuleType]:
    """The modules of a package, except programs and private ones."""
    for found in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        if "._" not in found.name and not found.name.startswith(PROGRAMS):
            yield importlib.import_module(found.name)


def _public_names(module: ModuleType) -> list[str]:
    """The names in `__all__`. Without it, the functions, classes and constants that the module defines."""
    names = getattr(module, "__all__", None)
    if names is not None:
        return sorted(names)
    return sorted(
        name
        for name, value in vars(module).items()
        if not name.startswith("_")
        and (getattr(value, "__module__", "") == module.__name__ if callable(value) else name.isupper())
    )


def _describe(path: str, value: Any) -> Iterator[tuple[str, Signature | None]]:
    if isinstance(value, type):
        # The constructors of these belong to Python, and differ between its versions.
        constructor = (
            None if issubclass(value, Enum) or getattr(value, "_is_protocol", False) else _signature(value)
        )
        yield path, None if constructor and _required(constructor) & INTERNAL_ARGUMENTS else constructor
        for base in value.__mro__[1:-1]:
            if "._" not in base.__module__ and base.__module__ != "typing":
                yield f"{path} is a {base.__name__}", None
        for name in sorted(_members(value)):
            member = inspect.getattr_static(value, name, None)
            member = getattr(member, "__func__", member)
            yield f"{path}.{name}", _signature(member) if inspect.isfunction(member) else None
    else:
        yield path, _signature(value) if inspect.isroutine(value) else None


def _signature(value: Any) -> Signature | None:
    try:
        parameters = inspect.signature(value).parameters.values()
    except ValueError:
        return None
    return Signature(
        [p.replace(annotation=Parameter.empty) for p in parameters if p.name not in ("self", "cls")]
    )


def _required(signature: Signature) -> set[str]:
    """The names of the arguments that have no default."""
    variable = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
    return {p.name for p in signature.parameters.values() if p.default is p.empty and p.kind not in variable}


def _members(kind: type) -> set[str]:
    """The public members that our classes define, declare, or set in their constructors."""
    names: set[str] = set()
    for base in kind.__mro__:
        if not base.__module__.startswith(PACKAGES):
            continue
        names |= {*vars(base), *inspect.get_annotations(base)}
        constructor = vars(base).get("__init__")
        # The constructor of a dataclass has no source.
        if constructor is not None and not hasattr(base, "__dataclass_fields__"):
            tree = ast.parse(textwrap.dedent(inspect.getsource(constructor)))
            attributes = (node for node in ast.walk(tree) if isinstance(node, ast.Attribute))
            names |= {node.attr for node in attributes if isinstance(node.ctx, ast.Store)}
    return {name for name in names if not name.startswith("_")}


def to_line(path: str, signature: Signature | None) -> str:
    """An item as a line, for example ``snakepit.Client.call(tool, /, session=, **arguments)``."""
    if signature is None:
        return path
    parameters = [
        p.replace(default="=") if p.default is not Parameter.empty else p
        for p in signature.parameters.values()
    ]
    return path + str(Signature(parameters)).replace("='='", "=")


@functools.cache
def grpc_lines() -> frozenset[str]:
    """The methods of all services, and the fields of all messages."""
    from grpc_tools import protoc

    paths = sorted(str(path.relative_to(SCHEMAS)) for path in SCHEMAS.rglob("*.proto"))
    with tempfile.NamedTemporaryFile() as output:
        includes = (SCHEMAS, Path(protoc.__file__).parent / "_proto")
        arguments = [f"--proto_path={path}" for path in includes]
        assert protoc.main(["protoc", *arguments, f"--descriptor_set_out={output.name}", *paths]) == 0
        files = FileDescriptorSet.FromString(Path(output.name).read_bytes()).file
    lines = set()
    for file in files:
        for service in file.service:
            for method in service.method:
                request = ("stream " if method.client_streaming else "") + method.input_type[1:]
                response = ("stream " if method.server_streaming else "") + method.output_type[1:]
                lines.add(f"{file.package}.{service.name}.{method.name}({request}) returns ({response})")
        for message in file.message_type:
            lines.update(_fields(f"{file.package}.{message.name}", message))
        for enum in file.enum_type:
            lines.update(f"{file.package}.{enum.name}.{value.name} = {value.number}" for value in enum.value)
    return frozenset(lines)


def _fields(path: str, message: DescriptorProto) -> Iterator[str]:
    maps = {f".{path}.{nested.name}": nested for nested in message.nested_type if nested.options.map_entry}
    for field in message.field:
        kind = ("repeated " if field.label == field.LABEL_REPEATED else "") + _type(field)
        if field.type_name in maps:
            kind = f"map<{', '.join(map(_type, maps[field.type_name].field))}>"
        oneof = f" in {message.oneof_decl[field.oneof_index].name}" if field.HasField("oneof_index") else ""
        yield f"{path}.{field.name} = {field.number} {kind}{oneof}"
    for nested in message.nested_type:
        if not nested.options.map_entry:
            yield from _fields(f"{path}.{nested.name}", nested)
    for enum in message.enum_type:
        yield from (f"{path}.{enum.name}.{value.name} = {value.number}" for value in enum.value)


def _type(field: FieldDescriptorProto) -> str:
    return field.type_name[1:] or FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
