"""The only code that reads the text of an error of a node, of gRPC or of OpenSSL.

Trailers come first, and `_status` reads them. The text decides where there are none: older nodes do not send
all of them, stored errors have none, and gRPC and OpenSSL report only text.
"""

from __future__ import annotations

import re
from typing import Final

# Stands between a message and its hint.
HINT: Final = "; hint: "

# How nodes say that a limit is reached. A call that is bound to one busy worker is not among these, because
# its pool is set to fail fast.
_LIMITS: Final = {
    "queue_max": r"^the queue of pool \S+ is full",
    "queue_timeout_ms": r"^no worker of pool \S+ was free within|^the workers of pool \S+ are still starting",
    "concurrent_requests_max": r"^this node already serves \d+ requests",
    **{
        name: name
        for name in ("value_bytes_max", "change_bytes_max", "message_bytes_max", "batch_variables_max")
    },
}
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


def is_deadline(reason: str) -> bool:
    """Whether an older node gives this reason when it cancels a call at its deadline."""
    return reason == "the deadline has passed"


def has_no_fleets(text: str) -> bool:
    """Whether a node before 0.9.0 has refused a fleet's worker, because it only knows offers."""
    return "the hello has no offer" in text


def missing(text: str) -> str:
    """What was not found: `variable`, `session` or `program`; empty for other things."""
    lower = text.lower()
    # Quoted names, and the known names in a hint, say nothing about what is missing.
    words = re.sub(r'"(?:\\.|[^"\\])*"', "", split_hint(lower)[0])
    named = _find(r"\b(variable|session|program)\b", words)
    return _find(r"\b(variable|session|program) not found", lower) or named


def limit(text: str) -> str:
    """The setting whose limit is reached, if clients react to it; otherwise empty."""
    return next((name for name, pattern in _LIMITS.items() if re.search(pattern, text)), "")


def size_limit(text: str) -> str:
    """The setting whose limit a value exceeds, in a refusal inside a response; otherwise empty."""
    return _find(r"bytes, the limit (\w+_bytes_max) is \d+; hint: [^;]*$", text)


def retry_after_ms(text: str) -> str:
    """The time until a circuit closes; empty if it is not known."""
    return _find(r"\bretry after (\d+) ms", text)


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
    """The type and the message of an exception in a streaming tool."""
    kind, colon, message = text.partition(": ")
    return (kind, message) if colon and kind.replace(".", "_").isidentifier() else ("ToolError", text)


def ttl_limits_s(text: str) -> tuple[int, int] | None:
    """The shortest and the longest time to live of the cluster, in its stored refusal of another one."""
    match = re.match(r"the ttl is \d+ ms, it must be (\d+) to (\d+) ms", text)
    return None if match is None else (-(-int(match[1]) // 1000), int(match[2]) // 1000)


def after_position(text: str) -> str:
    """The position at which a watch has fallen behind; empty if it is not known."""
    return _find(r"(\d+)\D*$", text)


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
