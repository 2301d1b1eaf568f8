"""Runs the agent on three nodes, kills its node halfway, and shows who wrote what."""

import argparse
import asyncio
import os
import subprocess
from typing import Any

import models
from agent import Tools, advance

from snakepit import LocalCluster


async def work(cluster: LocalCluster, model: models.Model, goal: str) -> str:
    """Let the agent reach the goal, and print its files. Returns the id of its session."""
    tools = Tools(cluster.mcp_urls)
    created: Any = (await tools.call("create_session")).structured_content
    session_id: str = created["session_id"]
    for _ in range(2):
        print(await advance(tools, model, session_id, goal))

    cluster.kill(1)
    print("killed node 1 and its worker")

    while done := await advance(tools, model, session_id, goal):
        print(done)
    result: Any = (await tools.call("read_work", session_id=session_id)).structured_content
    for step in result["plan"]:
        file: Any = (await tools.call("read_file", session_id=session_id, name=step["file"])).content[0]
        print(f"\n--- {step['file']}\n{file.resource.text}")
    return session_id


def blame(cluster: LocalCluster, session_id: str, variable: str) -> None:
    """Print the author of each version of a variable."""
    arguments = ["var", "blame", variable, "--session", session_id]
    print("\n$ snakepit", *arguments, flush=True)
    program = os.environ.get("SNAKEPIT_BIN", "snakepit")
    subprocess.run([program, *arguments, "--endpoints", ",".join(cluster.endpoints)], check=True)  # noqa: S603


def main() -> None:
    """Read the command line and run the example."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("goal", nargs="?", default="Explain how to make a cup of tea.")
    parser.add_argument(
        "--model", default=models.SMALL, help=f"name or folder of a model, or {models.SCRIPTED}"
    )
    options = parser.parse_args()
    model = models.load(options.model)
    with LocalCluster(nodes=3, adapter="agent_tools", workers=1) as cluster:
        session_id = asyncio.run(work(cluster, model, options.goal))
        for variable in ("plan", "chat", "files/step-1.md"):
            blame(cluster, session_id, variable)


if __name__ == "__main__":
    main()
