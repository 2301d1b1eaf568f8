"""The root certificates that a client trusts: the cluster's own, or else the public CAs."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import os
import re
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import grpc

_CERTIFICATE: Final = re.compile(r"-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]+)-----END CERTIFICATE-----")
# Common locations of the system's trust store. A Python built elsewhere may not know the right one.
_STORES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)

# The DER fragments of a root certificate. The headers of the certificate and its signed part:
# version 3, serial number 1, algorithm Ed25519.
_START: Final = bytes.fromhex("3081ee 3081e1 a003020102 020101 300506032b6570")
# A name that consists of a common name with 25 characters, for the issuer and for the subject.
_NAME: Final = bytes.fromhex("3024 3122 3020 0603550403 0c19")
# Valid from 1975 to 4096, so that wrong clocks do no harm.
_VALIDITY: Final = b"\x30\x20\x17\x0d750101000000Z\x18\x0f40960101000000Z"
# An Ed25519 key.
_KEY: Final = bytes.fromhex("302a 300506032b6570 032100")
# Extensions: a CA whose key signs certificates, with an 8-byte key id.
_EXTENSIONS: Final = bytes.fromhex(
    "a336 3034 300f0603551d130101ff040530030101ff 300e0603551d0f0101ff040403020204 30110603551d0e040a0408"
)
# The algorithm Ed25519, and the empty signature.
_END: Final = bytes.fromhex("300506032b6570 030100")


def public_roots() -> bytes:
    """The system's CA certificates and those bundled with grpcio, in PEM format."""
    names = ("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", "SSL_CERT_FILE", "SSL_CERT_DIR")
    return _public_roots(*(os.environ.get(name, "") for name in names))


@functools.lru_cache(maxsize=4)
def _public_roots(only: str, file: str, folders: str) -> bytes:
    # gRPC's own variable overrides all other sources.
    if only and (chosen := _read(only)):
        return chosen.encode()
    bundled = _read(Path(grpc.__file__).parent / "_cython/_credentials/roots.pem")
    found = _CERTIFICATE.findall("\n".join((*_system_roots(file, folders), bundled)))
    contents = dict.fromkeys("".join(content.split()) for content in found)
    return "".join(filter(_is_certificate, map(_pem, contents))).encode()


def _system_roots(file: str, folders: str) -> Iterator[str]:
    if file or folders:
        files, places = [file], folders.split(os.pathsep)
    else:
        defaults = ssl.get_default_verify_paths()
        files, places = [defaults.openssl_cafile, *_STORES], [defaults.openssl_capath]
        if os.name == "nt":
            yield from map(ssl.DER_cert_to_PEM_cert, ssl.create_default_context().get_ca_certs(True))
    yield from map(_read, filter(None, files))
    for place in filter(None, places):
        with contextlib.suppress(OSError):
            yield from map(_read, sorted(filter(Path.is_file, Path(place).iterdir())))


def _read(path: str | Path) -> str:
    try:
        # Only comments can have other characters.
        return Path(path).read_text(encoding="ascii", errors="ignore")
    except OSError:
        return ""


def _pem(content: str) -> str:
    lines = "\n".join(content[start : start + 64] for start in range(0, len(content), 64))
    return f"-----BEGIN CERTIFICATE-----\n{lines}\n-----END CERTIFICATE-----\n"


def _is_certificate(text: str) -> bool:
    """OpenSSL stops at a damaged certificate, which would hide all later ones."""
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except ssl.SSLError:
        return False
    return True


def root_certificate(public_key: bytes) -> bytes:
    """A cluster's root certificate in DER format, built from the public half of its node key.

    gRPC only accepts certificates as roots, but uses nothing except their name and key, so the signature is
    empty. `proto/src/transport/root_certificate.rs` writes the same bytes.
    """
    name = server_name(public_key).encode()
    key_id = hashlib.sha256(public_key).digest()[:8]
    signed = (_NAME, name, _VALIDITY, _NAME, name, _KEY, public_key, _EXTENSIONS, key_id)
    return b"".join((_START, *signed, _END))


def server_name(public_key: bytes) -> str:
    """The name in the certificates that the node key signs."""
    return f"{hashlib.sha256(public_key).hexdigest()[:16]}.snakepit"
