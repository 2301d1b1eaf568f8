"""Markers that can be found in compressed files."""

from __future__ import annotations

import ctypes
import ctypes.util
import functools
import hashlib
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

_ZSTD_FRAME = re.compile(re.escape(b"\x28\xb5\x2f\xfd"))
_FRAME_BYTES_MAX = 64 << 20
# Neither words nor hexadecimal ids consist of these.
_LETTERS = "ghjklmnpqrstvwxz"


def mark(name: str) -> str:
    """Markers share no text, so LZ4 leaves the first occurrence in each block as it is."""
    return "".join(_LETTERS[byte % len(_LETTERS)] for byte in hashlib.sha256(name.encode()).digest()[:24])


def in_files(names: Iterable[str], *folders: Path) -> set[str]:
    """The names of the markers of which a file has either half."""
    files = [file for folder in folders for file in folder.rglob("*") if file.is_file()]
    assert files
    data = b"\n".join(part for file in files for part in _with_frames(file.read_bytes().rstrip(b"\0")))
    return {
        name for name in names if any(half.encode() in data for half in (mark(name)[:12], mark(name)[12:]))
    }


@functools.cache
def _zstd() -> ctypes.CDLL:
    library = ctypes.CDLL(ctypes.util.find_library("zstd") or pytest.skip("libzstd is not installed"))
    library.ZSTD_findFrameCompressedSize.restype = library.ZSTD_decompress.restype = ctypes.c_ssize_t
    return library


def _with_frames(data: bytes) -> Iterator[bytes]:
    """The data, and the content of each zstd frame in it: tables, segments, bases and bundles."""
    yield data
    starts = [match.start() for match in _ZSTD_FRAME.finditer(data)]
    out = ctypes.create_string_buffer(_FRAME_BYTES_MAX if starts else 1)
    copy = ctypes.create_string_buffer(data if starts else 1)
    for start in starts:
        frame = ctypes.byref(copy, start)
        if (size := _zstd().ZSTD_findFrameCompressedSize(frame, ctypes.c_size_t(len(data) - start))) > 0:
            length = _zstd().ZSTD_decompress(out, ctypes.c_size_t(len(out)), frame, ctypes.c_size_t(size))
            if length > 0:
                yield from _with_frames(ctypes.string_at(out, length))
