"""Tests of connection strings, and of where a client finds its cluster. Nothing here connects to a node."""

from __future__ import annotations

import base64
import json
import traceback
from pathlib import Path

import pytest

import snakepit
from snakepit import errors
from snakepit._transport import _connection_string
from snakepit._transport._certificates import root_certificate, server_name
from snakepit._transport._targets import find_cluster

# The tests of the Rust client read the same files.
DATA = Path(__file__).parents[3] / "proto" / "testdata"
CASES = [
    line.rsplit("\t", 1)
    for line in (DATA / "connection_strings.txt").read_text(encoding="utf-8").splitlines()
    if line and not line.startswith("#")
]
GOOD = [(text, json.loads(parts)) for text, parts in CASES if parts != "error"]
BAD = [text for text, parts in CASES if parts == "error"]
TOKEN = "sp_ann_secret"
KEY = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8"
STRING = f"snakepit://{TOKEN}@10.0.0.1:7001,10.0.0.2:7001/?key={KEY}"
ADDRESSES = ["10.0.0.1:7001", "10.0.0.2:7001"]


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A user without a login."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("SNAKEPIT_ENDPOINTS", raising=False)
    return tmp_path


def test_the_file_has_both_kinds() -> None:
    assert len(GOOD) > 5
    assert len(BAD) > 20


@pytest.mark.parametrize(("text", "expected"), GOOD)
def test_good_strings(text: str, expected: dict[str, object]) -> None:
    string = _connection_string.parse(text.strip())
    key = base64.urlsafe_b64encode(string.key).decode().rstrip("=")
    parts = {"addresses": string.addresses, "token": string.token, "key": key, "ca": string.ca}
    assert {name: part for name, part in parts.items() if part} == expected
    assert not string.token or string.token not in repr(string)


@pytest.mark.parametrize("text", BAD)
def test_bad_strings(text: str) -> None:
    for connect in (snakepit.connect, snakepit.connect_async):
        with pytest.raises(errors.Invalid, match="the connection string is not valid: ") as caught:
            connect(text)
        shown = "".join(traceback.format_exception(caught.value))
        assert "sp_ann" not in shown
        assert "secret" not in shown


@pytest.mark.parametrize(
    "text", [f"{TOKEN}@a:1", TOKEN, f"a:1,{STRING}", STRING.removeprefix("snakepit:"), f"https://{TOKEN}@a:1"]
)
def test_tokens_in_the_wrong_place_are_not_repeated(text: str) -> None:
    with pytest.raises(errors.Invalid) as caught:
        find_cluster(text)
    assert TOKEN not in "".join(traceback.format_exception(caught.value))


def test_the_root_certificate_is_that_of_nodes() -> None:
    lines = (DATA / "root_certificate.txt").read_text().splitlines()
    example = dict(line.split(" ") for line in lines if not line.startswith("#"))
    key = base64.urlsafe_b64decode(f"{example['key']}=")
    assert base64.b64encode(root_certificate(key)).decode() == example["certificate"]
    assert server_name(key) == example["server_name"]


def test_encryption_depends_on_the_string(tmp_path: Path) -> None:
    addresses, tls = find_cluster(STRING)
    assert addresses == ADDRESSES
    assert tls is not None
    assert tls.token == TOKEN
    assert TOKEN not in repr(tls)
    assert tls.server_name == "630dcd2966c43366.snakepit"
    assert tls.roots is not None
    authority = tmp_path / "ca.pem"
    authority.write_bytes(tls.roots)
    for text, roots in (
        (f"snakepit://{TOKEN}@a:1/?ca={authority}", tls.roots),
        (f"snakepit://{TOKEN}@a:1", None),
    ):
        _, tls = find_cluster(text)
        assert tls is not None
        assert (tls.token, tls.roots, tls.server_name) == (TOKEN, roots, "")
    for text in ("snakepit://a:1", "a:1"):
        assert find_cluster(text) == (["a:1"], None)


def test_certificates_must_be_readable(tmp_path: Path) -> None:
    (tmp_path / "empty").touch()
    for name in ("empty", "missing"):
        with pytest.raises(errors.Invalid, match=f"cannot read certificates from '{tmp_path / name}': "):
            find_cluster(f"snakepit://a:1/?ca={tmp_path / name}")


def test_order_of_the_places(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert find_cluster("") == (["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"], None)
    login = home / ".config" / "snakepit" / "endpoints"
    login.parent.mkdir(parents=True)
    login.write_text(f"{STRING}\n")
    assert find_cluster("") == find_cluster(STRING)
    monkeypatch.setenv("SNAKEPIT_ENDPOINTS", "b:1")
    assert find_cluster("") == (["b:1"], None)
    assert find_cluster("c:1") == (["c:1"], None)


def test_a_program_may_have_split_the_string() -> None:
    assert find_cluster([STRING]) == find_cluster(STRING.split(",")) == find_cluster(STRING)


def test_a_value_can_be_the_path_of_a_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "endpoints"
    file.write_text(f"{STRING}\n")
    monkeypatch.setenv("SNAKEPIT_ENDPOINTS", str(file))
    assert find_cluster("") == find_cluster(str(file)) == find_cluster(STRING)
    file.write_text("a:1,2\n")
    assert find_cluster(str(file)) == (["a:1", "a:2"], None)


def test_errors_do_not_repeat_the_content_of_a_file(tmp_path: Path) -> None:
    file = tmp_path / "node.key"
    for content in (b"c2VjcmV0\n", b"/c2VjcmV0\n", b"c2VjcmV0\xff"):
        file.write_bytes(content)
        with pytest.raises(errors.Invalid) as caught:
            find_cluster(str(file))
        assert "c2VjcmV0" not in "".join(traceback.format_exception(caught.value))
    with pytest.raises(errors.Invalid, match=r"cannot read .*/missing': No such file"):
        find_cluster(str(tmp_path / "missing"))


@pytest.mark.parametrize("text", [STRING, "a:1,2"])
def test_byte_order_marks_are_skipped(text: str, tmp_path: Path) -> None:
    marked, file = f"\ufeff{text}\r\n", tmp_path / "endpoints"
    assert find_cluster(marked) == find_cluster(marked.split(",")) == find_cluster(text)
    for encoding in ("utf-8", "utf-16-le", "utf-16-be"):
        file.write_bytes(marked.encode(encoding))
        assert find_cluster(str(file)) == find_cluster(f"\ufeff{file}") == find_cluster(text)
    file.write_bytes(text.encode("utf-16-le"))
    with pytest.raises(errors.Invalid, match="save it as UTF-8"):
        find_cluster(str(file))


@pytest.mark.parametrize(
    "text", [f"'{STRING}'", f"{STRING}'", f"\u201c{STRING}\u201d", '\ufeff"a:1,b:1"\n', '"/run/endpoints"']
)
def test_errors_name_quotes(text: str, tmp_path: Path) -> None:
    file = tmp_path / "endpoints"
    file.write_text(text, encoding="utf-8")
    for value in (text, str(file)):
        with pytest.raises(errors.Invalid, match="remove the quotes") as caught:
            find_cluster(value)
        assert TOKEN not in "".join(traceback.format_exception(caught.value))
