"""The root certificate of a cluster, made from the public key of its node key.

gRPC accepts only certificates as roots, but uses only the name and the key in them. So the client writes this
certificate itself, with an empty signature. `proto/src/transport/root_certificate.rs` writes the same bytes.
"""

from __future__ import annotations

import hashlib
from typing import Final

# The certificate and its signed part: version 3, serial number 1, algorithm Ed25519.
_START: Final = bytes.fromhex("3081ee 3081e1 a003020102 020101 300506032b6570")
# A name that consists of a common name with 25 characters, for the issuer and for the subject.
_NAME: Final = bytes.fromhex("3024 3122 3020 0603550403 0c19")
# Valid from 1975 to 4096, so that wrong clocks do no harm.
_VALIDITY: Final = b"\x30\x20\x17\x0d750101000000Z\x18\x0f40960101000000Z"
# An Ed25519 key.
_KEY: Final = bytes.fromhex("302a 300506032b6570 032100")
# Extensions: an authority, whose key signs certificates, and has an id of 8 bytes.
_EXTENSIONS: Final = bytes.fromhex(
    "a336 3034 300f0603551d130101ff040530030101ff 300e0603551d0f0101ff040403020204 30110603551d0e040a0408"
)
# The algorithm Ed25519, and the empty signature.
_END: Final = bytes.fromhex("300506032b6570 030100")


def root_certificate(public_key: bytes) -> bytes:
    """The certificate in DER format."""
    name = server_name(public_key).encode()
    key_id = hashlib.sha256(public_key).digest()[:8]
    signed = (_NAME, name, _VALIDITY, _NAME, name, _KEY, public_key, _EXTENSIONS, key_id)
    return b"".join((_START, *signed, _END))


def server_name(public_key: bytes) -> str:
    """The name in the certificates that the node key signs."""
    return f"{hashlib.sha256(public_key).hexdigest()[:16]}.snakepit"
