"""Tools for tests of the MCP endpoint. The conformance suite calls those whose names begin with test."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
import pydantic

from snakepit import Content, Session, Transaction, tool

PNG = b"\x89PNG\r\n\x1a\n"
WAV = b"RIFF\x04\0\0\0WAVE"


@tool("Return a text.")
def test_simple_text() -> str:
    return "A text."


@tool("Return an image.")
def test_image_content() -> Content:
    return Content.image(PNG)


@tool("Return a recording.")
def test_audio_content() -> Content:
    return Content.audio(WAV)


@tool("Return a document.")
def test_embedded_resource() -> Content:
    return Content.resource("test://notes", "milk")


@tool("Return a text, an image and a document.")
def test_multiple_content_types() -> Content:
    return Content("All kinds:", test_image_content(), test_embedded_resource())


@tool("Raise an exception with a hint.")
def test_error_handling() -> None:
    error = ValueError("the text is empty")
    error.hint = "write something"  # type: ignore[attr-defined]
    raise error


@tool("Report three steps.")
def test_tool_with_progress() -> Iterator[str]:
    yield from ("one", "two", "three")


@tool("Print a line.")
def test_logging_tool() -> str:
    print("a line")
    return "printed"


@tool
def add(session: Transaction, amount: int = 1) -> dict[str, int]:
    """Add to the total.

    The total begins at 0.

    Args:
        amount: How much to add.
    """
    session["total"] = session.get("total", 0) + amount
    return {"total": session["total"]}


@tool("Return the id of the session, if there is one.")
def session_id_of(session: Session | None = None) -> str:
    return "" if session is None else session.id


@tool("Return the argument.")
def echo(value: Any) -> Any:
    return value


@tool("Return values that JSON does not have.")
def special() -> dict[str, Any]:
    return {"nan": float("nan"), "data": [b"\xff"]}


@dataclass
class Part:
    data: bytes
    parts: list[Part]


class Price(pydantic.BaseModel):
    amount: Decimal


# The worker does not check the limits of msgspec in a parameter, so only the node can refuse a value.
@tool("Describe the arguments as the tool has received them.")
def typed(
    count: Annotated[int, msgspec.Meta(ge=1, le=9)] = 1,
    ratio: Annotated[float, msgspec.Meta(gt=0, lt=1, multiple_of=0.25)] = 0.5,
    word: Annotated[str, msgspec.Meta(min_length=1, max_length=3, pattern="^[a-zé]*$")] = "a",
    code: Annotated[str, msgspec.Meta(pattern="^(?!x)")] = "a",
    mode: Literal["fast", "exact"] = "fast",
    numbers: Annotated[list[int], msgspec.Meta(max_length=2)] | None = None,
    tags: set[str] | None = None,
    pair: tuple[int, str] | None = None,
    scores: Annotated[dict[str, float], msgspec.Meta(min_length=1)] | None = None,
    data: bytes = b"",
    part: Part | None = None,
    pause: timedelta = timedelta(),
    price: Price | None = None,
) -> dict[str, str]:
    return {name: repr(value) for name, value in locals().items()}


@tool("Wait until the call is cancelled. Files in a folder show that it has started, and was cancelled.")
async def wait(folder: Path) -> None:
    try:
        await asyncio.to_thread((folder / "started").touch)
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        await asyncio.to_thread((folder / "cancelled").touch)
        raise


@tool("Yield a value, wait for a file, and yield another value or raise an exception.")
async def steps(file: Path, fails: bool = False) -> AsyncIterator[Any]:
    yield "first"
    while not await asyncio.to_thread(file.exists):  # noqa: ASYNC110
        await asyncio.sleep(0.02)
    if fails:
        raise ValueError("half way")
    yield {"second": 2}


@tool("Return a text that clients repeat in a header.")
def test_custom_header(
    region: Annotated[str, pydantic.WithJsonSchema({"type": "string", "x-mcp-header": "Region"})],
) -> str:
    return region
