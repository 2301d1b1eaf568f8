"""Applies a description of `_details` to the objects that a receiver's annotation has made of the JSON.

Validators have run by then. They can move items and assign fields, and a description must not undo that.
"""

from __future__ import annotations

import contextlib
import functools
from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, time
from typing import Any, Final

from snakepit._tools import _hidden
from snakepit._tools._conversion import read_item
from snakepit._tools._details import Details, dropped_field, key_text
from snakepit._tools._readers import strict_reader
from snakepit._tools._records import RecordClass, record_class
from snakepit._tools._sameness import is_sent_as
from snakepit._tools._types import Type, is_model
from snakepit._values import _encoding, _forms, _zones
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid

# In place of JSON that the converted value is known to have.
UNCHANGED: Final = object()


@functools.lru_cache(maxsize=4096)
def may_change(parsed: Type) -> bool:
    """Whether a value of this type can differ from the JSON that it was made of, or have another order."""
    records = (record_class(it.origin) for it in parsed.within() if it.sent is not None)
    has_sets = any(it.kind == "list" and it.cls in (set, frozenset) for it in parsed.within())
    return has_sets or "annotated" in parsed.kinds or any(it and it.has_code for it in records)


def complete_result(value: Any, details: Details) -> Any:
    """A typed result as its sender had it. Its reader has checked that no validator has changed it."""
    return _Completer(is_argument=False).complete(value, details, UNCHANGED)


def complete_argument(value: Any, details: Details, sent: Any) -> Any:
    """An argument as its sender had it. `sent` is its JSON. Raises MisfitError if that is impossible."""
    return _Completer(is_argument=True).complete(value, details, sent)


class _Completer:
    """Changes values in place where that is possible."""

    def __init__(self, *, is_argument: bool) -> None:
        self._is_argument = is_argument
        self._model_depth = 0

    def complete(self, value: Any, details: Details, sent: Any) -> Any:
        kind: Any = type(value)
        if (record := record_class(kind)) is not None:
            self._model_depth += record.is_model
            self._record(record, value, details, sent)
            self._model_depth -= record.is_model
        elif "zone" in details and isinstance(value, datetime | time):
            # pydantic parses offsets to a class of its own, so these zones are a validator's.
            is_chosen = _zones.name_of(value) or (self._model_depth and value.tzinfo is UTC)
            return value if is_chosen else _zones.in_zone(value, details["zone"])  # type: ignore[type-var]
        elif "secret" in details and _hidden.is_pydantic_secret(kind):
            return _hidden.lost_secret(kind)
        elif isinstance(value, dict):
            keys = (
                self.complete(list(value), details["keys"], UNCHANGED) if "keys" in details else list(value)
            )
            items = self._parts(map(key_text, value), value.values(), details, sent)
            value.clear()
            value.update(dict(zip(keys, items, strict=True)))
        elif isinstance(value, list | tuple | deque | set | frozenset):
            if kind is list and sent is UNCHANGED and _unset_all(value, details.get("each", {})):
                return value
            listed: Any = value if kind is list else _forms.form(value)
            places = _positions(listed, sent)
            return getattr(kind, "_make", kind)(self._parts(places, listed, details, sent))
        return value

    def _parts(self, keys: Iterable[Any], items: Iterable[Any], details: Details, sent: Any) -> list[Any]:
        parts, each, completed = details.get("parts", {}), details.get("each"), list(items)
        for n, key in enumerate(keys):
            if key is not None and (part := each or parts.get(str(key))):
                try:
                    completed[n] = self.complete(completed[n], part, _at(sent, key))
                except MisfitError as error:
                    error.add_step(key)
                    raise
        return completed

    def _record(self, record: RecordClass, value: Any, details: Details, sent: Any) -> None:
        if record.parsed.root is not None:
            record.put(value, "root", self.complete(value.root, details, sent))
            return
        if "adds" in details and self._is_argument and not record.parsed.is_open:
            name = details["adds"].get(record.kind.__name__)
            if name is not None and name not in record.fields:
                raise dropped_field("subclass", name, record.kind)
        changed = _changed_fields(record, value, sent) if type(sent) is dict and record.has_code else ()
        for name in details["assigned"].keys() & record.assigned if "assigned" in details else ():
            # If no reader can create the field's type, the constructor's value is the best there is.
            with contextlib.suppress(MisfitError):
                read = strict_reader(record.fields[name].type)
                record.put(value, name, read(_encoding.decode_json(details["assigned"][name].encode())))
        for key, part in details["parts"].items() if "parts" in details else ():
            if (field := record.parsed.by_key.get(key) or record.fields.get(key)) and field.attribute:
                item = _hidden.read(value, field.attribute, None)
                complete = functools.partial(self.complete, details=part, sent=_at(sent, key))
                if (completed := read_item(complete, key, item)) is not item:
                    record.put(value, field.attribute, completed)
        if "unset" in details and record.is_model:
            value.__pydantic_fields_set__.difference_update(details["unset"])
            if changed:
                value.__pydantic_fields_set__.update(changed)
        if "lost" in details:
            if changed and record.excluded & set(details["lost"]):
                reason = (
                    f"has a field {min(changed)} that changes without its hidden field {details['lost'][0]}"
                )
                raise MisfitError(reason, "use an ordinary field if the log may keep it")
            # Where the receiver's class has no such attribute, reading it fails anyway.
            record.lose(value, (record.split(value)[1].keys() | record.fields.keys()) & set(details["lost"]))


def _unset_all(items: Iterable[Any], each: Details) -> bool:
    """A shortcut for models whose only detail is the same unset fields. Returns whether it applies."""
    if each.keys() != {"unset"} or not all(map(is_model, set(map(type, items)))):
        return False
    for item in items:
        item.__pydantic_fields_set__.difference_update(each["unset"])
    return True


def _at(sent: Any, key: int | str) -> Any:
    try:
        return UNCHANGED if sent is UNCHANGED else sent[key]
    except (LookupError, TypeError):
        return UNCHANGED


def _changed_fields(record: RecordClass, value: Any, sent: dict[str, Any]) -> list[str]:
    form = _forms.form(value)
    names = sent.keys() & record.fields.keys() & form.keys() if isinstance(form, dict) else ()
    return [name for name in names if not is_sent_as(form[name], sent[name])]


def _positions(items: Sequence[Any], sent: Any) -> Iterable[int | None]:
    """Where each item was in the JSON. A changed item keeps its place, unless others have moved."""
    if type(sent) is not list:
        return range(len(items))
    by_text: dict[bytes, deque[int]] = defaultdict(deque)
    try:
        for n, item in enumerate(sent):
            by_text[_encoding.encode_json(item)].append(n)
        found = [places.popleft() if (places := by_text[_encoding.encode_json(it)]) else None for it in items]
    except Invalid:
        return range(len(items))
    has_moved = len(items) != len(sent) or any(place not in (n, None) for n, place in enumerate(found))
    return found if has_moved else range(len(items))
