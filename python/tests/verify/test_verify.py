from __future__ import annotations

import hashlib
import io
import json
import struct
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.descriptor import FieldDescriptor

import snakepit.verify
from snakepit._proto import events_v1_pb2 as pb
from snakepit.verify import _arguments, _export, _key, _manifest, _note, _wire
from snakepit.verify._documents import document
from snakepit.verify._fault import Fault, Unusable
from snakepit.verify._messages import MESSAGES
from snakepit.verify._reals import Real
from snakepit.verify._schema import EVENT
from snakepit.verify._tree import Tree
from tests.verify.exports import (
    ORIGIN,
    SIGNER,
    Export,
    Signer,
    build_event,
    check,
    export,
    format_line,
    merkle_root,
    update_digest,
)
from tests.verify.samples import KINDS, SAMPLES, value_sample

# Leaves and roots of the reference implementation of RFC 6962.
LEAVES = [
    bytes.fromhex(text)
    for text in (
        "", "00", "10", "2021", "3031", "40414243", "5051525354555657", "606162636465666768696a6b6c6d6e6f",
    )
]  # fmt: skip
ROOTS = [
    "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
    "6e340b9cffb37a989ca544e6bb780a2c78901d3fb33738768511a30617afa01d",
    "fac54203e7cc696cf0dfcb42c92a1d9dbaf70ad9e621f4bd8d98662f00e3c125",
    "aeb6bcfe274b70a14fb067a5e5578264db0fa9b51af5e0ba159158f329e06e77",
    "d37ee418976dd95753c1c73862b9398fa2a2cf9b4ff0fdfe8b30cd95209614b7",
    "4e3bbb1f7b478dcfe71fb631631519a3bca12c9aefca1612bfce4c13a86264d4",
    "76e67dadbcdf1e10e1b74ddc608abd2f98dfb16fbce75277b5232a127f2087ef",
    "ddb89be403809e325750d3d263cd78929c2942b7942a34b77e122c9594a74c8c",
    "5dc9da79a70659a9ad559cb701ded9a2ab9d823aad2f4960cfe370eff4604328",
]


def write_export(tmp_path: Path, exported: Export) -> Path:
    path = tmp_path / "events.jsonl"
    path.write_bytes(exported.data)
    (tmp_path / "events.jsonl.manifest.json").write_text(json.dumps(exported.manifest, indent=2) + "\n")
    (tmp_path / "checkpoint").write_text(exported.checkpoint())
    (tmp_path / "key").write_text(SIGNER.key + "\n")
    return path


def reject(exported: Export, **options: Any) -> str:
    with pytest.raises(Fault) as fault:
        check(exported.data, exported.manifest, **options)
    position = fault.value.position
    return fault.value.message if position is None else f"{position}: {fault.value.message}"


def with_line(exported: Export, index: int, line: str) -> Export:
    lines = [*exported.lines[:index], line, *exported.lines[index + 1 :]]
    data = "".join(lines).encode()
    return Export(lines, update_digest(exported.manifest, data), exported.log)


def test_tree_matches_rfc_6962() -> None:
    tree = Tree()
    for size, root in enumerate(ROOTS):
        assert (tree.root().hex(), merkle_root(LEAVES[:size]).hex()) == (root, root)
        if size < len(LEAVES):
            tree.append(LEAVES[size])
    roots = {size: root.hex() for size, root in tree.earlier()}
    assert roots == {0: ROOTS[0], 8: ROOTS[8]}
    with pytest.raises(ValueError, match="2 perfect subtrees"):
        Tree(3, [bytes(32)])


def test_tree_continues_from_frontier() -> None:
    for first in range(9):
        edge, start = [], 0
        for bit in (3, 2, 1, 0):
            if first >> bit & 1:
                edge.append(merkle_root(LEAVES[start : start + (1 << bit)]))
                start += 1 << bit
        tree = Tree(first, edge)
        for size, root in tree.earlier():
            assert root.hex() == ROOTS[size]
        for leaf in LEAVES[first:]:
            tree.append(leaf)
        assert tree.root().hex() == ROOTS[8]


@pytest.mark.parametrize(
    ("text", "name", "key_id"),
    [
        ("PeterNeumann+c74f20a3+ARpc2QcUPDhMQegwxbzhKqiBfsVkmqq/LDE4izWy10TW", "PeterNeumann", "c74f20a3"),
        (
            "sum.golang.org+033de0ae+Ac4zctda0e5eza+HJyk9SxEdh+s3Ux18htTTAD8OuAn8",
            "sum.golang.org",
            "033de0ae",
        ),
    ],
)
def test_keys_of_other_logs_can_be_read(text: str, name: str, key_id: str) -> None:
    key = _key.read(text + "\n")
    assert (key.name, key.key_id.hex()) == (name, key_id)


def test_note_of_another_signer_is_verified() -> None:
    # The example from the specification of signed notes. Its text is not a checkpoint.
    key = _key.read("PeterNeumann+c74f20a3+ARpc2QcUPDhMQegwxbzhKqiBfsVkmqq/LDE4izWy10TW")
    text = (
        "If you think cryptography is the answer to your problem,\n"
        "then you don't know what your problem is.\n"
    )
    encoded = "x08go/ZJkuBS9UG/SffcvIAQxVBtiFupLLr8pAcElZInNIuGUgYN1FFYC2pZSNXgKvqfqdngotpRZb6KE6RyyBwJnAM="
    signature = _note._signature(f"— PeterNeumann {encoded}", "it")
    assert key.has_signed(_note.Note(text.encode(), (signature,)), "it")
    with pytest.raises(Fault, match="the signature of PeterNeumann on it is wrong"):
        key.has_signed(_note.Note(text.lower().encode(), (signature,)), "it")


@pytest.mark.parametrize(
    "text",
    [
        "",
        "a+b",
        SIGNER.key[:-1],
        SIGNER.key.replace("test", "best"),
        "a b+" + SIGNER.key.partition("+")[2],
        "x+00000000+AAAA",
    ],
)
def test_invalid_keys_are_refused(text: str) -> None:
    with pytest.raises(Unusable):
        _key.read(text)


def test_schema_matches_the_proto_file() -> None:
    descriptor = FieldDescriptor
    kinds = {
        descriptor.TYPE_UINT64: "uint64",
        descriptor.TYPE_UINT32: "uint32",
        descriptor.TYPE_SINT64: "sint64",
        descriptor.TYPE_BOOL: "bool",
        descriptor.TYPE_DOUBLE: "double",
        descriptor.TYPE_STRING: "string",
        descriptor.TYPE_BYTES: "bytes",
    }

    def is_optional(field: Any) -> bool:
        # The descriptor gives each optional field a oneof of its own.
        return field.containing_oneof is not None and field.containing_oneof.name == f"_{field.name}"

    def kind(field: Any) -> str:
        message = field.message_type
        if message is not None and message.GetOptions().map_entry:
            return f"map {kind(message.fields_by_name['value'])}"
        name = kinds[field.type] if message is None else message.name
        if is_optional(field):
            return f"optional {name}"
        return f"repeated {name}" if field.is_repeated else str(name)

    theirs = {
        name: {
            field.number: (
                field.name,
                kind(field),
                *([field.containing_oneof.name] if field.containing_oneof and not is_optional(field) else []),
            )
            for field in message.fields
        }
        for name, message in pb.DESCRIPTOR.message_types_by_name.items()
    }
    assert theirs == MESSAGES


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\x58\x00", "unknown field 11"),
        (b"\xc0\x3e\x00", "unknown field 1000"),
        (b"\x09" + bytes(8), "Event.position has the wire type 1"),
        (b"\x13", "Event.session_id has the wire type 3"),
        (b"\x08", "in the middle"),
        (b"\x08\x80", "in the middle"),
        (b"\x08" + b"\xff" * 9 + b"\x02", "more than 64 bits"),
        (b"\x08" + b"\x80" * 10 + b"\x00", "more than 10 bytes"),
        (b"\x12\x02a", "is cut off"),
        (b"\x12\x01\xff", "not UTF-8"),
        (b"\x12\x03\xed\xa0\x80", "not UTF-8"),
        (b"\x08\x01\x08\x01", "Event.position occurs twice"),
        (b"\x3a\x02\x10\x02", "Principal.verified is 2"),
        (b"\x3a\x01\x10\x00", "Principal ends in the middle"),
        (b"\xaa\x01\x00\xb2\x01\x00", "Event.payload occurs twice"),
        (b"\xfa\x01\x05\x1a\x03\x09\x00\x00", "Value.kind is cut off"),
        (b"\xa2\x01\x04\x0a\x00\x0a\x00", "a key of SessionCreated.metadata occurs twice"),
        (b"\xb2\x04\x06\x50\x80\x80\x80\x80\x10", "CallStarted.attempt is 4294967296"),
    ],
)
def test_invalid_bytes_are_refused(data: bytes, reason: str) -> None:
    with pytest.raises(_wire.Damaged, match=reason):
        _wire.decode(EVENT, data)


@pytest.mark.parametrize(
    ("event", "reason"),
    [
        (pb.Event(position=1), "Event has no payload"),
        (pb.Event(position=1, variable_set=pb.VariableSet()), "the value is missing"),
        (pb.Event(position=1, variable_set=pb.VariableSet(value=pb.Value())), "the value is missing"),
        (pb.Event(position=1, session_touched=pb.SessionTouched(), answer=pb.Answer()), "Answer has no kind"),
        *(
            (pb.Event(position=1, variable_set=pb.VariableSet(value=value)), reason)
            for value, reason in (
                (pb.Value(null_value=False), "null_value is false"),
                (pb.Value(big_integer_value="0_1"), "not a decimal number"),
                (pb.Value(array_value=pb.Array(dtype="complex64")), "dtype is unknown"),
                (
                    pb.Value(array_value=pb.Array(dtype="int8", shape=[2], data=b"1")),
                    "does not fit its shape",
                ),
                (pb.Value(array_value=pb.Array(dtype="int8", shape=[1] * 33, data=b"1")), "does not fit"),
            )
        ),
    ],
)
def test_invalid_events_are_refused(event: pb.Event, reason: str) -> None:
    exported = export([KINDS[1]])
    data = event.SerializeToString()
    line = format_line(KINDS[1], build_event(KINDS[1], 1), data, hashlib.sha256(bytes(32) + data).digest())
    assert reason in reject(with_line(exported, 0, line))


def test_documents_become_json_or_null() -> None:
    assert document('{"a": [1, 1.0, 1E2]}') == {"a": [b"1", b"1.0", b"1e+2"]}
    assert document('{"a": 1, "a": 2}') == {"a": b"2"}
    for text in ("", "{", "[1] x", "NaN", "[Infinity]", '"\x01"', '["\\udc00"]', '{"\\ud800": 1}', "01"):
        assert document(text) is None
    assert document("[" * 127 + "]" * 127) is not None
    assert document("[" * 128 + "]" * 128) is None
    assert document("[" * 100_000 + "]" * 100_000) is None


def test_floats_are_compared_as_floats() -> None:
    for text, number in ((b"1.50", 1.5), (b"1e+2", 100.0), (b"0.1", 0.1), (b"-0.0", -0.0)):
        assert Real(number) == text
    wrong = ((b"1", 1.0), (b"0.0", -0.0), (b"1.0", float("nan")), ("NaN", 1.0), ("Infinity", -float("inf")))
    for value, number in (*wrong, (b"1e+999", float("inf")), (None, 0.0), (b"0.10000000000000002", 0.1)):
        assert Real(number) != value

    def single(bits: int) -> Real:
        return Real(struct.unpack("<f", struct.pack("<I", bits))[0], True)

    largest = 0x7F7FFFFF
    assert single(largest) == b"3.4028235e+38"
    assert single(largest) != b"3.4028236e+38"
    assert single(1) == b"1e-45"
    # Halfway between 16777216 and the next float32, text is rounded to the even one.
    assert single(0x4B800000) == b"16777217.0"
    assert single(0x4B800001) != b"16777217.0"
    # As a double, this text is halfway between two float32 values. Only its exact digits decide.
    assert single(0x15AE43FD) == b"7.038531e-26"
    assert single(0x15AE43FE) != b"7.038531e-26"


def test_first_difference_is_reported() -> None:
    exported = export([KINDS[0], value_sample(pb.Value(integer_value=7), "7"), KINDS[1]])
    line = exported.lines[1]

    def error_for(old: str, new: str) -> str:
        assert old in line
        return reject(with_line(exported, 1, line.replace(old, new)))

    assert error_for('"value":7', '"value":8') == "2: change.value is 8, but the bytes contain 7"
    assert error_for('"value":7', '"value":7.0') == "2: change.value is 7.0, but the bytes contain 7"
    assert error_for('"value":7', '"value":"7"') == '2: change.value is "7", but the bytes contain 7'
    assert error_for(',"value":7', "") == "2: change.value is missing, but the bytes contain 7"
    assert error_for('"b":"2"', '"b":"2","c":""') == '2: change.metadata.c is "", but there is no such field'
    assert error_for('"b":"2"', '"a":""') == '2: the key "a" occurs twice in an object'
    assert error_for('"cause":{}', '"cause":{"\\u001b[2J":1}').startswith('2: "cause.\\u001b[2J" is 1')
    assert error_for('"session":"s-1"', '"session":"s-\\ud800"').startswith('2: session is "s-\\ud800"')
    assert error_for('"position":2', '"position":NaN') == "2: NaN is not JSON"
    assert error_for("}\n", "} \n") == "2: its line is not one JSON object"
    assert error_for("}\n", "}") == "2: its line is not one JSON object"
    assert error_for('"raft_term":2', '"raft_term":true') == "2: raft_term is true, but the bytes contain 2"
    assert "is missing or not in base64" in error_for('"bytes":"', '"bytes":"=')
    hashed = json.loads(line)["hash"]
    assert error_for(hashed, hashed.upper()).startswith('2: its hash is "')


def test_manifest_and_checkpoints_must_match() -> None:
    exported = export(SAMPLES[:5])
    other_signer = Signer("test-cluster", b"\x01" * 32)
    too_long = Export([*exported.lines, exported.lines[-1]], exported.manifest, exported.log)
    too_short = Export(exported.lines[:-1], exported.manifest, exported.log)
    assert reject(too_long).startswith("the file continues after event 5")
    assert reject(too_short) == "5: the file ends before it"
    assert reject(exported, key=other_signer.key) == "the manifest's checkpoint is not signed by test-cluster"
    assert "is wrong" in reject(exported, checkpoint=exported.checkpoint().replace("\n5\n", "\n4\n"))
    assert "the export ends at 5" in reject(exported, checkpoint=SIGNER.note(6, bytes(32)))
    assert reject(exported, checkpoint=SIGNER.note(3, bytes(32))).startswith("the root at size 3 is ")
    assert reject(exported, old_checkpoint=SIGNER.note(3, bytes(32))).startswith("the root at size 3 is ")
    assert "snakepit/other" in reject(
        exported, checkpoint=SIGNER.note(5, merkle_root(exported.log), "snakepit/other")
    )
    unsigned = export(SAMPLES[:5], signer=None)
    assert reject(unsigned) == "the manifest has no checkpoint"
    assert check(unsigned.data, unsigned.manifest, key=None).signed_by is None
    # Signatures of other signers are ignored, before and after this one.
    text, signature_line = exported.checkpoint().rsplit("\n\n", 1)
    witness_line = Signer("witness", b"\x02" * 32).line(text + "\n")
    checkpoint = f"{text}\n\n{witness_line}{signature_line}{witness_line}"
    assert check(exported.data, exported.manifest, checkpoint).signed_to == 5
    partial = export(SAMPLES[:14], first=13)
    for size in (0, 8, 12, 13, 14):
        check(partial.data, partial.manifest, old_checkpoint=partial.checkpoint(size))
    assert "has size 11, but the export begins at 13" in reject(
        partial, old_checkpoint=partial.checkpoint(11)
    )


@pytest.mark.parametrize(
    "note",
    [
        "",
        "a\n\nb",
        f"{ORIGIN}\n1\n{'A' * 43}=\n\n",
        f"{ORIGIN}\n01\n{'A' * 43}=\n\n— a AAAAAAA=\n",
        f"{ORIGIN}\n99999999999999999999\n{'A' * 43}=\n\n— a AAAAAAA=\n",
        f"{ORIGIN}\n1\n{'A' * 42}B=\n\n— a AAAAAAA=\n",
        f"{ORIGIN}\n1\nAAAA\n\n— a AAAAAAA=\n",
        f"{ORIGIN}\n1\n{'A' * 43}=\nmore\n\n— a AAAAAAA=\n",
        f"{ORIGIN}\n1\n{'A' * 43}=\n\n- a AAAAAAA=\n",
        f"{ORIGIN}\n1\n{'A' * 43}=\n\n— a+b AAAAAAA=\n",
        f"{ORIGIN}\n1\n{'A' * 43}=\n\n— a AAAAAAA=",
        f"{ORIGIN}\r\n1\n{'A' * 43}=\n\n— a AAAAAAA=\n",
        f"other/log\n1\n{'A' * 43}=\n\n— a AAAAAAA=\n",
    ],
)
def test_invalid_notes_are_refused(note: str) -> None:
    with pytest.raises(Fault, match="it"):
        _note.read(note, "it")


def test_export_can_be_empty() -> None:
    for samples, first in ((SAMPLES[:0], 1), (SAMPLES[:5], 6)):
        exported = export(samples, first=first)
        assert (exported.data, exported.manifest["count"]) == (b"", 0)
        exported.manifest["previous_hash"] = exported.manifest["last_hash"]
        check(b"", exported.manifest, exported.checkpoint())


def test_command_prints_the_result(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    exported = export(SAMPLES, first=9)
    path = str(write_export(tmp_path, exported))
    key, checkpoint = str(tmp_path / "key"), str(tmp_path / "checkpoint")
    assert _arguments.main([path, "--key", key, "--checkpoint", checkpoint]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == f"log        {ORIGIN}"
    assert lines[-2:] == ["signed by  test-cluster", "verdict    verified"]
    assert "chain      continues from" in "\n".join(lines)
    assert _arguments.main([path, "--key", SIGNER.key, "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    assert (result["verified"], result["signed_by"], result["signed_to"]) == (
        True,
        "test-cluster",
        len(SAMPLES),
    )
    assert _arguments.main([path]) == 0
    assert "signed by  not checked: no key was given" in capsys.readouterr().out
    Path(path).write_bytes(exported.data.replace(b'"s-1"', b'"s-2"', 1))
    assert _arguments.main([path, "--key", key]) == 1
    assert capsys.readouterr().err == (
        'error: event 9: session is "s-2", but the bytes contain "s-1"\n'
        "hint: the export was changed or is damaged: get a new copy, and keep this one\n"
    )
    assert _arguments.main([path, "--key", key, "--json"]) == 1
    result = json.loads(capsys.readouterr().out)
    assert (result["verified"], result["position"]) == (False, 9)


def test_events_after_the_checkpoint_are_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    exported = export(SAMPLES[:5], signer=None)
    path = write_export(tmp_path, exported)
    (tmp_path / "checkpoint").write_text(exported.checkpoint(3))
    arguments = [str(path), "--key", SIGNER.key, "--checkpoint", str(tmp_path / "checkpoint")]
    assert _arguments.main(arguments) == 0
    assert "verdict    verified up to 3, 4 to 5 is not signed\n" in capsys.readouterr().out


@pytest.mark.parametrize(
    "arguments",
    [
        [],
        ["--wrong"],
        ["missing"],
        ["events.jsonl", "--key", "missing"],
        ["events.jsonl", "--key", "a+b"],
        ["events.jsonl", "--checkpoint", "missing"],
    ],
)
def test_wrong_usage_is_reported(
    arguments: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    write_export(tmp_path, export(SAMPLES[:1]))
    monkeypatch.chdir(tmp_path)
    assert _arguments.main(arguments) == 2
    error, hint = capsys.readouterr().err.splitlines()
    assert error.startswith("error: ")
    assert hint.startswith("hint: ")


def test_without_cryptography_signatures_are_not_checked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    path = str(write_export(tmp_path, export(SAMPLES[:1])))
    for name in [name for name in sys.modules if name.partition(".")[0] == "cryptography"]:
        monkeypatch.setitem(sys.modules, name, None)
    monkeypatch.setitem(sys.modules, "cryptography", None)
    assert _arguments.main([path, "--key", SIGNER.key]) == 2
    assert "hint: pip install 'cryptography>=42'" in capsys.readouterr().err
    assert _arguments.main([path]) == 0


# Other tests leave threads in this process.
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_several_processes_give_the_same_result() -> None:
    exported = export(SAMPLES * 10)
    line = json.loads(exported.lines[600])
    wrong = with_line(exported, 600, json.dumps({**line, "x": 1}) + "\n")
    for exported_log, position in ((exported, None), (wrong, 601)):
        manifest = _manifest.read(json.dumps(exported_log.manifest).encode())
        for jobs in (1, 2):
            position_found = None
            try:
                _export.verify(io.BytesIO(exported_log.data), manifest, jobs=jobs)
            except Fault as fault:
                position_found = fault.position
            assert position_found == position


RUN_STANDALONE = """
import runpy, sys
sys.argv = [sys.argv[1], *sys.argv[2:]]
before = set(sys.modules)
try:
    runpy.run_path(sys.argv[0], run_name="__main__")
except SystemExit as done:
    assert not done.code, done.code
loaded = {name.partition(".")[0] for name in set(sys.modules) - before}
foreign = loaded - set(sys.stdlib_module_names) - {"__main__"}
print(*sorted(foreign))
"""


def test_verifier_runs_standalone(tmp_path: Path) -> None:
    path = write_export(tmp_path, export(SAMPLES))
    package = Path(snakepit.verify.__file__).parent
    arguments = [str(path), "--checkpoint", str(tmp_path / "checkpoint")]
    for key, expected in (([], set()), (["--key", SIGNER.key], {"cryptography"})):
        completed = subprocess.run(
            [sys.executable, "-I", "-c", RUN_STANDALONE, str(package), *arguments, *key],
            capture_output=True,
            text=True,
            check=True,
        )
        foreign = set(completed.stdout.splitlines()[-1].split())
        # The dependencies of cryptography.
        dependencies = {"_cffi_backend", "_openssl"}
        assert foreign - dependencies == {"snakepit_verify_alone", *expected}
    for command in (["-m", "snakepit.verify"], [str(package)]):
        completed = subprocess.run(
            [sys.executable, *command, *arguments, "--key", SIGNER.key],
            capture_output=True,
            text=True,
            check=True,
            cwd=tmp_path,
        )
        assert completed.stdout.endswith("verdict    verified\n")


def test_verifier_imports_nothing_else_of_snakepit() -> None:
    code = (
        "import sys, snakepit.verify._arguments\n"
        "print(*sorted(n for n in sys.modules if n.startswith(('snakepit', 'grpc', 'google', 'numpy'))))"
    )
    completed = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    others = [name for name in completed.stdout.split() if not name.startswith("snakepit.verify")]
    assert others == ["snakepit", "snakepit._hidden_modules", "snakepit._version", "snakepit.errors"]
