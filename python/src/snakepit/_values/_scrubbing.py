"""Cleans the error messages and the output of workflows, in which libraries may quote a request."""

from __future__ import annotations

import re
from typing import Final

from snakepit._own_code import is_own
from snakepit._values._known_secrets import HIDDEN, hide
from snakepit._values._redaction import URL_PASSWORD, keeping_json, redact, redact_message, redact_strictly

# How libraries quote a request in their messages. The first group stays.
_ECHOES: Final = (
    # HTTP clients
    re.compile(r"(?i)(url[:= ]++(?:URL\()?[\"']?[^\s?\"']{0,2000}+\?)[^\s\"']++"),
    re.compile(
        r"((?:Redirect location:|control characters\.|were found for) ([\"'])[^\n?\"']*+\?)(?:(?!\2).)++"
    ),
    re.compile(r"(Header part ).*"),
    re.compile(r"(header value:? )b?[\"'].*"),
    re.compile(r"(, headers=<CIMultiDictProxy\()(?:(?!\)>).)*+"),
    # pydantic
    re.compile(r"(?s)(, input_value=).{0,200}?(?=, input_type=)"),
    re.compile(r"('msg': .{0,300}?, 'input': ).*"),
    # jsonschema and pymongo
    re.compile(r"(\n([ |]*+)On instance.*+\n\2 {4}).*+(?:\n\2 {4}.*+)*+"),
    re.compile(r"(, full error: (?:(?!, full error: |'op': ).)*+'op': ).*"),
    # SQLAlchemy and Postgres
    re.compile(r"(?m)(\[parameters: |Failing row contains ).*?(?=\]?$)"),
    re.compile(r"(\n[ |]*+LINE \d+: ).*+(?=\n[ |]*+\^)"),
    # redis
    re.compile(r"(?s)(Command # \d++ \(\w++ )(?:(?!Command # ).)+?(?=\) of pipeline)"),
)
# Retry loops quote these in a message of their own, after the `except` block has ended.
_COMMANDS: Final = (
    re.compile(r"(CalledProcessError\(-?\d++, |TimeoutExpired\()[\[(\"'].*"),
    re.compile(
        r"(?s)(Command '(?:[\[(][^\s,]{0,300}+, |[\w./-]++ |(?!(?:\['?)?[\w./-]++'[\] ])))"
        r"(?:(?!Command ').)+?(?=\]?' (?:returned non-zero|timed out|died with))"
    ),
    # Since Python 3.15, this message has the command's `repr`.
    re.compile(
        r"(?s)(Command (?=[\[(\"]|b[\"'])(?:[\[(][^\s,]{0,300}+, |\"[\w./-]++ |(?!\[?b?'[\w./-]++')))"
        r"(?:(?!Command (?:[\[(\"]|b[\"'])).)+?(?=[\]\"]? returned non-zero)"
    ),
)


def scrub(text: str, error: BaseException | None = None) -> str:
    """A message or a traceback without secrets and quoted requests. Pass `error` if it is its message."""
    return keeping_json(lambda part: _scrub(part, error), text)


def scrub_job_error(text: str, error: BaseException | None = None) -> str:
    """The same for a job's error, which also loses the remarks about a secret."""
    return keeping_json(lambda part: redact_strictly(redact(_scrub(part, error))), text)


def _may_quote_library(error: BaseException | None) -> bool:
    if error is None or error.__cause__ is not None or error.__context__ is not None:
        return True
    # A subclass of a library's exception may inherit its message.
    bases = [base.__module__ for base in type(error).__mro__[1:] if base.__module__ != "builtins"]
    return not all(map(is_own, [type(error).__module__, *bases]))


def _scrub(text: str, error: BaseException | None) -> str:
    # A pattern could remove a part of a secret, and leave the rest unrecognisable.
    text = hide(text)
    for pattern in (URL_PASSWORD, *(_ECHOES if _may_quote_library(error) else ()), *_COMMANDS):
        text = pattern.sub(rf"\1{HIDDEN}", text)
    return redact_message(text)
