"""The notation for addresses of nodes."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from snakepit.errors import Invalid

_UNIX: Final = "unix:"
_PORT_MAX: Final = 65_535
# `int` raises an exception for thousands of digits.
_DIGITS_MAX: Final = 100
_AUTHORITY: Final = re.compile(r"([\w.-]+|\[[0-9a-fA-F:.]+\]):\d+", re.ASCII)


def parse_addresses(parts: Iterable[str], *, shown: bool = True) -> list[str]:
    """The addresses as host:port or unix:path. Raises Invalid if one is not an address.

    Without `shown`, the error does not repeat the address.
    """
    return [_parse(text, shown=shown) for text in complete(parts)]


def complete(parts: Iterable[str]) -> Iterator[str]:
    """The addresses in a list. One that is only a port gets the host of the previous one."""
    previous = ""
    for part in parts:
        text = part.strip()
        if text.isdecimal() and previous:
            text = f"{previous.rpartition(':')[0]}:{text}"
        if text:
            previous = text
            yield text


def problem_of(address: str) -> str:
    """Why a text is not host:port; empty if it is."""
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
    """The name by which proxies choose the service. HTTP has none for the path of a Unix socket."""
    is_valid = _AUTHORITY.fullmatch(address) and not address.startswith(_UNIX)
    return address if is_valid else "localhost"


def quote(text: str) -> str:
    """A wrong value for an error message. It is left out if it could contain a token."""
    return "the value" if "@" in text or "sp_" in text else repr(text)


def _parse(text: str, *, shown: bool) -> str:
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
