"""Serializes values, and tells which stored values mean the same as a new one.

Stored bytes are shared only if the serializer would store the same today. A loaded value does not show this,
because loading can add something, such as the default of a new field. So the key of a value is the hash of
its bytes before encryption.

Some serializers give other bytes each time. Then the key is the hash of the value as it is loaded. A
checkpoint has a proof of these keys, with which a reader checks that the values are still loaded alike.
"""

from __future__ import annotations

import base64
import hashlib
import io
import os
import pickle
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.checkpoint.serde.encrypted import EncryptedSerializer

# The type and the bytes of a value, before the encryption of an `EncryptedSerializer`.
Plain = tuple[str, bytes]

_PROBE: Final = {"probe": "text"}


class Key(NamedTuple):
    """Identifies the meaning of a value, and has the number of its bytes."""

    digest: bytes
    size: int


class Serializer:
    """A serializer of LangGraph, for one operation."""

    def __init__(self, serde: SerializerProtocol) -> None:
        self._encryption: SerializerProtocol = _Unchanged()
        self._serde = serde
        if isinstance(serde, EncryptedSerializer) and _only_encrypts(type(serde)):
            self._encryption, self._serde = EncryptedSerializer(serde.cipher, _Unchanged()), serde.serde
        self.is_stable = self.to_plain(_PROBE) == self.to_plain(_PROBE)
        self._stored_types: dict[str, str] = {}

    def to_plain(self, value: Any) -> Plain:
        """Serialize a value. Later changes of the value do not change the result."""
        kind, data = self._serde.dumps_typed(value)
        return kind, bytes(data)

    def to_text(self, plain: Plain) -> str:
        """The text to store: `<type>:<Base64>`."""
        kind, data = self._encryption.dumps_typed(plain)
        return f"{kind}:{base64.b64encode(data).decode()}"

    def dumps(self, value: Any) -> str:
        """A value as text."""
        return self.to_text(self.to_plain(value))

    def loads(self, text: str) -> Any:
        """The value of a text."""
        return self._serde.loads_typed(self._decrypt(text))

    def key(self, plain: Plain) -> Key:
        """The key of a new value."""
        if self.is_stable:
            return _key_of_bytes(plain)
        return Key(_fingerprint(self._serde.loads_typed(plain)), len(plain[1]))

    def load_with_key(self, text: str) -> tuple[Any, Key]:
        """The value of a text, and its key. Without a stable serializer, the key needs a proof."""
        plain = self._decrypt(text)
        value = self._serde.loads_typed(plain)
        if plain[0] not in self._stored_types:
            self._stored_types[plain[0]] = self._encryption.dumps_typed((plain[0], b""))[0]
        if not text.startswith(f"{self._stored_types[plain[0]]}:"):
            # It was stored without encryption or with another cipher, so it equals no new value.
            return value, Key(os.urandom(32), len(plain[1]))
        return value, _key_of_bytes(plain) if self.is_stable else Key(_fingerprint(value), len(plain[1]))

    def _decrypt(self, text: str) -> Plain:
        kind, _, data = text.rpartition(":")
        plain: Plain = self._encryption.loads_typed((kind, base64.b64decode(data)))
        return plain


def proof_of(keys: Iterable[Key]) -> str:
    """A hash of keys. It is stored through the serializer, because it reveals something about the values."""
    return hashlib.sha256(b"".join(key.digest for key in keys)).hexdigest()[:32]


class _Unchanged:
    """Lets an `EncryptedSerializer` encrypt what is already serialized."""

    def dumps_typed(self, obj: Any) -> tuple[str, bytes]:
        return obj[0], obj[1]

    def loads_typed(self, data: tuple[str, bytes]) -> Any:
        return data


def _only_encrypts(cls: type[EncryptedSerializer]) -> bool:
    base = EncryptedSerializer
    return cls.dumps_typed is base.dumps_typed and cls.loads_typed is base.loads_typed


def _key_of_bytes(plain: Plain) -> Key:
    return Key(hashlib.sha256(plain[0].encode() + b":" + plain[1]).digest(), len(plain[1]))


class _Describer(pickle.Pickler):
    """Writes the same bytes for equal objects in all processes. These bytes are only hashed."""

    def persistent_id(self, obj: Any) -> Any:
        # The order of a set differs between processes.
        is_set = type(obj) in (set, frozenset)
        return (type(obj).__name__, sorted(map(_fingerprint, obj))) if is_set else None


def _fingerprint(value: Any) -> bytes:
    output = io.BytesIO()
    describer = _Describer(output, protocol=5)
    # Otherwise the bytes would depend on which equal objects are the same object.
    describer.fast = True
    try:
        describer.dump(value)
    except Exception:
        # Objects can refuse with any exception. Such a value is never shared.
        return os.urandom(32)
    return hashlib.sha256(output.getvalue()).digest()
