"""Removes secrets from output, errors, logs and journals.

Language models count tokens, so a name with "token" in it is often not a secret: `max_tokens`, `pad_token`.
"""

from __future__ import annotations

import functools
import json
import re
from collections.abc import Callable
from typing import Any, Final

from snakepit._values._known_secrets import HIDDEN, hide

# A password in a URL extends to the last @ before the host.
_UP_TO_HOST: Final = r"(?:@[^\s/@\"'?,;]*+(?=@))*+(?=@)"
URL_PASSWORD: Final = re.compile(r"(://[^\s:/@\"']*+:)[^\s/@\"']++" + _UP_TO_HOST)
# Secrets that have a recognisable form. The first group of each pattern stays visible.
# A pattern is only tried on text that has one of its lowercase words, which are much faster to look for.
_PATTERNS: Final = {
    re.compile(
        r"(?i)(\bauthorization\\*+[\"']?[ \t]*+[:=][ \t]*+\\*+[\"']?(?:basic|bearer|digest|token)[ \t]++)"
        r"[^\s\"',;\\]++"
    ): ("author",),
    re.compile(r"(?i)(\bbearer[ \t]++)(?=\S*\d)[\w.~+/=-]{6,}+"): ("bearer",),
    re.compile(r"(\bsk-)(?=[A-Za-z_-]{0,40}+\d|\w{12})[\w-]{6,}+"): ("sk-",),
    re.compile(
        r"(\b(?:hf_|gh[oprsu]_|github_pat_|xox[abps]-|[rs]k_(?:live|test)_|whsec_|AIza))[\w-]{10,}+"
    ): ("_", "xox", "aiza"),
    # JSON Web Tokens, and the URLs of webhooks.
    re.compile(r"((?<![\w-])eyJ)[\w-]{8,}+\.[\w-]{8,}+\.[\w-]++"): ("eyj",),
    re.compile(r"(://(?:hooks\.slack\.com/|discord\.com/api/webhooks/|api\.telegram\.org/bot))[\w/:-]++"): (
        "://",
    ),
    re.compile(r"(/bot\d++(?::|%3A))[\w-]{20,}+"): ("/bot",),
    URL_PASSWORD: ("@",),
    re.compile(r"(-----BEGIN [A-Z ]{0,20}PRIVATE KEY-----)[^-…]++(?=-----END|…)"): ("-----",),
}
# With likely secrets, which ordinary text can resemble.
_STRICT_PATTERNS: Final = _PATTERNS | {
    # A password with a slash, unless it begins like a port.
    re.compile(r"(://[^\s:/@\"'\[]*+:)(?!\d++[/?#,])(?:(?!://)[^\s@\"'])++" + _UP_TO_HOST): ("@",),
    re.compile(r"(?i)(\bauthorization[\"']: [\"'](?:\w++ )?+)[^\n\"'\\]++"): ("author",),
    re.compile(r"(?i)([?&](?:key|appid|auth|sig|(?:x-amz-|x-goog-)?signature)=)[^\s&#\"'\\)]++"): ("=",),
    re.compile(r"(?i)(\bcookie\\*+[\"']?:[ \t]*+\\*+[\"']?)[\w.-]++=[^\n\"'\\]++"): ("cook",),
    re.compile(r"(\b(?:http|ws)s?://)[^\s/?#@\"']++(?=@)"): ("@",),
    re.compile(r"(?im)((?:^|;) *+pwd *+=)(?:\{(?:[^}\n]|\}\})*+\}?|[^;\n\"']++)"): ("pwd",),
}
# A name and the separator before its value, on one line. In text that was quoted twice, quotes have
# backslashes. Possessive quantifiers keep the time linear.
_NAMED: Final = re.compile(r"(?<![\w-])([\w-]++)\\*+[\"']?[ \t]*+[:=][ \t]*+")
_SECRET_NAME: Final = re.compile(
    r"(?i)api[_-]?key|pass(?:word|wd|phrase)|secret(?!ar)|token$"
    r"|(?:access|account|auth|encryption|master|private|signing)[_-]?key$"
)
# Lowercase text needs this to have a value with one of those names, or a generated key. It is a quick test.
_MAYBE_NAMED: Final = re.compile(r"(?:key|pass|secret|token)(?:[^\s:=]{100}|[^\s:=]*+[ \t]*+[:=])")
# An option of a command line, which may be printed as a list, and the separator before its value.
_OPTION: Final = re.compile(r"(?<![\w-])(--[\w-]++)(?:[\"'], (?=[\"'][^-])| (?=[^\s-]\S{0,200}?\d))")
# In text, these are ordinary words. As keys, they name credentials.
_SECRET_KEY: Final = re.compile(
    r"(?i)(?<![a-z])(?:auth|authorization|bearer|cookies?|credentials?|jwt|pwd)$|^(?:x|ocp)-.*-key$"
    r"|(?<!first)(?<!second)(?<!ward)[_-]pass$"
)
# Keys that only refer to a secret. Vault's `secret_id` is one itself.
_REFERENCE: Final = re.compile(
    r"(?:[_-]|(?<=[a-z])(?=[A-Z]))(?i:name|arn|(?<!secret)(?<!secret[_-])id|version|length|days|seconds)$"
)
_FILE_KEY_NAME: Final = re.compile(
    r"(?i)(?:.*(?:file|s3|blob|storage|upload|image|document|source|src|dest|destination|target|put)_?)?key"
)
_FILE_KEY: Final = re.compile(r"[\w ./=:()-]+\.[a-z][a-z\d]{1,6}|[a-z_-]{4,}+/[a-z\d/_.=-]++")
# Such as `secrets.read`. On its own, a list of two roles isn't a name and a value.
_ROLE: Final = re.compile(
    r"(?i)[\w.-]{1,80}[._-](?![a-z]*(?:key|token|secret|pass|pwd|auth|cookie|cred|jwt|bearer))[a-z]+"
)
# Any other `…_key` is a secret if its value looks generated.
_KEY_NAME: Final = re.compile(
    r"(?i)(?!.*(?:cache|foreign|idempotency|object|partition|primary|public|sort)).*key"
)
_GENERATED: Final = re.compile(r"(?<![^\W_])(?=[A-Za-z]*+\d)(?=\d*+[A-Za-z])[^\W_]{16}", re.ASCII)
# Names of tokens of language models.
_TEXT_TOKEN: Final = re.compile(
    r"(?i)(?<![a-z])(?:bos|cls|end|eos|first|image|mask|next|pad|per|sep|special|start|stop|unk)[_-]?token$"
)
_VALUE: Final = re.compile(
    r"\"(?:[^\"\\\n]|\\.)*+\"?|'(?:[^'\\\n]|\\.)*+'?|\\++([\"'])(?:(?!\1).)*+\1?|[^\s,;)}\]]+"
)
_QUERY_VALUE: Final = re.compile(r"(?![\"'\\])(?:(?!&[\w.%-]++=)[^\s,;)}\]])++")
_LIST_VALUE: Final = re.compile(r"\[[^\[\]\n]*+\]")
# What error messages say about a secret: "token: expired", "token:42", or "'password': ['too short']".
_REMARK: Final = re.compile(
    r"[\w-]*[Tt]oken: ?(?:[A-Za-z][a-z]{0,11}+|\d{1,9}+)[.!:]?(?![^\s,;)}\]\"'])"
    r"|[\w-]++[\"']: \[(?:\w++\(\w++=)?[\"'][A-Za-z][a-z]*+ [a-z]++[ .,\"']"
)
_NOT_SECRET: Final = re.compile(r"None|null|True|False|true|false|\*\*\*")
_WORD: Final = re.compile(r"[\\\"']*+[\w.+/-]++")
_NUMBER: Final = re.compile(r"-?\d+(?:\.\d+)?")
_NAME: Final = re.compile(r"[\w.-]{1,80}")
# Every pattern needs one of these. Searching lowercase text is several times faster than ignoring the case.
_MARKERS: Final = (
    *("bearer", "auth", "key", "token", "secret", "sec_", "pass", "pwd", "cookie", "appid=", "sig="),
    *("signature=", "://", "/bot", "sk-", "k_live", "k_test", "hf_", "_pat_", "aiza", "eyj"),
    *("gho_", "ghp_", "ghr_", "ghs_", "ghu_", "xoxa-", "xoxb-", "xoxp-", "xoxs-"),
)
# The names that `redact_value` knows besides those. Its patterns take the two Turkish letters for an i.
_NAME_MARKERS: Final = ("credent", "jwt", '"-u"', '"--user"', "cook\u0131", "cooki\u0307")
# The characters of JSON and English text, without the rarest ones. The most frequent come last.
_BY_FREQUENCY: Final = 'k-xbpwyfgucmdlhrsnioate:"'


def _any_of(words: tuple[str, ...]) -> re.Pattern[str]:
    """Looks for the rarest character of each word first, because `re` skips all others quickly."""
    tails = (word[word.index(min(word, key=_BY_FREQUENCY.find)) :] for word in words)
    pairs = zip(map(re.escape, tails), map(re.escape, words), strict=True)
    return re.compile("|".join(f"{tail}(?<={word})" for tail, word in pairs))


_MAYBE: Final = _any_of(_MARKERS)
_MAYBE_IN_JSON: Final = _any_of(_MARKERS + _NAME_MARKERS)


def redact(text: str) -> str:
    """Remove passwords, keys and access tokens, which are known, or recognised by their names or forms."""
    return _redact(text, is_strict=False)


def redact_strictly(text: str) -> str:
    """Also remove what is only likely to be a secret. This is for journals, which can never be cleaned."""
    return _redact(text, is_strict=True)


def redact_message(text: str) -> str:
    """Like `redact_strictly`, but spares quotes and remarks about a secret, which a handler may read."""
    return _redact(text, is_strict=True, is_message=True)


def keeping_json(clean: Callable[[str], str], text: str) -> str:
    """`clean(text)`. If that would break a JSON document, its values are cleaned one by one instead."""
    cleaned = clean(text)
    if cleaned == text or not _is_json(text) or _is_json(cleaned):
        return cleaned
    try:
        return json.dumps(redact_value(_clean_data(clean, json.loads(text))), ensure_ascii=text.isascii())
    except RecursionError:
        return cleaned


def redact_value(value: Any, *, is_in_list: bool = False) -> Any:
    """A copy of JSON-like data without secrets. It equals `value` if that has none.

    Besides what `redact_strictly` finds, it hides values by their key, header name or command-line option.
    """
    if isinstance(value, str):
        return keeping_json(redact_strictly, value)
    if isinstance(value, bytes):
        return redact_value(value.decode(errors="surrogateescape")).encode(errors="surrogateescape")
    if isinstance(value, dict):
        return {
            redact_value(key): HIDDEN if _is_credential(_name_of(key, value), item) else redact_value(item)
            for key, item in value.items()
        }
    if not isinstance(value, list | tuple):
        return value
    items = []
    name = None
    is_pair = len(value) == 2 and (is_in_list or not _is_role(value[0]))
    for item in value:
        items.append(HIDDEN if _is_credential(name, item) else redact_value(item, is_in_list=True))
        is_option = isinstance(item, str) and item.startswith("-")
        name = item if is_option or is_pair else None
    return items if isinstance(value, list) else tuple(items)


def may_redact(json_text: str) -> bool:
    """False if `redact_value` would certainly leave this JSON's data unchanged. It is much faster."""
    if _MAYBE_IN_JSON.search(json_text.casefold()):
        return True
    if "\\" in json_text:
        # A known secret may have a character that JSON escapes.
        json_text = json_text.encode("latin-1", "backslashreplace").decode("unicode_escape")
    return hide(json_text) != json_text


def _redact(text: str, *, is_strict: bool, is_message: bool = False) -> str:
    text = hide(text)
    if not _MAYBE.search(text.lower()):
        return text
    folded = text.casefold()
    for pattern, words in (_STRICT_PATTERNS if is_strict else _PATTERNS).items():
        if any(map(folded.__contains__, words)):
            text = pattern.sub(rf"\1{HIDDEN}", text)
    if _MAYBE_NAMED.search(text.casefold()):
        text = _remove_named(text, _NAMED, is_strict=is_strict, is_message=is_message)
    return _remove_named(text, _OPTION, is_strict=True) if is_strict and "--" in text else text


def _is_json(text: str) -> bool:
    try:
        return isinstance(json.loads(text), dict | list)
    except (ValueError, RecursionError):
        return False


def _clean_data(clean: Callable[[str], str], value: Any, name: str = "") -> Any:
    if _SECRET_NAME.search(name) and _is_secret(name, json.dumps(value)):
        return HIDDEN
    if isinstance(value, dict):
        return {clean(key): _clean_data(clean, item, key) for key, item in value.items()}
    if isinstance(value, list):
        return [_clean_data(clean, item) for item in value]
    if isinstance(value, str):
        return keeping_json(clean, value)
    return value if hide(str(value)) == str(value) else HIDDEN


def _is_role(value: object) -> bool:
    return isinstance(value, str) and bool(_ROLE.fullmatch(value))


def _name_of(key: object, record: dict[Any, Any]) -> object:
    """Headers and variables are often records, such as `{"name": "Authorization", "value": …}`."""
    if key not in ("value", "Value"):
        return key
    return next((record[it] for it in ("name", "Name", "key", "Key") if it in record), key)


def _is_credential(name: object, value: Any) -> bool:
    if isinstance(name, bytes):
        name = name.decode("latin-1")
    if value is None or isinstance(value, bool) or not isinstance(name, str) or not _NAME.fullmatch(name):
        return False
    if isinstance(value, str | int | float) and _REFERENCE.search(name):
        return False
    is_login = name in ("-u", "--user") and ":" in str(value)
    if is_login or (_is_secret_key(name) and _is_secret(name, str(value))):
        return True
    if not isinstance(value, str) or not _is_key_name(name):
        return False
    is_file = _FILE_KEY_NAME.fullmatch(name) and _FILE_KEY.fullmatch(value)
    return bool(_GENERATED.search(value)) and not is_file


@functools.lru_cache(maxsize=1024)
def _is_secret_key(name: str) -> bool:
    return bool(_SECRET_NAME.search(name) or _SECRET_KEY.search(name)) and "idempotency" not in name.lower()


def _is_key_name(name: str) -> bool:
    return name.endswith(("key", "Key", "KEY")) and bool(_KEY_NAME.fullmatch(name))


def _remove_named(text: str, names: re.Pattern[str], *, is_strict: bool, is_message: bool = False) -> str:
    parts: list[str] = []
    end = 0
    for match in names.finditer(text):
        # Skip names inside a value that was already removed, and names of other values.
        is_named = _SECRET_NAME.search(match[1])
        if match.start() < end or not (is_named or (is_strict and _has_generated_key(match))):
            continue
        if is_message and _REMARK.match(text, match.start()):
            continue
        is_in_query = is_strict and text.endswith(("?", "&"), 0, match.start())
        value = (
            (is_in_query and _QUERY_VALUE.match(text, match.end()))
            or (is_strict and _LIST_VALUE.match(text, match.end()))
            or _VALUE.match(text, match.end())
        )
        if value is not None and _is_secret(match[1], value[0]):
            quote = value[0][0] if is_message and value[0][0] in "\"'" else ""
            parts += (text[end : match.end()], quote, HIDDEN, quote)
            end = value.end()
    return "".join((*parts, text[end:]))


def _has_generated_key(name: re.Match[str]) -> bool:
    word = _WORD.match(name.string, name.end()) if _is_key_name(name[1]) else None
    return bool(word and _GENERATED.search(word[0]))


def _is_secret(name: str, value: str) -> bool:
    if _NOT_SECRET.fullmatch(value):
        return False
    if name.lower().endswith("token"):
        return not (_TEXT_TOKEN.search(name) or _NUMBER.fullmatch(value))
    return True
