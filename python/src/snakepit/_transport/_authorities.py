"""The authorities that a client trusts if its connection string names none. Both transports use them."""

from __future__ import annotations

import contextlib
import functools
import os
import re
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import grpc

_CERTIFICATE: Final = re.compile(r"-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]+)-----END CERTIFICATE-----")
# Where systems keep their store. A Python that was built elsewhere may not know the place.
_STORES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)


def public_roots() -> bytes:
    """The authorities of this machine and those of grpcio, in PEM format."""
    names = ("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", "SSL_CERT_FILE", "SSL_CERT_DIR")
    return _public_roots(*(os.environ.get(name, "") for name in names))


@functools.lru_cache(maxsize=4)
def _public_roots(only: str, file: str, folders: str) -> bytes:
    # Whoever sets gRPC's variable wants to trust no others.
    if only and (chosen := _read(only)):
        return chosen.encode()
    bundled = _read(Path(grpc.__file__).parent / "_cython/_credentials/roots.pem")
    found = _CERTIFICATE.findall("\n".join((*_of_machine(file, folders), bundled)))
    contents = dict.fromkeys("".join(content.split()) for content in found)
    return "".join(filter(_is_certificate, map(_pem, contents))).encode()


def _of_machine(file: str, folders: str) -> Iterator[str]:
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
