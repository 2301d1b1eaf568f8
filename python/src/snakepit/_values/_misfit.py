"""The error for a part of a value that cannot be converted, with its place."""

from __future__ import annotations

from typing import Final

from snakepit.errors import Invalid

_STEPS_MAX: Final = 8
_KEY_CHARS_MAX: Final = 40


class MisfitError(Exception):
    """A part of a value has no form, or not the requested type.

    `reason` continues a sentence about it, or begins with a colon.
    """

    def __init__(self, reason: str, hint: str | None = None) -> None:
        self.reason = f"{reason}; {hint}" if hint else reason
        super().__init__(self.reason)
        self.hint = hint
        self.steps: list[str] = []

    def add_step(self, key: int | str) -> None:
        """Add the index or key of the part, from the innermost to the outermost container."""
        text = repr(key) if isinstance(key, int) else f'"{key}"'
        self.steps.append(text if len(text) <= _KEY_CHARS_MAX else f'{text[:_KEY_CHARS_MAX]}…"')

    def as_invalid(self, name: str) -> Invalid:
        """The error for a value called `name`: ``result["items"][3] is of type object, ...``."""
        steps = [f"[{step}]" for step in reversed(self.steps)]
        ellipsis = "[…]" if len(steps) > _STEPS_MAX else ""
        path = f"{name}{''.join(steps[:_STEPS_MAX])}{ellipsis}"
        space = "" if self.reason.startswith(":") else " "
        return Invalid(f"{path}{space}{self.reason}", hint=self.hint)


def name_of(kind: type) -> str:
    """The name of a type for messages."""
    return f"{kind.__module__}.{kind.__qualname__}".removeprefix("builtins.")
