"""Generates the protobuf modules of `snakepit._proto` from the repository's schemas.

Run it after a change of a schema: ``python python/generate_protos.py``. The build runs it too. The output
is flat: `snakepit/worker/v1/worker.proto` becomes `snakepit._proto.worker_v1_pb2`, because a generated
package named `snakepit.worker` would collide with the runtime of that name. The descriptors keep the
schema's own names.

It also writes the event messages as a plain table for `snakepit.verify`, which runs without protobuf.
"""

from __future__ import annotations

import re
import shutil
import sys
import sysconfig
import tempfile
from pathlib import Path

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorSet

HERE = Path(__file__).resolve().parent
SCHEMAS = HERE.parent / "proto"
OUTPUT = HERE / "src" / "snakepit" / "_proto"
EVENTS = "snakepit/events/v1/events.proto"
EVENT_TABLE = HERE / "src" / "snakepit" / "verify" / "_messages.py"

# Schema → stem of the generated modules.
MODULES = {
    "snakepit_bridge.proto": "snakepit_bridge",
    "snakepit/worker/v1/worker.proto": "worker_v1",
    "snakepit/cluster/v1/cluster.proto": "cluster_v1",
    "snakepit/session/v1/session.proto": "session_v1",
    EVENTS: "events_v1",
}

# What the generators emit to refuse every runtime that is older than they are.
_VERSION_CHECK = re.compile(
    r"^from google\.protobuf import runtime_version as _runtime_version\n"
    r"|^_runtime_version\.ValidateProtobufRuntimeVersion\(\n.*?^\)\n"
    r"|^GRPC_GENERATED_VERSION = .*?^    \)\n",
    re.MULTILINE | re.DOTALL,
)

_TABLE_HEADER = f"""\
# Generated from proto/{EVENTS} by generate_protos.py. Do not edit.
from typing import Final

# Field number: name, type, and the name of its oneof.
MESSAGES: Final[dict[str, dict[int, tuple[str, ...]]]] = """


def generate(schemas: Path = SCHEMAS, output: Path = OUTPUT, table: Path = EVENT_TABLE) -> list[Path]:
    """Write all modules, stubs and the table; returns the files. Raises RuntimeError where protoc fails."""
    from grpc_tools import protoc

    well_known = Path(protoc.__file__).parent / "_proto"
    with tempfile.TemporaryDirectory() as scratch:
        descriptors = Path(scratch) / "descriptors"
        arguments = [
            "protoc",
            f"--proto_path={schemas}",
            f"--proto_path={well_known}",
            f"--plugin=protoc-gen-mypy={_plugin('protoc-gen-mypy')}",
            f"--plugin=protoc-gen-mypy_grpc={_plugin('protoc-gen-mypy_grpc')}",
            f"--python_out={scratch}",
            f"--grpc_python_out={scratch}",
            f"--mypy_out=quiet:{scratch}",
            f"--mypy_grpc_out=quiet:{scratch}",
            f"--descriptor_set_out={descriptors}",
            *MODULES,
        ]
        if protoc.main(arguments) != 0:
            raise RuntimeError(f"protoc refused the schemas in {schemas}; its complaint is above")
        _write_if_changed(table, _event_table(FileDescriptorSet.FromString(descriptors.read_bytes())))
        written = [table]
        for schema, stem in MODULES.items():
            source = Path(scratch) / schema.removesuffix(".proto")
            for suffix in ("_pb2.py", "_pb2.pyi", "_pb2_grpc.py", "_pb2_grpc.pyi"):
                generated = source.with_name(source.name + suffix)
                if suffix.startswith("_pb2_grpc") and "service " not in (schemas / schema).read_text():
                    continue
                target = output / f"{stem}{suffix}"
                text = _repackage(generated.read_text())
                _write_if_changed(target, _without_version_check(text) if suffix.endswith(".py") else text)
                written.append(target)
    return written


def _write_if_changed(file: Path, text: str) -> None:
    """Workers may be importing the file while a wheel is built from the same clone."""
    if not file.exists() or file.read_text() != text:
        file.write_text(text)


def _event_table(descriptors: FileDescriptorSet) -> str:
    """The source of a module that lists the fields of every event message."""
    [events] = (file for file in descriptors.file if file.name == EVENTS)
    lines = ["{"]
    for message in events.message_type:
        lines.append(f"    {message.name!r}: {{")
        for field in sorted(message.field, key=lambda field: field.number):
            row = [field.name, _field_type(message, field)]
            # protoc gives each optional field a oneof of its own.
            if field.HasField("oneof_index") and not field.proto3_optional:
                row.append(message.oneof_decl[field.oneof_index].name)
            lines.append(f"        {field.number}: {tuple(row)!r},")
        lines.append("    },")
    return _TABLE_HEADER + "\n".join([*lines, "}\n"])


def _field_type(message: DescriptorProto, field: FieldDescriptorProto) -> str:
    """A type such as `uint64`, `optional bool`, `repeated Token`, or `map Value` for a map's values."""
    scalar = FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
    name = field.type_name.rpartition(".")[2] or scalar
    for nested in message.nested_type:
        if nested.name == name and nested.options.map_entry:
            _, value = nested.field
            return f"map {_field_type(nested, value)}"
    if field.proto3_optional:
        return f"optional {name}"
    return f"repeated {name}" if field.label == FieldDescriptorProto.LABEL_REPEATED else name


def _plugin(name: str) -> str:
    """The plugin of the environment that runs this, wherever its scripts are."""
    beside = Path(sysconfig.get_path("scripts")) / name
    found = str(beside) if beside.exists() else shutil.which(name)
    if found is None:
        raise RuntimeError(f"{name} is not installed: pip install -e 'python[dev]'")
    return found


def _without_version_check(text: str) -> str:
    """Remove the check of the runtime's version. The rest runs on the lowest versions, which tests prove.

    An old generator is no alternative: it has no wheels for new Pythons, and some newer runtimes warn about
    its output.
    """
    text, count = _VERSION_CHECK.subn("", text)
    if not count:
        raise RuntimeError("this version of grpcio-tools is not supported: its output has an unknown form")
    return text


def _repackage(text: str) -> str:
    """Rewrite imports between generated modules to their place in `snakepit._proto`."""
    for schema, stem in MODULES.items():
        path = schema.removesuffix(".proto")
        package, _, name = path.rpartition("/")
        dotted = package.replace("/", ".")
        for suffix in ("_pb2_grpc", "_pb2"):
            old, new = f"{name}{suffix}", f"{stem}{suffix}"
            statement = f"from {dotted} import {old}" if dotted else f"import {old}"
            new_statement = f"from snakepit._proto import {new}"
            text = re.sub(rf"^{re.escape(statement)}\b", new_statement, text, flags=re.MULTILINE)
        # Where the message classes say that they live; pickling looks there.
        old_home = f"{dotted}.{name}_pb2" if dotted else f"{name}_pb2"
        text = text.replace(f"DESCRIPTOR, '{old_home}'", f"DESCRIPTOR, 'snakepit._proto.{stem}_pb2'")
    return text


if __name__ == "__main__":
    for path in generate():
        sys.stdout.write(f"{path.relative_to(HERE)}\n")
