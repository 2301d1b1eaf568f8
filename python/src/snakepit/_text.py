"""Decodes the text files that users provide, as `proto/src/text.rs` does."""

from __future__ import annotations

import codecs
import os
from pathlib import Path


def decode(content: bytes) -> str:
    """Decode UTF-8, or UTF-16 with a byte order mark, which Windows PowerShell writes. The mark is dropped.

    Raises ValueError if the content is malformed or has a NUL. Unlike a UnicodeDecodeError, the error doesn't
    hold the content, which may be secret.
    """
    is_utf16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = content.decode("utf-16" if is_utf16 else "utf-8-sig")
    except UnicodeDecodeError as error:
        problem = f"it is not valid {error.encoding.upper()}"
    else:
        if "\0" not in text:
            return text
        problem = "it contains a NUL byte, as UTF-16 without a byte order mark does"
    raise ValueError(f"{problem}; save it as UTF-8")


def read_text(path: str | os.PathLike[str]) -> str:
    """Read a file with `decode`."""
    return decode(Path(path).read_bytes())
