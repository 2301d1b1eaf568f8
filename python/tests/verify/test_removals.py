"""Removed events verify only with a record that accounts for them."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from snakepit.verify import _arguments
from snakepit.verify._documents import parse
from snakepit.verify._fault import Fault
from snakepit.verify._removals import Coverage, read
from tests.verify.exports import SIGNER, Export, check, export
from tests.verify.samples import KINDS, RECORD, REMOVED, REWRITTEN, Sample

KEPT = KINDS[0]
RESTORED = next(sample for sample in KINDS if sample.event == "ClusterRestored")


def rewritten(samples: list[Sample], first: int = 1, **manifest: Any) -> Export:
    exported = export(samples, first)
    exported.manifest |= {"format": "snakepit-export/8", "removals": [RECORD]} | manifest
    exported.manifest = {name: value for name, value in exported.manifest.items() if value is not None}
    return exported


@pytest.mark.parametrize(("first", "last"), [(1, 4), (1, 3), (2, 2), (3, 3), (4, 4)])
def test_every_range_states_the_removal(
    first: int, last: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    exported, path = rewritten([REMOVED, KEPT, REWRITTEN, KEPT][:last], first), tmp_path / "events"
    path.write_bytes(exported.data)
    (tmp_path / "events.manifest.json").write_text(json.dumps(exported.manifest))
    assert _arguments.main([str(path), "--key", SIGNER.key]) == 0
    assert "removed    1 events from before 2000-02-29T00:00:00.000Z" in capsys.readouterr().out
    assert _arguments.main([str(path), "--key", SIGNER.key, "--json"]) == 0
    [record] = json.loads(capsys.readouterr().out)["removals"]
    assert record.items() <= RECORD.items()


@pytest.mark.parametrize(
    ("samples", "manifest", "position", "problem"),
    [
        ([REMOVED], {"removals": None}, 1, "no record of a removal covers it"),
        ([REMOVED, REMOVED, REWRITTEN], {}, 2, "no record of a removal covers it"),
        ([KEPT, KEPT, REWRITTEN, REMOVED], {}, 4, "no record of a removal covers it"),
        ([REMOVED, KEPT, KEPT], {}, 1, "the log has no record"),
        ([REMOVED, REMOVED, REWRITTEN], {"removals": [RECORD, RECORD]}, 1, "the log has no record"),
        ([REMOVED, KEPT], {}, 1, "ends before the record"),
        ([REMOVED, KEPT, KEPT], {"removals": [RECORD | {"old_size": 10**9}]}, 1, "ends before the record"),
        ([REMOVED, KEPT, REWRITTEN, RESTORED], {}, 4, "does not repeat"),
        ([KEPT, KEPT, REWRITTEN], {"removals": None}, 3, "the manifest doesn't have"),
        ([KEPT, KEPT, REWRITTEN], {"removals": [RECORD | {"events": 2}]}, 3, "the manifest doesn't have"),
        ([KEPT, KEPT, REWRITTEN], {"removals": [RECORD | {"calls": 2}]}, 3, "the manifest doesn't have"),
        ([KEPT], {"removals": [RECORD | {"events": -1}]}, None, "not the record of a removal"),
        ([KEPT], {"removals": {}}, None, "not a list of records"),
        ([KEPT], {"format": "snakepit-export/7"}, None, "unknown field"),
    ],
)
def test_a_signature_does_not_excuse_a_missing_record(
    samples: list[Sample], manifest: dict[str, Any], position: int | None, problem: str
) -> None:
    exported = rewritten(samples, **manifest)
    with pytest.raises(Fault, match=problem) as raised:
        check(exported.data, exported.manifest)
    assert (type(raised.value), raised.value.position) == (Fault, position)


def test_a_record_after_the_checkpoint_does_not_cover_signed_events() -> None:
    records, _ = parse(json.dumps([RECORD]))
    coverage = Coverage(read(records, "the manifest"), signed_to=2)
    coverage.add_removed(1)
    coverage.add_records(3, records)
    with pytest.raises(Fault, match="ends before the record"):
        coverage.finish(3)
