"""The only code that reads the text of an error of a node, of gRPC or of OpenSSL.

Trailers come first, and `_status` reads them. The text decides where there are none: in stored errors, in
refusals inside a response, and in the errors of Elixir's server, gRPC and OpenSSL.
"""

from __future__ import annotations

import re
from typing import Final

# Stands between a message and its hint.
HINT: Final = "; hint: "

# The size and the limit of a message that is too large, in the texts of gRPC and tonic.
_TOO_LARGE: Final = r"larger than max \((\d+) vs\. (\d+)\)|too large: found (\d+) bytes, the limit is: (\d+)"
_OTHER_CERTIFICATE: Final = (
    "CERTIFICATE_VERIFY_FAILED|certificate signature failure|Hostname Verification Check failed"
    "|is not in peer certificate"
)


def split_hint(text: str, separator: str = HINT) -> tuple[str, str | None]:
    """The message and the hint. Separators before the last one belong to what the message quotes."""
    message, found, hint = text.rpartition(separator)
    return (message, hint or None) if found else (text, None)


def missing(text: str) -> str:
    """What was not found: `variable`, `session` or `program`; empty for other things."""
    lower = text.lower()
    # Quoted names, and the known names in a hint, say nothing about what is missing.
    words = re.sub(r'"(?:\\.|[^"\\])*"', "", split_hint(lower)[0])
    named = _find(r"\b(variable|session|program)\b", words)
    return _find(r"\b(variable|session|program) not found", lower) or named


def size_limit(text: str) -> str:
    """The setting whose limit a value exceeds, in a refusal inside a response; otherwise empty."""
    return _find(r"bytes, the limit (\w+_bytes_max) is \d+; hint: [^;]*$", text)


def refusal_kind(text: str) -> str:
    """The kind of a refusal inside a response."""
    lower = text.lower()
    if "not found" in lower:
        return "not_found"
    if "version" in lower and ("mismatch" in lower or "expected" in lower or "current" in lower):
        return "conflict"
    if "denied" in lower or "not permitted" in lower:
        return "denied"
    return "refused" if "locked" in lower else "invalid"


def exception_of_tool(text: str) -> tuple[str, str]:
    """The type and the message of an exception in a recorded stream, or of one with a very long type."""
    kind, colon, message = text.partition(": ")
    return (kind, message) if colon and kind.replace(".", "_").isidentifier() else ("ToolError", text)


def ttl_limits_s(text: str) -> tuple[int, int] | None:
    """The shortest and the longest time to live of the cluster, in its stored refusal of another one."""
    match = re.match(r"the ttl is \d+ ms, it must be (\d+) to (\d+) ms", text)
    return None if match is None else (-(-int(match[1]) // 1000), int(match[2]) // 1000)


def is_older_protocol(text: str) -> bool:
    """Whether a node of 0.10.0 has refused a worker that has workflows."""
    return "the worker uses protocol version 2, the node 1" in text


def is_erased(text: str) -> bool:
    """Whether a request was refused because the subject of its session was erased."""
    return re.search("the values of .+ were erased", text) is not None


def too_large(text: str) -> tuple[str, str, bool] | None:
    """The size of a message that is too large, the limit, and whether it was a response."""
    if match := re.search(_TOO_LARGE, text):
        is_response = re.search("CLIENT: Received|SERVER: Sent|encoded message", text) is not None
        return match[1] or match[3], match[2] or match[4], is_response
    return None


def for_timeout(text: str) -> str:
    """The text for a time limit that has passed. Nodes say "deadline", but programs set `timeout_s`."""
    if text.lower() == "deadline exceeded":
        return f"the request timed out{HINT}set a longer timeout_s"
    return text.replace("set a longer deadline", "set a longer timeout_s")


def was_not_connected(text: str) -> bool:
    """Whether gRPC had no connection, and so has sent no request."""
    return text.lower().startswith(("failed to connect", "errors resolving", "dns resolution failed"))


def is_connection_refused(text: str) -> bool:
    """Whether nothing listens at the address."""
    return "connection refused" in text.lower()


def is_port_in_use(output: str) -> bool:
    """Whether a node did not start because another process has its port."""
    return "is in use" in output


def certificate_problem(text: str) -> tuple[str, str] | None:
    """Why a certificate was refused: that the time is outside its validity, and OpenSSL's reason."""
    if not re.search(_OTHER_CERTIFICATE, text):
        return None
    reason = _find(r"(?:certificate verify failed|CERTIFICATE_VERIFY_FAILED): ([\w ,-]*\w)", text)
    return _find("certificate (is not yet valid|has expired)", text), reason


def _find(pattern: str, text: str) -> str:
    match = re.search(pattern, text)
    return match[1] if match else ""
