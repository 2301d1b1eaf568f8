"""A real node writes receipts, and the verifier accepts exactly those."""

from __future__ import annotations

import base64
import io
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from snakepit import Client
from snakepit.verify import _arguments, _key, _receipt, _timeline
from snakepit.verify._fault import Fault
from snakepit.verify._line import readable_event
from tests.audit.commands import Cli
from tests.verify.exports import SIGNER, export
from tests.verify.samples import SAMPLES


@dataclass(repr=False)
class Case:
    """A receipt, an earlier checkpoint, and the events of another session's receipt."""

    file: Path
    checkpoint: Path
    key: str
    foreign: list[Any]

    def check(self, lines: list[Any]) -> _receipt.Receipt:
        data = "".join(json.dumps(line) + "\n" for line in lines).encode()
        return _receipt.verify(io.BytesIO(data), [_key.read(self.key)], {"mine": self.checkpoint.read_text()})


def read(file: Path) -> list[Any]:
    return [json.loads(line) for line in file.read_bytes().splitlines()]


@pytest.fixture(scope="module")
def case(client: Client, cli: Cli, key: str, tmp_path_factory: pytest.TempPathFactory) -> Case:
    folder = tmp_path_factory.mktemp("receipt")
    other = client.create_session("neighbour")
    # The id is used twice, so revisions begin again.
    client.create_session("case é").delete_session()
    session = client.create_session("case é")
    session.submit("payout", job_name="pay", account="DE1", amount=40).result()
    cli.run("log", "checkpoint", "--out", folder / "checkpoint")
    other["secret"] = "of the neighbour"
    session.with_options(principal="x  set paid = true")["note"] = False
    for name, session_id in (("receipt", session.id), ("foreign", other.id)):
        cli.run(
            "log", "export", "-s", session_id, "--out", folder / name, "--checkpoint", folder / "checkpoint"
        )
    return Case(folder / "receipt", folder / "checkpoint", key, read(folder / "foreign")[1:])


def test_timeline(case: Case, capsys: pytest.CaptureFixture[str]) -> None:
    assert _arguments.main([str(case.file), "--key", case.key, "--timeline"]) == 0
    timeline, summary = capsys.readouterr().out.split("\n\n")
    assert len(timeline.splitlines()) == case.check(read(case.file)).statement.events
    assert 'ann (unverified)  job pay: submitted payout(account="DE1", amount=40)' in timeline
    assert 'payout returned "paid 40 to DE1"  [code ' in timeline
    assert timeline.endswith('"x  set paid = true" (unverified)  set note = false')
    assert "which is not a known release" in summary
    assert b"neighbour" not in case.file.read_bytes()

    assert _arguments.main([str(case.file), "--key", SIGNER.key, "--timeline"]) == 1
    assert not capsys.readouterr().out


def test_the_timeline_describes_every_kind_of_event() -> None:
    for data in export(SAMPLES).data.splitlines():
        line = json.loads(data, parse_int=str)
        text = _timeline.describe(readable_event(base64.b64decode(line["bytes"]), with_values=True), {})
        assert line["event"] in _timeline.DESCRIPTIONS or line["event"] in text


def places(parent: Any) -> Iterator[tuple[Any, Any]]:
    """Each part of a JSON value, as its parent and its key."""
    if isinstance(parent, dict | list):
        for key in parent if isinstance(parent, dict) else range(len(parent)):
            yield parent, key
            yield from places(parent[key])


def changed(data: st.DataObject, value: Any) -> Any:
    if isinstance(value, bool):
        return not value
    if isinstance(value, int):
        return value + data.draw(st.sampled_from([-1, 1, 2, 64]))
    if isinstance(value, str) and value:
        index = data.draw(st.integers(0, len(value) - 1))
        letter = data.draw(st.sampled_from([it for it in ("0", "1", "a", "\n", "") if it != value[index]]))
        return value[:index] + letter + value[index + 1 :]
    return value | {"approved": True} if isinstance(value, dict) else "other"


@settings(max_examples=300)
@given(data=st.data())
def test_any_change_is_rejected(case: Case, data: st.DataObject) -> None:
    lines = read(case.file)
    indexes = st.integers(0, len(lines) - 1)
    index = data.draw(indexes)
    match data.draw(st.sampled_from(["change", "header", "remove", "drop", "reorder", "repeat", "foreign"])):
        case "change" | "header" as action:
            parent, key = data.draw(st.sampled_from(list(places(lines[index if action == "change" else 0]))))
            parent[key] = changed(data, parent[key])
        case "remove":
            parent, key = data.draw(st.sampled_from(list(places(lines[index]))))
            del parent[key]
        case "drop":
            del lines[index : data.draw(st.integers(index + 1, len(lines)))]
        case "reorder":
            items = data.draw(st.sampled_from([lines, lines[index].get("proof", lines)]))
            items[:] = data.draw(st.permutations(items[:]).filter(lambda it: it != items))
        case "repeat":
            lines.insert(data.draw(indexes), lines[index])
        case "foreign":
            lines[index] = data.draw(st.sampled_from(case.foreign))
    with pytest.raises(Fault):
        case.check(lines)


def test_a_whole_earlier_session_and_the_tail_cannot_be_cut(case: Case) -> None:
    header, *events = read(case.file)
    for rest in (events[2:], events[:2], events[:-1]):
        with pytest.raises(Fault, match="but its statement has"):
            case.check([header, *rest])


def test_checkpoints_of_any_size(case: Case, cli: Cli, tmp_path: Path) -> None:
    files = [tmp_path / str(size) for size in (1, 2, 3, 6, 8, 0)]
    for file in files:
        cli.run("log", "checkpoint", "--size", file.name, "--out", file)
    receipt = tmp_path / "receipt"
    cli.run("log", "export", "-s", "case é", "--out", receipt, *(f"--checkpoint={it}" for it in files))
    for file in files:
        assert Case(receipt, file, case.key, []).check(read(receipt)).compared
    with pytest.raises(Fault, match="has no proof for mine"):
        Case(case.file, files[0], case.key, []).check(read(case.file))


def test_mistakes_change_no_file(case: Case, cli: Cli, tmp_path: Path) -> None:
    before = case.checkpoint.read_bytes()
    assert (
        "is not a receipt"
        in cli.run("log", "export", "-s", "case é", "--out", case.checkpoint, code=2).stderr
    )
    assert case.checkpoint.read_bytes() == before
    export = ("log", "export", "--out", tmp_path / "receipt")
    assert "not found" in cli.run(*export, "-s", "typo", code=1).stderr
    assert "all events of its session" in cli.run(*export, "-s", "case é", "--since=1h", code=2).stderr
    assert not list(tmp_path.iterdir())


def test_a_sealed_session_stays_encrypted(
    client: Client, cli: Cli, key: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    session = client.create_session("sealed:ann", subject="ann")
    session.submit("payout", account="hidden account", amount=1).result()
    cli.run("log", "export", "-s", session.id, "--out", tmp_path / "receipt")
    assert _arguments.main([str(tmp_path / "receipt"), "--key", key, "--timeline"]) == 0
    assert "submitted payout(<encrypted>)" in capsys.readouterr().out
    assert b"hidden account" not in (tmp_path / "receipt").read_bytes()
