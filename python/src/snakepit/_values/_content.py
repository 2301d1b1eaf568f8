"""Results with text, images, audio and files, in the form that MCP clients show to their models."""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from snakepit._stored_paths import keep_stored_path
from snakepit.errors import Invalid

# The only key of the map that is sent. Its value is the list of blocks.
TAG: Final = "__snakepit_content__"

_OCTETS: Final = "application/octet-stream"
# How the files of each type begin.
_SIGNATURES: Final = {
    "image/png": rb"\x89PNG\r\n",
    "image/jpeg": rb"\xff\xd8\xff",
    "image/gif": rb"GIF8[79]a",
    "image/webp": rb"RIFF....WEBP",
    "audio/wav": rb"RIFF....WAVE",
    "audio/mpeg": rb"ID3|\xff[\xe2\xe3\xf2\xf3\xfa\xfb]",
    "audio/ogg": rb"OggS",
    "audio/flac": rb"fLaC",
    "application/pdf": rb"%PDF-",
}

_File = str | os.PathLike[str]
_Bytes = bytes | bytearray | memoryview


class Content:
    """A tool result made of text, images, audio and files: ``Content("A plot", Content.image(png))``.

    Each part is a string, another `Content`, or an MCP content block as a dict. MCP clients receive the
    `blocks`, and Python callers receive a `Content`. If you omit `mime_type`, the constructors detect it from
    the leading bytes or the file name.
    """

    __slots__ = ("blocks",)

    def __init__(self, *parts: str | Content | Mapping[str, Any]) -> None:
        self.blocks: list[dict[str, Any]] = []
        for part in parts:
            if isinstance(part, Content):
                self.blocks += part.blocks
            elif isinstance(part, str):
                self.blocks.append({"type": "text", "text": part})
            elif is_block(part):
                self.blocks.append(dict(part))
            else:
                raise Invalid(
                    f"a part of a Content is a {type(part).__name__}, not a string, a Content or a block",
                    hint="use Content.image, Content.audio, Content.file or Content.resource for data",
                )

    @classmethod
    def image(cls, source: _Bytes | _File, mime_type: str = "") -> Content:
        """Create an image from bytes or a path. Raises Invalid if its MIME type can't be detected."""
        return cls._media("image", source, mime_type)

    @classmethod
    def audio(cls, source: _Bytes | _File, mime_type: str = "") -> Content:
        """Create an audio clip from bytes or a path. Raises Invalid if its MIME type can't be detected."""
        return cls._media("audio", source, mime_type)

    @classmethod
    def resource(cls, uri: str, data: str | _Bytes, mime_type: str = "") -> Content:
        """Create a document from text or bytes. `uri`, such as ``notes://today``, names it for the client."""
        if isinstance(data, str):
            fields = {"mimeType": mime_type or _guess(b"", uri) or "text/plain", "text": data}
        else:
            fields = {"mimeType": mime_type or _guess(bytes(data), uri) or _OCTETS, "blob": _encode(data)}
        return cls({"type": "resource", "resource": {"uri": uri, **fields}})

    @classmethod
    def file(cls, path: _File, mime_type: str = "") -> Content:
        """Load a file as an image, an audio clip or a document, depending on its MIME type."""
        file = Path(path)
        data = file.read_bytes()
        mime_type = mime_type or _guess(data, file.name)
        kind = mime_type.partition("/")[0]
        if kind in ("image", "audio"):
            return cls._media(kind, data, mime_type)
        return cls.resource(file.absolute().as_uri(), _text_or_bytes(data), mime_type)

    @property
    def values(self) -> list[str | bytes]:
        """The text or bytes of each block, or the URI for a resource link."""
        return [_value(block.get("resource", block)) for block in self.blocks]

    def to_dict(self) -> dict[str, Any]:
        """Return the dict that represents this object on the wire."""
        return {TAG: self.blocks}

    def __eq__(self, other: object) -> bool:
        return self.blocks == other.blocks if isinstance(other, Content) else NotImplemented

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        # The data can have megabytes.
        return f"<Content {', '.join(block.get('mimeType', block['type']) for block in self.blocks)}>"

    @classmethod
    def _media(cls, kind: str, source: _Bytes | _File, mime_type: str) -> Content:
        if isinstance(source, (bytes, bytearray, memoryview)):
            data, name = bytes(source), ""
        else:
            data, name = Path(source).read_bytes(), Path(source).name
        mime_type = mime_type or _guess(data, name)
        if not mime_type.startswith(f"{kind}/"):
            raise Invalid(
                f"the {kind} has the type {mime_type}"
                if mime_type
                else f"the type of the {kind} is not known",
                hint=f'specify its type with mime_type="{kind}/…", or use Content.resource',
            )
        return cls({"type": kind, "data": _encode(data), "mimeType": mime_type})


def is_block(value: object) -> bool:
    """Whether a value has the form of a content block."""
    return isinstance(value, Mapping) and isinstance(value.get("type"), str)


def _guess(data: bytes, name: str) -> str:
    """The MIME type of a file; empty if it is not known."""
    # This import takes time, and most workers never need it.
    import mimetypes

    known = (kind for kind, signature in _SIGNATURES.items() if re.match(signature, data, re.DOTALL))
    return next(known, None) or mimetypes.guess_type(name)[0] or ""


def _text_or_bytes(data: bytes) -> str | bytes:
    try:
        return data if b"\0" in data else data.decode()
    except UnicodeDecodeError:
        return data


def _encode(data: _Bytes) -> str:
    return base64.b64encode(data).decode()


def _value(fields: Mapping[str, Any]) -> str | bytes:
    encoded = fields.get("data", fields.get("blob"))
    return str(fields.get("text", fields.get("uri", ""))) if encoded is None else base64.b64decode(encoded)


keep_stored_path(__name__)
