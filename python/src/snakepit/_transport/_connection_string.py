"""Connection strings: snakepit://[TOKEN@]HOST:PORT[,…][/?key=PUBLIC_KEY | /?ca=FILE].

`proto/testdata/connection_strings.txt` has examples, which the tests of the Rust client check too.
"""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass, field
from typing import Final

from snakepit._transport._addresses import complete, problem_of
from snakepit.errors import Invalid

SCHEME: Final = "snakepit://"
_HINT: Final = "copy the whole line that `snakepit user add` has printed"
_TOKEN: Final = re.compile(r"[A-Za-z0-9._-]+")
_KEY: Final = re.compile(r"[A-Za-z0-9_-]{43}")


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
