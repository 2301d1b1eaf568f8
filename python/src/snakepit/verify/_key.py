"""The public key of a cluster, which verifies the signatures of checkpoints."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from ._documents import from_base64
from ._fault import Fault, Unusable
from ._note import Note, is_name

ED25519: Final = b"\x01"

_HINT: Final = "a key is <name>+<id>+<base64>, as you received it from the cluster's administrators"


@dataclass(frozen=True, slots=True)
class Key:
    """A public key."""

    name: str
    key_id: bytes
    public: bytes

    def has_signed(self, note: Note, label: str) -> bool:
        """Whether the key has signed. Raises Fault for a wrong signature, Unusable if it can't be checked."""
        try:
            from cryptography.exceptions import InvalidSignature
            from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
        except ImportError as error:
            raise Unusable(
                f"signatures cannot be checked: {error}",
                "pip install 'cryptography>=42', or omit --key to skip the signature check",
            ) from error
        signatures = [
            signature
            for signature in note.signatures
            if (signature.name, signature.key_id) == (self.name, self.key_id)
        ]
        public = Ed25519PublicKey.from_public_bytes(self.public)
        for signature in signatures:
            try:
                public.verify(signature.signature, note.text)
            except InvalidSignature:
                raise Fault(
                    f"the signature of {self.name} on {label} is wrong",
                    "the checkpoint was changed: get a new copy, and keep this one",
                ) from None
        return bool(signatures)


def signer(keys: Sequence[Key], note: Note, label: str) -> str:
    """The name of the first key that has signed a note. Raises Fault if none has."""
    for key in keys:
        if key.has_signed(note, label):
            return key.name
    raise Fault(
        f"{label} is not signed by {' or '.join(key.name for key in keys)}",
        "check that this is the cluster's key; if it was rotated, pass --key for each one",
    )


def read(text: str) -> Key:
    """Read a key. Raises Unusable."""
    name, _, rest = text.strip().partition("+")
    key_id, _, encoded = rest.partition("+")
    data = from_base64(encoded)
    if not is_name(name) or not name.isprintable() or data is None:
        raise Unusable("the key cannot be read", _HINT)
    if len(data) != 33 or data[:1] != ED25519:
        raise Unusable("the key is not an Ed25519 key", _HINT)
    expected_id = sha256(name.encode() + b"\n" + data).digest()[:4]
    if key_id != expected_id.hex():
        raise Unusable(
            f"the key has the id {key_id[:16]!r}, but its bytes have the id {expected_id.hex()}", _HINT
        )
    return Key(name, expected_id, data[1:])
