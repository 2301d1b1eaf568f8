"""The tool for the benchmark of uploads."""

from snakepit import tool


@tool
def length(image: bytes) -> int:
    """Return the size of a file."""
    return len(image)
