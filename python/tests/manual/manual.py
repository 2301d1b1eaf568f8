"""Runs the commands of a page on the machines that their prompts name, and compares what they print."""

from __future__ import annotations

import itertools
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from tests.support.machines import Machine

_PROMPT = re.compile(r"(\w*)\$ (.*)")
_CONNECTION_STRING = re.compile(r"snakepit://[^\s']+")
# A page shows only the beginning of a token.
_SHORTENED = re.compile(r"snakepit://\S*…[^\s']*")


@dataclass
class Command:
    """A command, the machine in its prompt, and the lines that the page shows below it."""

    machine: str
    text: str
    output: list[str] = field(default_factory=list)

    def check(self, output: str) -> None:
        """Compare the output. `…` stands for any text."""
        lines = [re.escape(line).replace("…", ".*") for line in self.output]
        assert re.search("\n".join(lines), output), f"{self.text} printed:\n{output}"


def commands(block: str) -> list[Command]:
    """The commands of a `console` block."""
    found: list[Command] = []
    for line in block.splitlines():
        if match := _PROMPT.match(line):
            found.append(Command(match[1], match[2]))
        else:
            found[-1].output.append(line)
    return found


class Reader:
    """Somebody who types the commands of a page, and passes each connection string to the next command."""

    def __init__(self, machines: Mapping[str, Machine], servers: Sequence[Machine]) -> None:
        self.machines = machines
        self.servers = servers
        self.connection_string = ""

    def type(self, block: str) -> None:
        """Run the commands of a block. Those for `each` server run on one after the other."""
        for machine, group in itertools.groupby(commands(block), lambda command: command.machine):
            typed = list(group)
            for target in self.servers if machine == "each" else [self.machines[machine]]:
                for command in typed:
                    self._run(target, command)

    def _run(self, machine: Machine, command: Command) -> None:
        text = self.connection_string if command.text == "snakepit login" else ""
        output = machine.run(_SHORTENED.sub(self.connection_string, command.text), text)
        command.check(output)
        if strings := _CONNECTION_STRING.findall(output):
            self.connection_string = strings[-1]
