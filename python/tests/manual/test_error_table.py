"""Compares the errors in errors.md, and the headers in bridge.md, with the code."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

import grpc
import pytest

from snakepit import errors
from snakepit._transport._status import from_status

ROOT = Path(__file__).parents[3]
PAGE = (ROOT / "docs/reference/errors.md").read_text()
CLASSES = {
    name: value
    for name, value in vars(errors).items()
    if isinstance(value, type) and issubclass(value, errors.SnakepitError)
}
# What the table has instead of a kind, for errors of gRPC itself and of proxies.
NO_KIND = "none"
# Only nodes send these headers to each other.
BETWEEN_NODES = {"x-snakepit-call-reads-bin", "x-snakepit-introduction-bin"}


class Row(NamedTuple):
    kind: str
    status: str
    python_class: str
    exit_code: str
    took_effect: str
    remedy: str


def table(heading: str) -> list[list[str]]:
    """The cells in the body of this section's table, without the marks of code."""
    section = PAGE.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    _, _, *lines = re.findall(r"^\| ?(.*?) ?\|$", section.replace("`", ""), re.MULTILINE)
    return [line.split(" | ") for line in lines]


ROWS = [Row(*cells) for cells in table("All errors")]


@pytest.fixture(scope="module")
def daemon() -> str:
    """The source of the daemon, without its tests."""
    paths = [path for path in (ROOT / "node/daemon/src").rglob("*.rs") if not path.stem.endswith("tests")]
    return "".join(path.read_text().partition("#[cfg(test)]\nmod tests {")[0] for path in paths)


@pytest.fixture(scope="module")
def kinds(daemon: str) -> dict[str, str]:
    """The kinds that clients can get, by their names in Rust."""
    [variants] = re.findall(r"enum ErrorKind\b[^{]*\{(.*?)\}", daemon, re.DOTALL)
    found = dict(re.findall(r'(\w+) = "(\w+)",', variants))
    [sentence] = re.findall(r"The kinds (.*) are internal", PAGE)
    internal = set(re.findall(r"`(\w+)`", sentence))
    assert internal < set(found.values())
    return {name: kind for name, kind in found.items() if kind not in internal}


def test_the_table_has_all_kinds(kinds: dict[str, str]) -> None:
    assert {row.kind for row in ROWS} == {*kinds.values(), NO_KIND}


def test_each_kind_has_the_statuses_that_nodes_give_it(daemon: str, kinds: dict[str, str]) -> None:
    pairs = re.findall(r"ErrorKind::(\w+),\s*Code::(\w+)", daemon)
    pairs += [(name, code) for code, name in re.findall(r"\bCode::(\w+),\s*ErrorKind::(\w+)", daemon)]
    pairs += [("Denied", code) for code in re.findall(r"\bdenied\(\s*Code::(\w+)", daemon)]
    sent = {(kinds[name], re.sub(r"\B(?=[A-Z])", "_", code).upper()) for name, code in pairs if name in kinds}
    assert {(row.kind, row.status) for row in ROWS if row.kind != NO_KIND} == sent


def test_the_table_has_all_classes() -> None:
    # Some errors of jobs come from the job's state, and not from the status of a request.
    of_jobs = {python_class for python_class, _, _ in table("Job errors")}
    assert {row.python_class for row in ROWS} | of_jobs == set(CLASSES)


@pytest.mark.parametrize("row", ROWS, ids=lambda row: "-".join(row[:3]))
def test_python_raises_the_class_of_the_row(row: Row) -> None:
    message = "something is wrong"
    trailers = {} if row.kind == NO_KIND else {"x-snakepit-error-kind": row.kind}
    if missing := re.fullmatch(r"(\w+)NotFoundError", row.python_class):
        message = f"{missing[1]} not found: x"
        trailers["x-snakepit-missing"] = missing[1].lower()
    error = from_status(grpc.StatusCode[row.status], message, trailers)
    assert type(error) is CLASSES[row.python_class]
    # With a kind, a node always says whether the request took effect. The class has the usual case.
    maybe_done = error.maybe_done if row.kind == NO_KIND else error.default_maybe_done
    assert row.took_effect == ("maybe" if maybe_done else "no")


def test_the_api_has_a_row_for_each_header() -> None:
    recorded = set((ROOT / "cluster-tests/interface/headers.txt").read_text().split())
    documented = re.findall(r"^\| `([\w-]+)` \|", (ROOT / "proto/bridge.md").read_text(), re.MULTILINE)
    assert recorded - set(documented) == BETWEEN_NODES
