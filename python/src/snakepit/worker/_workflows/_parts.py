"""What a step emits. Readers see it at once as a draft, and it is saved only with the step's end.

A draft travels as items of the job. Each is a JSON object with the part's `id`, and one of these:

- `n`, which counts the try's items, and `text` or `data`. The first also has `variable` and `step`.
- `discard`, if the try has ended without saving the part.
- `saved`, once the list has the part.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final

from snakepit._values import _encoding
from snakepit.errors import Invalid
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._wire._outbox import Outbox

# Sizes are those of JSON. The text counts for all parts of a try together, because they share one commit.
TEXT_BYTES_MAX: Final = 1 << 20
DATA_BYTES_MAX: Final = 64 << 10
PARTS_MAX: Final = 16
_NAME_BYTES_MAX: Final = 256
_MAP_URL: Final = f"{_encoding.URL_PREFIX}map"


class DraftSender:
    """Sends the drafts of one attempt. Hold `lock`, which keeps the items in the order of their numbers."""

    def __init__(self, invocation: Invocation, outbox: Outbox | None) -> None:
        self._invocation = invocation
        self._outbox = outbox
        self.lock = threading.RLock()

    @property
    def is_congested(self) -> bool:
        """Whether the job has outrun its connection."""
        return self._outbox is None or self._outbox.is_congested(self._invocation.sequence)

    def send(self, part_id: str, fields: bytes) -> None:
        """Send an item with these members of a JSON object."""
        assert self._outbox is not None  # noqa: S101
        invocation = self._invocation
        item = b'{"id":"%b",%b}' % (part_id.encode(), fields)
        invocation.item_count += 1
        self._outbox.send_item((invocation.sequence, invocation.item_count, _MAP_URL, item, None), len(item))


class _Part:
    """What one try has emitted to one variable."""

    def __init__(self, part_id: str) -> None:
        self.id = part_id
        self.texts: list[str] = []
        # The member `data` as JSON, because the step may go on to change its object.
        self.data = b""
        self.count = 0
        self.has_gap = False


class Parts:
    """The parts of one try, by variable. `derive_id` gives a variable the same id in all tries."""

    def __init__(self, sender: DraftSender, step: str, derive_id: Callable[[str], str]) -> None:
        self._sender = sender
        self._step = step
        self._derive_id = derive_id
        self._parts: dict[str, _Part] = {}
        self._text_bytes = 0

    def add(self, name: str, value: object) -> None:
        """A string extends the text, and any other value replaces the data. Invalid leaves both unchanged."""
        with self._sender.lock:
            part = self._parts.get(name) or self._new_part(name)
            if isinstance(value, str):
                member = b'"text":%b' % self._count_text(value)
                part.texts.append(value)
            else:
                member = part.data = self._encode_data(value)
            if not part.count:
                self._parts[name] = part
                member += b",%b" % _members({"variable": name, "step": self._step})
            # A step never waits for the connection. The draft stops growing, and the saved part completes it.
            part.has_gap = part.has_gap or self._sender.is_congested
            if not part.has_gap:
                self._sender.send(part.id, b'"n":%d,%b' % (part.count, member))
            part.count += 1

    def items(self, *, is_interrupted: bool) -> dict[str, dict[str, Any]]:
        """The item for each variable's list."""
        mark = {"interrupted": True} if is_interrupted else {}
        with self._sender.lock:
            return {
                name: {"id": part.id, "step": self._step, "text": "".join(part.texts)}
                | _encoding.decode_json(b"{%b}" % part.data)
                | mark
                for name, part in self._parts.items()
            }

    def confirm(self) -> None:
        """Tell readers that the parts were saved."""
        with self._sender.lock:
            for part in self._parts.values():
                self._sender.send(part.id, b'"saved":true')

    def discard(self) -> None:
        """Drop the parts, and withdraw their drafts."""
        with self._sender.lock:
            for part in self._parts.values():
                self._sender.send(part.id, b'"discard":true')
            self._parts = {}
            self._text_bytes = 0

    def _new_part(self, name: object) -> _Part:
        if not isinstance(name, str) or not 0 < len(name.encode(errors="replace")) <= _NAME_BYTES_MAX:
            raise Invalid(f"emit needs the name of a variable, as a string of 1 to {_NAME_BYTES_MAX} bytes")
        if len(self._parts) == PARTS_MAX:
            raise Invalid(
                f"the step {self._step} emits to more than {PARTS_MAX} variables",
                hint="split it into several steps",
            )
        return _Part(self._derive_id(name))

    def _count_text(self, text: str) -> bytes:
        _, quoted = _encoding.encode_text(text)
        total = self._text_bytes + len(quoted) - len('""')
        if total > TEXT_BYTES_MAX:
            raise Invalid(
                f"the step {self._step} emits more than {TEXT_BYTES_MAX >> 20} MiB of text",
                hint="split it into several steps, or store the text elsewhere and emit its name",
            )
        self._text_bytes = total
        return quoted

    def _encode_data(self, value: object) -> bytes:
        member = _members({"data": value})
        if (size := len(member) - len('"data":')) > DATA_BYTES_MAX:
            raise Invalid(
                f"the step {self._step} emits {size} bytes of data, which exceeds {DATA_BYTES_MAX >> 10} KiB",
                hint="emit a summary, and store the rest in a variable",
            )
        return member


def _members(fields: dict[str, object]) -> bytes:
    return _encoding.encode_json(fields, name="the emitted part")[1:-1]
