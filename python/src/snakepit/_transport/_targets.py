"""How a client finds its cluster, and checks that it is the right one."""

from __future__ import annotations

import contextlib
import os
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from snakepit._text import decode
from snakepit._transport import _connection_string
from snakepit._transport._absence import DefaultTargets
from snakepit._transport._certificates import root_certificate, server_name
from snakepit._transport._channels import Tls
from snakepit._transport._connection_string import ConnectionString, parse_addresses, quote
from snakepit.errors import Invalid

# `snakepit login` writes this file.
_LOGIN: Final = "~/.config/snakepit/endpoints"
# The nodes that `snakepit cluster up` starts by default.
_LOCAL_CLUSTER: Final = "127.0.0.1:7001,7002,7003"
# In a pool's worker and its child processes: the address on which their node listens for clients.
_OWN_NODE: Final = "SNAKEPIT_WORKER_NODE_ADDRESS"
_LOOPBACK_OF: Final = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}  # noqa: S104
# Programs on Windows write this character at the beginning of a text.
_BYTE_ORDER_MARK: Final = "\ufeff"
# Files with environment variables keep their quotes, and chat programs add curly ones.
_QUOTES: Final = tuple("\"'`\u201c\u201d\u2018\u2019")


class _Worker:
    """In a fleet's worker, the value of SNAKEPIT_ENDPOINTS with which it has found its cluster."""

    endpoints: str | None = None


def find_own_cluster() -> tuple[list[str], Tls | None]:
    """`find_cluster` for a fleet's worker, whose tools then default to the same cluster."""
    _Worker.endpoints = os.environ.get("SNAKEPIT_ENDPOINTS", "")
    return find_cluster("")


def find_cluster(endpoints: str | Sequence[str]) -> tuple[list[str], Tls | None]:
    """The addresses of nodes, as host:port or unix:path, and how to encrypt connections to them.

    They come from `endpoints`, SNAKEPIT_ENDPOINTS, the user's login, or else the local cluster. Each of these
    has addresses, a connection string, or the path of a file with one of both. Raises Invalid if it is wrong.
    """
    value = endpoints or os.environ.get("SNAKEPIT_ENDPOINTS", "")
    # An empty list is probably a mistake of the program, which must not reach some other cluster.
    if not value and isinstance(endpoints, str):
        value = os.path.expanduser(_LOGIN)
        if not os.path.exists(value):
            return DefaultTargets(_local_addresses()), None
    parts = value.split(",") if isinstance(value, str) else value
    parts = [part.removeprefix(_BYTE_ORDER_MARK) for part in parts]
    text = ",".join(parts).strip()
    if text.startswith("/"):
        return _parse(_read(text).split(","), shown=False)
    return _parse(parts, shown=True)


def is_named(endpoints: str | Sequence[str]) -> bool:
    """Whether the user has chosen a cluster, which may be another one than that of this worker."""
    if not endpoints and os.environ.get("SNAKEPIT_ENDPOINTS", "") == _Worker.endpoints:
        return False
    has_login = os.path.exists(os.path.expanduser(_LOGIN))
    return bool(endpoints or os.environ.get("SNAKEPIT_ENDPOINTS")) or has_login


def _local_addresses() -> list[str]:
    """The node that has started this process, or else the default ports."""
    defaults = parse_addresses(_LOCAL_CLUSTER.split(","))
    host, _, port = os.environ.get(_OWN_NODE, "").rpartition(":")
    if not host:
        return defaults
    own = f"{_LOOPBACK_OF.get(host, host)}:{port}"
    # On the default ports, even the first request can fail over.
    others = [address for address in defaults if address != own] if own in defaults else []
    return [own, *others]


def _parse(parts: Sequence[str], *, shown: bool) -> tuple[list[str], Tls | None]:
    # A program may have split a connection string at its commas.
    text = ",".join(parts).strip()
    try:
        if not text.startswith(_connection_string.SCHEME):
            return parse_addresses(parts, shown=shown), None
        string = _connection_string.parse(text)
    except Invalid:
        if not text.startswith(_QUOTES) and not text.endswith(_QUOTES):
            raise
        problem, hint = "it begins or ends with a quote", "remove the quotes"
        raise Invalid(f"the connection string is not valid: {problem}; {hint}", hint=hint) from None
    return string.addresses, _tls(string)


def _tls(string: ConnectionString) -> Tls | None:
    if string.key:
        root = ssl.DER_cert_to_PEM_cert(root_certificate(string.key))
        return Tls(string.token, root.encode(), server_name(string.key))
    if string.ca:
        return Tls(string.token, _read_certificates(string.ca))
    return Tls(string.token) if string.token else None


def _read_certificates(path: str) -> bytes:
    try:
        content = Path(path).read_bytes()
        # PEM allows any bytes between its blocks, so a file that is not text stays as it is.
        with contextlib.suppress(ValueError):
            content = decode(content).encode()
        # Checks the file. gRPC would report a wrong one as a failed connection.
        # With the newline, an empty file gets the same error as any other without a certificate.
        pem = content.decode("ascii", errors="ignore") + "\n"
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem)
        return content
    except OSError as error:
        raise Invalid(f"cannot read certificates from {quote(path)}: {error.strerror}") from None
    except ValueError:
        raise Invalid(f"cannot read certificates from {quote(path)}: it is not a path") from None


def _read(path: str) -> str:
    try:
        content = Path(path).read_bytes()
    except OSError as error:
        raise Invalid(f"cannot read {quote(path)}: {error.strerror}") from None
    except ValueError:
        raise Invalid(f"cannot read {quote(path)}: it is not a path") from None
    try:
        return decode(content)
    except ValueError as error:
        raise Invalid(f"cannot read {quote(path)}: {error}", hint="save it as UTF-8") from None
