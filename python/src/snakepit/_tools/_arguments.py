"""Validates the arguments of a call, and selects the readers that convert them."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import Any, Final

from snakepit._tools._callables import BOUND
from snakepit._tools._conversion import Reader
from snakepit._tools._pydantic_fields import FieldReader
from snakepit._tools._readers import parameter_readers
from snakepit._tools._schemas.checks import Check, check_of
from snakepit._tools._tool import session_parameter
from snakepit._tools._types import ANY, Signature, Type, is_context
from snakepit._values._misfit import MisfitError

_SCALARS: Final = frozenset((type(None), bool, int, float, str, bytes))


class Arguments:
    """The checks and readers of one tool. Checks are built at first use, so that workers start quickly."""

    def __init__(self, signature: Signature, *, typed: bool = False) -> None:
        self._signature, self._typed = signature, typed
        kinds = {parameter.kind.name: name for name, parameter in signature.parameters.items()}
        # The parameter `**kwargs`.
        self._others = kinds.get("VAR_KEYWORD", "")
        self._starred = {self._others, kinds.get("VAR_POSITIONAL", "")}
        readers = parameter_readers(signature, typed=typed)
        self._other_reader = readers.get(self._others)
        self.readers = {name: reader for name, reader in readers.items() if name not in self._starred}
        self._has_defaults = any(isinstance(reader, FieldReader) for reader in self.readers.values())

    @functools.cached_property
    def earlier_readers(self) -> dict[str, Reader]:
        """The readers for jobs and cron jobs from 0.10.0 or earlier, whose arguments get no check."""
        return parameter_readers(self._signature, typed=self._typed, earlier=True)

    def type_of(self, name: str) -> Type:
        """The annotation that applies to an argument."""
        field = self._signature.fields.get(self._parameter_of(name))
        return ANY if field is None else field.type

    def are_plain(self, arguments: Mapping[str, Any]) -> bool:
        """Whether all arguments are scalars that need neither a check nor a conversion."""
        plain = self._plain
        for name, value in arguments.items():
            if type(value) not in plain.get(name, ()):
                return False
        return not self._has_defaults

    def check(self, arguments: Mapping[str, Any]) -> None:
        """Raise Invalid if a decoded argument doesn't match its schema."""
        for name, value in arguments.items():
            try:
                if (check := self._checks.get(self._parameter_of(name))) is not None:
                    check(value)
            except MisfitError as error:
                raise error.as_invalid(f"argument {name}") from None

    def readers_of(self, arguments: Mapping[str, Any]) -> Mapping[str, Reader]:
        """The readers of the named parameters, and of those arguments that go to `**kwargs`."""
        if self._other_reader is None:
            return self.readers
        others = (name for name in arguments if self._parameter_of(name) == self._others)
        return self.readers | dict.fromkeys(others, self._other_reader)

    def _parameter_of(self, name: str) -> str:
        return name if name in self._signature.fields and name not in self._starred else self._others

    @functools.cached_property
    def _checks(self) -> dict[str, Check]:
        signature = self._signature
        supplied = (session_parameter(signature.function), *BOUND)
        fields = [signature.fields[name] for name in signature.parameters if name not in supplied]
        return {it.name: check_of(it, typed=self._typed) for it in fields if not is_context(it.type)}

    @functools.cached_property
    def _plain(self) -> dict[str, frozenset[type]]:
        """For each parameter, the scalar classes whose values pass as they are."""
        fields = self._signature.fields
        return {
            name: check.free & _SCALARS
            for name, check in self._checks.items()
            if name not in self._starred and (name not in self.readers or _is_scalar(fields[name].type))
        }


def _is_scalar(parsed: Type) -> bool:
    """Whether a type has only JSON's scalars, and no code that could change them."""
    if parsed.kind == "annotated":
        return all(isinstance(item, str) for item in parsed.inner[1:]) and _is_scalar(parsed.args[0])
    return (
        all(map(_is_scalar, parsed.args))
        if parsed.kind == "union"
        else parsed.kind == "class" and parsed.origin in _SCALARS
    )
