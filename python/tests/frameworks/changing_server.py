"""An MCP server whose tool `enable` adds the tool `refund`, and announces that."""

from fastmcp import Context, FastMCP
from mcp.types import ToolListChangedNotification

server = FastMCP("shop")


def refund() -> str:
    return "refunded"


@server.tool
async def enable(context: Context) -> str:
    server.tool(refund)
    await context.send_notification(ToolListChangedNotification())
    return "enabled"


if __name__ == "__main__":
    server.run(show_banner=False, log_level="critical")
