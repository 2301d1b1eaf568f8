"""A tool whose job has each kind of event."""

from snakepit import Transaction, current_job, tool


@tool
def fail_once(session: Transaction, data: bytes) -> int:
    if current_job().attempt == 1:
        raise ValueError("the first attempt fails")
    session["size"] = len(data)
    return len(data)
