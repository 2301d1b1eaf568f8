"""What a step emits. Readers see it as a draft, and it is saved only with the step's end.

A draft travels as items of the job. Each is a JSON object with the part's `id`, and one of these:

- `n`, which counts the try's items, and `text`, `data` or both. The first also has `variable` and `step`.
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
# More text is sent without waiting, because nodes drop items that are too large for their buffers.
_UNSENT_BYTES_MAX: Final = 16 << 10
_MAP_URL: Final = f"{_encoding.URL_PREFIX}map"


class _Part:
    """What one try has emitted to one variable. It is JSON, because the step may change its objects."""

    def __init__(self, part_id: str, names: bytes) -> None:
        self.id = part_id
        # The members that only the first item has.
        self._names = names
        # Without the quotes.
        self.text = bytearray()
        self.data = b""
        self.has_new_data = False
        self.sent_bytes = 0
        self.item_count = 0
        self.has_gap = False

    def next_item(self) -> bytes:
        """The members of an item with all that is new."""
        members = [b'"n":%d' % self.item_count]
        text = self.text[self.sent_bytes :]
        if text or not self.has_new_data:
            members.append(b'"text":"%b"' % bytes(text))
        if self.has_new_data:
            members.append(self.data)
        if not self.item_count:
            members.append(self._names)
        self.item_count += 1
        self.sent_bytes += len(text)
        self.has_new_data = False
        return b",".join(members)


class DraftSender:
    """Sends the drafts of one attempt. Hold `lock`, which keeps the items in the order of their numbers.

    Each item costs a read barrier and a message for every watch, so tokens in quick succession share one.
    """

    def __init__(self, invocation: Invocation, outbox: Outbox | None) -> None:
        self._invocation = invocation
        self._outbox = outbox
        self._unsent: dict[_Part, None] = {}
        self.lock = threading.RLock()

    def add(self, part: _Part, *, is_data: bool) -> None:
        """Send what is new in a part. Its start and first text never wait, nor does any in a quiet worker."""
        assert self._outbox is not None  # noqa: S101
        unsent_bytes = len(part.text) - part.sent_bytes
        if part.has_gap or (part.item_count and not (unsent_bytes or is_data)):
            return
        is_first = not part.item_count or (unsent_bytes and not part.sent_bytes)
        is_planned = bool(self._unsent)
        if is_data:
            # The last data among the items becomes the job's progress.
            self._unsent.pop(part, None)
        self._unsent[part] = None
        if is_first or (not is_planned and self._outbox.is_quiet) or unsent_bytes > _UNSENT_BYTES_MAX:
            self._flush()
        elif not is_planned:
            self._outbox.flush_drafts_later(self._flush)

    def end(self, part: _Part, members: bytes) -> None:
        """Send a part's last item."""
        self._flush()
        self._send(part, members)

    def _flush(self) -> None:
        assert self._outbox is not None  # noqa: S101
        with self.lock:
            parts, self._unsent = self._unsent, {}
            for part in parts:
                # Rather than block the step, the draft stops growing. The saved part completes it.
                part.has_gap = part.has_gap or self._outbox.is_congested(self._invocation.sequence)
                if not part.has_gap:
                    self._send(part, part.next_item())

    def _send(self, part: _Part, members: bytes) -> None:
        assert self._outbox is not None  # noqa: S101
        invocation = self._invocation
        item = b'{"id":"%b",%b}' % (part.id.encode(), members)
        invocation.item_count += 1
        self._outbox.send_item((invocation.sequence, invocation.item_count, _MAP_URL, item, None), len(item))


class Parts:
    """The parts of one try, by variable. `derive_id` gives a variable the same id in all tries."""

    def __init__(self, sender: DraftSender, step: str, derive_id: Callable[[str], str]) -> None:
        self._sender = sender
        self._step = step
        self._derive_id = derive_id
        self._parts: dict[str, _Part] = {}
        self._text_bytes = 0

    def add(self, name: str, value: bytes, *, is_data: bool) -> None:
        """Extend the text or replace the data with what `encode` has returned. Invalid changes neither."""
        part = self._parts.get(name) or self._new_part(name)
        if is_data:
            part.data, part.has_new_data = value, True
        elif self._text_bytes + len(value) > TEXT_BYTES_MAX:
            raise Invalid(
                f"the step {self._step} emits more than {TEXT_BYTES_MAX >> 20} MiB of text",
                hint="split it into several steps, or store the text elsewhere and emit its name",
            )
        else:
            self._text_bytes += len(value)
            part.text += value
        self._parts[name] = part
        self._sender.add(part, is_data=is_data)

    def items(self, *, is_interrupted: bool) -> dict[str, dict[str, Any]]:
        """The item for each variable's list."""
        mark = {"interrupted": True} if is_interrupted else {}
        with self._sender.lock:
            return {
                name: {"id": part.id, "step": self._step}
                | _encoding.decode_json(b'{"text":"%b"}' % bytes(part.text))
                | _encoding.decode_json(b"{%b}" % part.data)
                | mark
                for name, part in self._parts.items()
            }

    def confirm(self) -> None:
        """Tell readers that the parts were saved."""
        with self._sender.lock:
            for part in self._parts.values():
                self._sender.end(part, b'"saved":true')

    def discard(self) -> None:
        """Drop the parts, and withdraw their drafts."""
        with self._sender.lock:
            for part in self._parts.values():
                self._sender.end(part, b'"discard":true')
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
        return _Part(self._derive_id(name), _members({"variable": name, "step": self._step}))


def encode(value: object, step: str) -> bytes:
    """A string as JSON without its quotes, or any other value as the member `data`."""
    if isinstance(value, str):
        return _encoding.encode_text(value)[1][1:-1]
    member = _members({"data": value})
    if (size := len(member) - len('"data":')) > DATA_BYTES_MAX:
        raise Invalid(
            f"the step {step} emits {size} bytes of data, which exceeds {DATA_BYTES_MAX >> 10} KiB",
            hint="emit a summary, and store the rest in a variable",
        )
    return member


def _members(fields: dict[str, object]) -> bytes:
    return _encoding.encode_json(fields, name="the emitted part")[1:-1]
