"""An MCP server that notes its process and calls in the file `$LEDGER`. With a port, it serves HTTP."""

import os
import sys

from fastmcp import FastMCP
from fastmcp.exceptions import ToolError
from fastmcp.utilities.types import Image

server = FastMCP("bank", instructions="Pay only once.")


def note(line):
    with open(os.environ["LEDGER"], "a") as ledger:
        print(line, file=ledger)


@server.tool
def pay(to: str) -> dict:
    note(f"pay {to}")
    if to == "nobody":
        raise ToolError("no such account")
    return {"paid": to}


@server.tool
def cheque() -> Image:
    return Image(data=b"\x89PNG\xff", format="png")


if __name__ == "__main__":
    note(f"pid {os.getpid()}")
    options = {"transport": "http", "port": int(sys.argv[1])} if sys.argv[1:] else {}
    server.run(show_banner=False, log_level="critical", **options)
