"""Each reader of users' files accepts what editors and shells write."""

from __future__ import annotations

import json
import ssl
from pathlib import Path

import pytest

import snakepit
from snakepit._local._project import read_project
from snakepit._text import decode
from snakepit._transport._targets import find_cluster
from tests.support.authority import Authority


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_files_from_windows_are_read(encoding: str, tmp_path: Path) -> None:
    def save(name: str, text: str) -> Path:
        (tmp_path / name).write_bytes(f"\ufeff{text}".replace("\n", "\r\n").encode(encoding))
        return tmp_path / name

    document = {"format": 1, "session_id": "é😀"}
    assert (
        snakepit.read_document(save("s.json", json.dumps(document, ensure_ascii=False, indent=2))) == document
    )
    manifest = save("pyproject.toml", '[project]\nname = "shop"\n[tool.snakepit]\nadapter = "tools"\n')
    assert read_project(manifest).settings["adapter"] == "tools"
    certificate = Authority().certificate().decode()
    _, tls = find_cluster(f"snakepit://a:1/?ca={save('ca.pem', certificate)}")
    assert tls is not None
    assert tls.roots is not None
    assert ssl.PEM_cert_to_DER_cert(tls.roots.decode()) == ssl.PEM_cert_to_DER_cert(certificate)


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ("sécret".encode("cp1252"), "not valid UTF-8"),
        ("secret".encode("utf-16")[:-1], "not valid UTF-16"),
        ("secret".encode("utf-16-le"), "NUL"),
        ("secret".encode("utf-32"), "NUL"),
    ],
)
def test_an_error_names_the_cause_but_not_the_content(content: bytes, cause: str) -> None:
    with pytest.raises(ValueError, match=cause) as caught:
        decode(content)
    assert "cret" not in repr(caught.value)
    assert caught.value.__context__ is None
