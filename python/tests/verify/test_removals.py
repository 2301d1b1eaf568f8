"""Removed events verify only with a record that accounts for them."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from snakepit.verify import _arguments
from snakepit.verify._fault import Fault
from tests.verify.exports import SIGNER, Export, check, export
from tests.verify.samples import KINDS, RECORD, REMOVED, REWRITTEN, Sample

KEPT = KINDS[0]


def rewritten(samples: list[Sample], first: int = 1, **manifest: Any) -> Export:
    exported = export(samples, first)
    exported.manifest |= {"format": "snakepit-export/8", "removals": [RECORD]} | manifest
    exported.manifest = {name: value for name, value in exported.manifest.items() if value is not None}
    return exported


@pytest.mark.parametrize(("first", "last"), [(1, 4), (1, 2), (3, 3), (4, 4)])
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
        ([REMOVED, REMOVED, REWRITTEN], {"removals": [RECORD, RECORD]}, 2, "the log has no record"),
        ([KEPT, KEPT, REWRITTEN], {"removals": None}, 3, "the manifest doesn't have"),
        ([KEPT, KEPT, REWRITTEN], {"removals": [RECORD | {"events": 2}]}, 3, "the manifest doesn't have"),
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
