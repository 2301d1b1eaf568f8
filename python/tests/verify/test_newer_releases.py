"""Exports of newer releases are neither accepted nor called damaged, unless a check proves the damage."""

from __future__ import annotations

import hashlib
import json
from pathlib import Path
from typing import Any

import pytest

from snakepit.verify import _arguments
from snakepit.verify._fault import Fault, Newer
from snakepit.verify._forms import FORMATS
from tests.verify.exports import (
    SIGNER,
    Export,
    build_event,
    check,
    export,
    format_line,
    merkle_root,
    update_digest,
)
from tests.verify.samples import KINDS

NEXT_FORMAT = f"snakepit-export/{len(FORMATS) + 1}"
# Field 1023 of an event.
NEW_FIELD = b"\xf8\x3f\x01"


def with_new_field(**manifest: Any) -> Export:
    """A signed export of three events, the second of which has a new field."""
    exported, chain_hash = export(KINDS[:3]), bytes(32)
    exported.log[1] += NEW_FIELD
    for index, (sample, data) in enumerate(zip(KINDS, exported.log, strict=False)):
        chain_hash = hashlib.sha256(chain_hash + data).digest()
        exported.lines[index] = format_line(sample, build_event(sample, index + 1), data, chain_hash)
    heads = {"last_hash": chain_hash.hex(), "root": merkle_root(exported.log).hex()}
    signed = {"checkpoint": exported.checkpoint()}
    exported.manifest = update_digest(exported.manifest, exported.data) | heads | signed | manifest
    return exported


def fault_of(exported: Export, **options: Any) -> Fault:
    with pytest.raises(Fault) as raised:
        check(exported.data, exported.manifest, **options)
    return raised.value


def test_a_newer_format_says_what_was_checked() -> None:
    exported = with_new_field(format=NEXT_FORMAT, new_in_manifest=1)
    signed, unsigned = fault_of(exported), fault_of(exported, key=None)
    new_form = fault_of(with_new_field(format=NEXT_FORMAT, form="avro"))
    assert [type(fault) for fault in (signed, unsigned, new_form)] == [Newer] * 3
    assert "up to event 3 are signed" in signed.message
    assert "may be forged" in unsigned.message
    assert "nothing was checked" in new_form.message


def test_only_a_signature_vouches_for_a_field_that_the_format_lacks() -> None:
    exported = with_new_field()
    signed = fault_of(exported)
    assert (type(signed), signed.position) == (Newer, 2)
    assert "Event has an unknown field 1023" in signed.message
    assert type(fault_of(exported, key=None)) is Fault
    del exported.manifest["checkpoint"]
    assert type(fault_of(exported, checkpoint=exported.checkpoint(1))) is Fault


@pytest.mark.parametrize("name", [FORMATS[-1], NEXT_FORMAT])
def test_proof_of_tampering_wins(name: str) -> None:
    original = export(KINDS[:3])
    forged = with_new_field(format=name, checkpoint=original.checkpoint())
    assert type(fault_of(forged)) is Fault
    assert type(fault_of(with_new_field(format=name), old_checkpoint=original.checkpoint(2))) is Fault
    broken = with_new_field(format=name)
    broken.lines[2] = original.lines[2]
    broken.manifest = update_digest(broken.manifest, broken.data)
    fault = fault_of(broken)
    assert (type(fault), fault.position) == (Fault, 3)


def test_a_new_field_does_not_hide_a_changed_line() -> None:
    exported = with_new_field()
    exported.lines[2] = exported.lines[2].replace('"raft_term":2', '"raft_term":3')
    exported.manifest = update_digest(exported.manifest, exported.data)
    fault = fault_of(exported)
    assert (type(fault), fault.position) == (Fault, 3)


def test_the_command_fails_and_asks_for_a_newer_verifier(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    exported, path = with_new_field(format=NEXT_FORMAT), tmp_path / "events.jsonl"
    path.write_bytes(exported.data)
    (tmp_path / "events.jsonl.manifest.json").write_text(json.dumps(exported.manifest))
    assert _arguments.main([str(path), "--key", SIGNER.key, "--json"]) == 1
    result = json.loads(capsys.readouterr().out)
    assert (result["verified"], result["needs_newer_verifier"]) == (False, True)
    assert "damaged" not in result["hint"]
