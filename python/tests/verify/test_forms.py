"""Tests of exports in other forms and of the first format."""

from __future__ import annotations

import base64
import gzip
import json
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from snakepit.verify import _parquet
from snakepit.verify._fault import Fault, Unusable
from tests.verify.exports import ORIGIN, Export, check, export, format_time, update_digest
from tests.verify.samples import SAMPLES

EARLIER = Path(__file__).parents[3] / "cluster-tests" / "earlier"
CAUSES = ("request", "call", "tool", "worker", "node")


def _with_lines(exported: Export, lines: list[str], **manifest: str) -> Export:
    changed = Export(lines, exported.manifest | manifest, exported.log)
    changed.manifest = update_digest(changed.manifest, changed.data)
    return changed


def _members(line: str) -> dict[str, str]:
    """The fields of a line as JSON text, so that the numbers in `change` keep their digits."""
    head, _, rest = line.partition('"change":')
    change, _, tail = rest.rpartition(',"principal":{')
    fields = json.loads(f'{head}"change":null,"principal":{{{tail}')
    return {
        name: change if name == "change" else json.dumps(value, ensure_ascii=False)
        for name, value in fields.items()
    }


def _to_text(fields: dict[str, str]) -> str:
    return "{" + ",".join(f'"{name}":{text}' for name, text in fields.items()) + "}"


def _to_cloud_event(line: str) -> str:
    fields = _members(line)
    chain_hash, stored = fields.pop("hash"), fields.pop("bytes")
    event = {
        "specversion": '"1.0"',
        "id": f'"{fields["position"]}"',
        "source": f'"/{ORIGIN}"',
        "type": f'"snakepit.{json.loads(fields["event"])}"',
        "subject": fields["session"],
        "time": fields["time"],
        "datacontenttype": '"application/json"',
        "data": _to_text(fields),
        "snakepithash": chain_hash,
        "snakepitbytes": stored,
    }
    optional = {"subject", "time"}
    return _to_text({k: v for k, v in event.items() if v != '""' or k not in optional}) + "\n"


def _as_first_release(line: str) -> str:
    """A line as the first release wrote it."""
    fields = json.loads(line)
    if fields["event"] in ("VariableSet", "VariableRolledBack", "VariableDeleted"):
        del fields["change"]["type"], fields["change"]["access"]
    for call in fields["change"].get("calls", ()):
        call["started"] = format_time(call["started_ms"])
    return json.dumps(fields, ensure_ascii=False) + "\n"


@pytest.fixture(scope="module")
def exported() -> Export:
    return export(SAMPLES)


def _small(name: str) -> Export:
    """An export with one event of this name, whose numbers survive Python's `json`."""
    return export([next(sample for sample in SAMPLES if sample.event == name)])


@pytest.mark.parametrize("version", [1, 2])
def test_cloud_events_verify(exported: Export, version: int) -> None:
    lines = [_to_cloud_event(line) for line in exported.lines]
    changed = _with_lines(exported, lines, form="cloudevents", format=f"snakepit-export/{version}")
    assert check(changed.data, changed.manifest, changed.checkpoint()).signed_to == len(SAMPLES)
    lines[0] = lines[0].replace('"specversion":"1.0"', '"specversion":"1.1"')
    changed = _with_lines(changed, lines)
    with pytest.raises(Fault, match="specversion"):
        check(changed.data, changed.manifest)


@pytest.mark.parametrize("name", ["VariableSet", "VariableRolledBack", "VariableDeleted", "CallsRecorded"])
def test_exports_of_the_first_release_verify(name: str) -> None:
    exported = _small(name)
    changed = _with_lines(
        exported, [_as_first_release(exported.lines[0])], format="snakepit-export/1", form="jsonl"
    )
    assert check(changed.data, changed.manifest, changed.checkpoint()).signed_to == 1
    with pytest.raises(Fault, match=r"change\."):
        check(changed.data, changed.manifest | {"format": "snakepit-export/2"})


def test_false_start_of_a_call_is_found() -> None:
    exported = _small("CallsRecorded")
    line = _as_first_release(exported.lines[0]).replace("2023-11-14T22", "2023-11-14T23")
    changed = _with_lines(exported, [line], format="snakepit-export/1")
    with pytest.raises(Fault, match="started"):
        check(changed.data, changed.manifest)


def _row(line: str) -> dict[str, Any]:
    texts = _members(line)
    fields = {name: json.loads(text) for name, text in texts.items() if name != "change"}
    return {
        "time": fields["time_ms"] if fields["time"] else None,
        "change": texts["change"],
        "principal": fields["principal"]["name"],
        "principal_verified": fields["principal"]["verified"],
        **{f"cause_{name}": fields["cause"].get(name) for name in CAUSES},
        "hash": bytes.fromhex(fields["hash"]),
        "bytes": base64.b64decode(fields["bytes"]),
        **{
            name: fields[name]
            for name in ("position", "time_ms", "session", "revision", "event", "raft_index", "raft_term")
        },
    }


def test_table_is_verified_after_its_conversion(
    exported: Export, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    rows = pa.Table.from_pylist([_row(line) for line in exported.lines])
    time = rows.column("time").cast(pa.timestamp("ms", tz="UTC"))
    pq.write_table(rows.set_column(0, "time", time), "events.parquet")
    manifest = exported.manifest | {"form": "parquet", "format": "snakepit-export/1"}
    with pytest.raises(Unusable) as unusable:
        check(Path("events.parquet").read_bytes(), manifest)
    assert _parquet.STATEMENT in unusable.value.hint
    duckdb.sql(_parquet.STATEMENT)
    assert check(Path("events.jsonl").read_bytes(), manifest, exported.checkpoint()).signed_to == len(SAMPLES)


@pytest.mark.parametrize(
    "folder",
    sorted(file.parent for file in EARLIER.glob("format-*/expected/*/events.jsonl.gz")),
    ids=lambda path: str(path)[-17:],
)
def test_recorded_exports_verify(folder: Path) -> None:
    data = gzip.decompress((folder / "events.jsonl.gz").read_bytes())
    manifest = (folder / "events.jsonl.manifest.json").read_bytes()
    checkpoint, key = ((folder / name).read_text() for name in ("checkpoint.txt", "cluster.pub"))
    verified = check(data, manifest, checkpoint, key=key)
    assert verified.signed_to == json.loads(manifest)["last"]
