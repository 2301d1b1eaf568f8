"""What the log shows of arguments. It can't be cleaned, and a replay needs only their digest."""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from snakepit._values._redaction import may_redact, redact_value
from snakepit.worker._workflows._outcomes import PREVIEW_BYTES_MAX, canonical

_MORE: Final = "…"
_VALUE_BYTES_MIN: Final = 64
_CONTAINERS: Final = (dict, list)
# Redaction sees this much more of a long text, so that it recognizes a secret at the cut.
_MARGIN_BYTES: Final = 512
# The sizes of the lists and maps in one value, by id. Each level would otherwise measure them again.
_Sizes = dict[int, int]


class Preview(NamedTuple):
    """JSON of about `PREVIEW_BYTES_MAX`, and the arguments in which it has redacted something."""

    text: bytes
    redacted: set[str]


def preview(arguments: dict[str, Any]) -> Preview:
    """Redact and shorten each value."""
    # Redacting all of a long conversation would be slow.
    excerpt = _shorten(arguments, PREVIEW_BYTES_MAX, _MARGIN_BYTES, {})
    text = canonical(excerpt)
    clean = redact_value(excerpt) if may_redact(text) else excerpt
    if excerpt is arguments and clean == excerpt:
        return Preview(text.encode(), set())
    shown = clean if excerpt is arguments else _shorten(clean, PREVIEW_BYTES_MAX, 0, {})
    return Preview(canonical(shown).encode(), {name for name in excerpt if clean.get(name) != excerpt[name]})


def is_own_preview(text: str) -> bool:
    """Whether `preview` would certainly just repeat this canonical JSON."""
    is_short = len(text) <= PREVIEW_BYTES_MAX and len(text.encode()) <= PREVIEW_BYTES_MAX
    return is_short and not may_redact(text)


def _shorten(value: Any, budget: int, margin: int, known: _Sizes) -> Any:
    if isinstance(value, str):
        limit = budget + margin
        text = value[:limit] if value.isascii() else value[:limit].encode()[:limit].decode(errors="ignore")
        return value if len(text) == len(value) else text + _MORE
    if not isinstance(value, _CONTAINERS) or _size(value, known) <= budget:
        return value
    items = list(_items(value))
    share, sizes = _fair_share(items, budget, known)
    kept = [
        item if size <= share else _shorten(item, share, margin, known)
        for item, size in zip(items, sizes, strict=False)
    ]
    is_whole = len(kept) == len(items)
    if isinstance(value, list):
        return kept if is_whole else [*kept, _MORE]
    pairs = dict(zip(kept[::2], kept[1::2], strict=False))
    return pairs if is_whole else {**pairs, _MORE: _MORE}


def _fair_share(items: list[Any], budget: int, known: _Sizes) -> tuple[int, list[int]]:
    """The size to which the large items are cut, and the sizes of those that fit. Small ones stay whole."""
    sizes = []
    spare = budget
    for item in items:
        size = len(item) + 3 if type(item) is str and item.isascii() else _size(item, known) + 1
        spare -= size if size < _VALUE_BYTES_MIN else _VALUE_BYTES_MIN  # noqa: FURB136
        if spare < 0:
            break
        sizes.append(size)
    share = budget
    for index, size in enumerate(sorted(sizes)):
        share = budget // (len(sizes) - index)
        if size > share:
            break
        budget -= size
    return share, sizes


def _size(value: Any, known: _Sizes) -> int:
    """About the size of its JSON. Counting stops once it is too large for a preview."""
    if isinstance(value, str):
        return len(value if value.isascii() else value[:PREVIEW_BYTES_MAX].encode()) + 2
    if not isinstance(value, _CONTAINERS):
        return len(str(value))
    if (size := known.get(id(value))) is None:
        size = 1
        for item in _items(value):
            size += len(item) + 3 if type(item) is str and item.isascii() else _size(item, known) + 1
            if size > PREVIEW_BYTES_MAX:
                break
        known[id(value)] = size
    return size


def _items(container: dict[str, Any] | list[Any]) -> Iterable[Any]:
    """Keys count as items, because they can be long too."""
    return itertools.chain.from_iterable(container.items()) if isinstance(container, dict) else container
