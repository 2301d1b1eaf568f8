"""Tools as people bring them from other MCP servers, and tools for large arguments."""

import asyncio
from pathlib import Path
from typing import Annotated, Any, Literal

import pydantic
from mcp import types
from mcp.server.mcpserver import Context

from snakepit import Content, tool
from snakepit._running import current

PNG = b"\x89PNG\r\n\x1a\n"
IMAGE = types.ImageContent(type="image", data="AA==", mime_type="image/png")
RESULTS: dict[str, Any] = {
    "list": [Content.image(PNG), Content.image(PNG)],
    "tuple": ("A plot", Content.image(PNG), {"n": float("nan")}),
    "map": {"plot": Content.image(PNG), "more": [{"photo": IMAGE}]},
    "sdk": [types.TextContent(type="text", text="A plot"), IMAGE],
    "sdk error": types.CallToolResult(content=[IMAGE], structured_content={"a": 1}, is_error=True),
    "similar": {"type": "text", "text": "a", "meta": None},
    "labels": {"type": "text", "text": "a", "annotations": [{"label": "PER"}], "meta": {"id": 1}},
    "texts": {"content": ["a", "b"], "structured_content": {"a": 1}, "meta": {}},
    "broken image": ["a", types.ImageContent(type="image", data="@@", mime_type="image/png")],
    "invalid": Content({"type": "image", "source": {"data": "AA=="}}),
}


@tool(annotations={"readOnlyHint": True, "title": "Results"})
def result(name: str) -> Any:
    return RESULTS[name]


@tool(annotations=types.ToolAnnotations(destructive_hint=False))
async def greet(name: str, ctx: Context, *, asks: bool = False) -> str:
    await ctx.info("greeting")
    await ctx.report_progress(1, total=2)
    return str(await ctx.read_resource("notes://a")) if asks else f"hello {name}"


@tool
def trace() -> list[str]:
    metadata = current.get().call.metadata
    return [metadata.get(name, "") for name in ("traceparent", "tracestate")]


class Filter(pydantic.BaseModel):
    word: str
    limit: int = 10
    near: tuple[float, float] | None = None


@tool
def search(
    filters: list[Filter] | None = None,
    file: Annotated[str, pydantic.Field(pattern=r"^(?!\.)[a-z./]+$")] = "a",
    counts: dict[Literal["a", "b"], int] | None = None,
    region: Annotated[str, pydantic.WithJsonSchema({"type": "string", "x-mcp-header": "Region"})] = "",
) -> list[Any]:
    return [filters, file, counts, region]


@tool
async def long_text(file: Path) -> str:
    while not await asyncio.to_thread(file.exists):  # noqa: ASYNC110
        await asyncio.sleep(0.02)
    return "x" * 600_000


@tool
def size(text: str = "", data: bytes = b"", anything: Any = (), parts: list[bytes] | None = None) -> int:
    return len(text) + len(data) + len(anything) + sum(map(len, parts or ()))
