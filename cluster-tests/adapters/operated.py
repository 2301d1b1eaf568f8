"""Tools for the tests of the commands with which operators watch and stop work."""

from __future__ import annotations

import os
import time

from snakepit import Session, tool


@tool
def say(text: str) -> None:
    """Print a line."""
    print(text)


@tool
def crash(text: str) -> None:
    """Print a line, and end the worker."""
    print(text)
    os._exit(1)


@tool
def needs(path: str) -> None:
    """Fail unless a file exists."""
    os.stat(path)


@tool
def hold(session: Session, gate: str) -> None:
    """Create the file `GATE.begun`, wait for the file `GATE`, and then use the session."""
    with open(f"{gate}.begun", "w"):
        pass
    while not os.path.exists(gate):
        time.sleep(0.02)
    session[os.path.basename(gate)] = True
