"""Removes secrets from output, errors and logs.

Language models count tokens, so a name with "token" in it is often not a secret: `max_tokens`, `pad_token`.
"""

from __future__ import annotations

import re
from typing import Final

_HIDDEN: Final = "***"
# Secrets that have a recognisable form. The first group of each pattern stays visible.
_PATTERNS: Final = (
    re.compile(
        r"(?i)(\bauthorization\\*+[\"']?[ \t]*+[:=][ \t]*+\\*+[\"']?(?:basic|bearer|digest|token)[ \t]++)"
        r"[^\s\"',;\\]++"
    ),
    re.compile(r"(?i)(\bbearer[ \t]++)(?=\S*\d)[\w.~+/=-]{6,}+"),
    re.compile(r"(\bsk-)(?=[A-Za-z_-]{0,40}+\d|\w{12})[\w-]{6,}+"),
    re.compile(r"(\b(?:hf_|gh[oprsu]_|github_pat_|xox[abps]-))[\w-]{10,}+"),
    re.compile(r"(://[^\s:/@\"']*+:)[^\s/@\"']++(?=@)"),
    re.compile(r"(-----BEGIN [A-Z ]{0,20}PRIVATE KEY-----)[^-]++(?=-----END)"),
)
# A name and the separator before its value, on one line. In text that was quoted twice, quotes have
# backslashes. Possessive quantifiers keep the time linear.
_NAMED: Final = re.compile(r"(?<![\w-])([\w-]++)\\*+[\"']?[ \t]*+[:=][ \t]*+")
_SECRET_NAME: Final = re.compile(
    r"(?i)api[_-]?key|pass(?:word|wd|phrase)|secret(?!ar)|token$"
    r"|(?:access|account|auth|encryption|master|private|signing)[_-]?key$"
)
# Names of tokens of language models.
_TEXT_TOKEN: Final = re.compile(
    r"(?i)(?<![a-z])(?:bos|cls|end|eos|first|image|mask|next|pad|per|sep|special|start|stop|unk)[_-]?token$"
)
_VALUE: Final = re.compile(
    r"\"(?:[^\"\\\n]|\\.)*+\"?|'(?:[^'\\\n]|\\.)*+'?|\\++([\"'])(?:(?!\1).)*+\1?|[^\s,;)}\]]+"
)
_NOT_SECRET: Final = re.compile(r"None|null|True|False|true|false|\*\*\*")
_NUMBER: Final = re.compile(r"-?\d+(?:\.\d+)?")
_MAYBE: Final = re.compile(r"(?i)bearer|authorization|key|token|secret|pass|sk-|hf_|gh[oprsu]_|_pat_|xox|://")


def redact(text: str) -> str:
    """Remove passwords, keys and access tokens, which are recognised by their names or forms."""
    if not _MAYBE.search(text):
        return text
    for pattern in _PATTERNS:
        text = pattern.sub(rf"\1{_HIDDEN}", text)
    return _remove_named(text)


def _remove_named(text: str) -> str:
    parts: list[str] = []
    end = 0
    for match in _NAMED.finditer(text):
        # Skip names inside a value that was already removed, and names of other values.
        if match.start() < end or not _SECRET_NAME.search(match[1]):
            continue
        value = _VALUE.match(text, match.end())
        if value is not None and _is_secret(match[1], value[0]):
            parts += (text[end : match.end()], _HIDDEN)
            end = value.end()
    return "".join((*parts, text[end:]))


def _is_secret(name: str, value: str) -> bool:
    if _NOT_SECRET.fullmatch(value):
        return False
    if name.lower().endswith("token"):
        return not (_TEXT_TOKEN.search(name) or _NUMBER.fullmatch(value))
    return True
