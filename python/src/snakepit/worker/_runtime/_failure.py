"""Reports why a worker process ends: a traceback, then one line that the node shows to users.

Does not import protobuf or grpc, because they may be the cause.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
from typing import Final

from snakepit import _hidden_modules
from snakepit._values._redaction import redact
from snakepit.errors import SnakepitError
from snakepit.worker._runtime._code import RELEASE
from snakepit.worker._runtime._tracebacks import format_error

# The node searches for the last line that begins with this text; see node/pool/src/problem.rs.
MARK: Final = "CRITICAL snakepit.worker: "
_REQUIREMENT: Final = re.compile(r"protobuf\b[^;]*")


def report(error: BaseException) -> None:
    """Write the reason why this process ends to standard error."""
    # The message of our own errors is enough. A syntax error has no frame, but its message has the location.
    is_complete = isinstance(error, SyntaxError)
    lines = [] if isinstance(error, SnakepitError) else format_error(error, keep_all_if_ours=not is_complete)
    text = "".join(lines)
    reason = describe_reason(error)
    hint = suggest_hint(error)
    summary = f"{reason}; hint: {hint}" if hint else reason
    sys.stderr.write(redact(f"{text}{MARK}{summary}") + "\n")
    sys.stderr.flush()


def describe_reason(error: BaseException) -> str:
    """The exception's type and the first line of its message; for our own errors, only the message."""
    text = "the message cannot be read"
    with contextlib.suppress(Exception):
        text = str(error)
    text = next((line.strip() for line in text.splitlines() if line.strip()), "")
    if isinstance(error, SnakepitError) and text:
        return text
    kind = type(error)
    name = kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"
    return f"{name}: {text}" if text else name


def suggest_hint(error: BaseException) -> str:
    """A hint to solve the problem; empty if only the adapter's author can know."""
    if isinstance(error, SnakepitError):
        return error.hint
    if hint := _hidden_modules.explain(error):
        return hint
    pip = f"{sys.executable} -m pip install"
    if type(error).__module__.startswith("google.protobuf"):
        return f"{pip} '{_protobuf()}'"
    if isinstance(error, ImportError) and error.name == "typing_extensions" and os.environ.get(RELEASE):
        return "the node's grpcio needs a newer typing-extensions; upgrade that in the project's lock"
    if isinstance(error, ModuleNotFoundError) and os.environ.get(RELEASE):
        if type(error).__name__ == "PackageNotFoundError":
            return "add the dependency to pyproject.toml, or a static `version` if it is the project itself"
        return (
            "add the dependency to the file that lists your others, pyproject.toml or requirements.txt, "
            "or check `snakepit deploy --dry-run` for a file that was left out; "
            "if it is your own package in a folder such as lib, set env.PYTHONPATH = 'lib' in [tool.snakepit]"
        )
    if isinstance(error, ModuleNotFoundError):
        return f"install the package that has it with `{pip} …`, or correct the import"
    return ""


def _protobuf() -> str:
    """The protobuf versions that this package requires, in the syntax of pip."""
    # Loads many modules.
    from importlib import metadata

    with contextlib.suppress(metadata.PackageNotFoundError):
        for requirement in metadata.requires("snakepit-cluster") or ():
            if match := _REQUIREMENT.match(requirement):
                return match[0].strip()
    return "protobuf"
