"""Node addresses, and connection strings: snakepit://[TOKEN@]HOST:PORT[,…][/?key=PUBLIC_KEY | /?ca=FILE].

`proto/testdata/connection_strings.txt` has examples, which the tests of the Rust client check too.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from snakepit.errors import Invalid

_UNIX: Final = "unix:"
_PORT_MAX: Final = 65_535
# `int` raises an exception for thousands of digits.
_DIGITS_MAX: Final = 100
_AUTHORITY: Final = re.compile(r"([\w.-]+|\[[0-9a-fA-F:.]+\]):\d+", re.ASCII)

SCHEME: Final = "snakepit://"
_HINT: Final = "copy the whole line that `snakepit user add` has printed"
_TOKEN: Final = re.compile(r"[A-Za-z0-9._-]+")
_KEY: Final = re.compile(r"[A-Za-z0-9_-]{43}")


def parse_addresses(parts: Iterable[str], *, shown: bool = True) -> list[str]:
    """The addresses as host:port or unix:path. Raises Invalid if one is not an address.

    Without `shown`, the error does not repeat the address.
    """
    return [_parse_address(text, shown=shown) for text in complete(parts)]


def complete(parts: Iterable[str]) -> Iterator[str]:
    """Expand a list of addresses: a bare port inherits the host of the previous address."""
    previous = ""
    for part in parts:
        text = part.strip()
        if text.isdecimal() and previous:
            text = f"{previous.rpartition(':')[0]}:{text}"
        if text:
            previous = text
            yield text


def problem_of(address: str) -> str:
    """Why `address` isn't a valid host:port, or an empty string."""
    host, colon, port = address.rpartition(":")
    if not colon or address.endswith("]"):
        return "it has no port"
    if ":" in host and not (host.startswith("[") and host.endswith("]")):
        return "an IPv6 address needs brackets, for example [::1]:7001"
    if not host or any(character in host for character in "/@ "):
        return "it has no host"
    if not (port.isascii() and port.isdecimal() and len(port) <= _DIGITS_MAX and 0 < int(port) <= _PORT_MAX):
        return f"its port is not 1 to {_PORT_MAX}"
    return ""


def authority_of(address: str) -> str:
    """The HTTP authority, which proxies route by. Unix sockets use `localhost`."""
    is_valid = _AUTHORITY.fullmatch(address) and not address.startswith(_UNIX)
    return address if is_valid else "localhost"


def quote(text: str) -> str:
    """Quote a value for an error message, unless it might contain a token."""
    return "the value" if "@" in text or "sp_" in text else repr(text)


def _parse_address(text: str, *, shown: bool) -> str:
    if text.startswith(_UNIX):
        return text
    address = text.removeprefix("http://").removesuffix("/")
    if text.startswith("https://") or "@" in text:
        problem = "TLS and tokens need a connection string, which begins with snakepit://"
    else:
        problem = problem_of(address)
    if not problem:
        return address
    subject = quote(text) if shown else "the value"
    hint = "write HOST:PORT, for example 127.0.0.1:7001"
    raise Invalid(f"{subject} is not the address of a node: {problem}; {hint}", hint=hint)


@dataclass(frozen=True, slots=True)
class ConnectionString:
    """The parts of a connection string. Parts that are missing are empty."""

    addresses: list[str]
    token: str = field(default="", repr=False)
    # The public key of the cluster's node key.
    key: bytes = b""
    # The path of a file with certificates of authorities.
    ca: str = ""


def parse(text: str) -> ConnectionString:
    """Raises Invalid. The error repeats no part of the text, because each part could be a misplaced token."""
    rest, question_mark, query = text.removeprefix(SCHEME).partition("?")
    token, at, hosts = rest.removesuffix("/").rpartition("@")
    if at and not _TOKEN.fullmatch(token):
        raise _invalid("the token before @ is empty or has a character that no token has")
    # Otherwise, errors would show it, and it would be sent to a name server.
    if re.match(r"sp_[^:,]{44}", hosts):
        raise _invalid("the @ after its token is missing")
    if "/" in hosts:
        raise _invalid("only /?key=… or /?ca=… can follow the addresses")
    addresses = list(complete(hosts.split(",")))
    if not addresses:
        raise _invalid("it has no address")
    for number, address in enumerate(addresses, 1):
        if problem := problem_of(address):
            raise _invalid(f"address {number}: {problem}")
    key, ca = _parse_query(query) if question_mark else (b"", "")
    return ConnectionString(addresses, token, key, ca)


def _parse_query(query: str) -> tuple[bytes, str]:
    name, _, value = query.partition("=")
    if name not in ("key", "ca") or not value or "&" in value:
        raise _invalid("either key=PUBLIC_KEY or ca=FILE must follow the question mark")
    if name == "ca":
        return b"", value
    key = base64.urlsafe_b64decode(f"{value}=") if _KEY.fullmatch(value) else b""
    # The last character has two bits more than the key. They must be zero.
    if base64.urlsafe_b64encode(key).decode() != f"{value}=":
        raise _invalid("its key is damaged or not complete")
    return key, ""


def _invalid(problem: str) -> Invalid:
    return Invalid(f"the connection string is not valid: {problem}; {_HINT}", hint=_HINT)
