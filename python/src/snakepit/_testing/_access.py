"""The access rules of variables, as `raft/machine/src/access.rs` checks them."""

from __future__ import annotations

import json
import re
from fnmatch import fnmatchcase
from typing import Final, Literal

from snakepit._proto.snakepit_bridge_pb2 import ChangeCause, Variable
from snakepit.errors import Denied, Invalid

Action = Literal["read", "write"]

# Unicode's control characters, line separators and overrides of the text direction.
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")


def checked_principal(principal: str) -> str:
    """Return the principal. Raises Invalid if a node would reject it."""
    if found := _CONTROL.search(principal):
        problem = f"the principal contains the control character U+{ord(found[0]):04X}"
        raise Invalid(problem, hint="remove it from the name")
    return principal


def matches(glob: str, name: str) -> bool:
    """Match as nodes do. Unlike in `fnmatch`, brackets are ordinary characters."""
    return fnmatchcase(name, glob.replace("[", "[[]"))


def allows(variable: Variable, action: Action, cause: ChangeCause) -> bool:
    """Whether the variable's rules allow an action."""
    rule = json.loads(variable.access_control_json or "{}").get(action)
    if rule is None or any(matches(glob, cause.principal) for glob in rule.get("principals", ())):
        return True
    return bool(cause.tool) and any(matches(glob, cause.tool) for glob in rule.get("tools", ()))


def require(variable: Variable, action: Action, cause: ChangeCause) -> None:
    """Raise Denied unless the variable's rules allow an action."""
    if not allows(variable, action, cause):
        who = f'principal "{cause.principal}"' + (f" through tool {cause.tool}" if cause.tool else "")
        hint = "ask its owner for access, see access_control_json"
        raise Denied(f"{who} may not {action} variable {variable.name}; hint: {hint}", hint=hint)


def validate(document: str) -> None:
    """Raise Invalid unless the document is empty or a set of rules."""
    for action, rule in json.loads(document or "{}").items():
        if action not in ("read", "write", "watch") or not _is_rule(rule):
            hint = "the actions are read, write and watch, and each has lists of principals and tools"
            raise Invalid(f"access_control_json is not a set of rules: {action} is invalid", hint=hint)


def _is_rule(rule: object) -> bool:
    if not isinstance(rule, dict) or not rule.keys() <= {"principals", "tools"}:
        return False
    return all(
        isinstance(globs, list) and all(isinstance(it, str) for it in globs) for globs in rule.values()
    )
