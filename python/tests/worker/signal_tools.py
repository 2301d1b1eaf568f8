"""Tools that register signal handlers with asyncio."""

import asyncio
import signal
from pathlib import Path

from snakepit import tool


@tool
async def listen(path: str) -> None:
    """Write one line for each SIGUSR1."""

    def note() -> None:
        with Path(path).open("a") as file:
            file.write("signal\n")

    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, note)


@tool
async def stop_listening() -> None:
    asyncio.get_running_loop().remove_signal_handler(signal.SIGUSR1)


@tool
def has_wakeup_fd() -> bool:
    descriptor = signal.set_wakeup_fd(-1)
    signal.set_wakeup_fd(descriptor)
    return descriptor != -1
