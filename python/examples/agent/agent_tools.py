"""The tools of the agent. They keep its plan, its chat and its files in the caller's session.

Each tool is atomic, and changes nothing if it is called a second time. So after the death of a node, the
agent can repeat a call whose result it has not received.
"""
# Callers do not pass `session`, so the docstrings do not describe it.
# ruff: noqa: D417

from typing import Any

from snakepit import Content, Transaction, tool


@tool
def read_work(session: Transaction) -> dict[str, Any]:
    """Return the plan and the newest messages of the chat. Call this first, to see what is left to do."""
    return {"plan": session.get("plan", []), "chat": session.get("chat", [])[-4:]}


@tool
def make_plan(session: Transaction, goal: str, steps: list[str]) -> None:
    """Store the plan, unless there is one already.

    Args:
        goal: What the user has asked for.
        steps: The title of each step, in order.
    """
    if "plan" not in session:
        session["plan"] = [{"title": title, "file": None} for title in steps]
        session.append("chat", {"role": "user", "content": goal})
        session.append("chat", {"role": "assistant", "content": f"My plan: {'; '.join(steps)}"})


@tool
def finish_step(session: Transaction, number: int, text: str) -> None:
    """Write the result of a step to a file, mark the step as done, and report it in the chat.

    Args:
        number: The place of the step in the plan, from 1.
        text: The content of the file.
    """
    plan = session["plan"]
    if not 1 <= number <= len(plan):
        raise ValueError(f"there is no step {number}; give a number from 1 to {len(plan)}")
    step = plan[number - 1]
    if step["file"] is None:
        step["file"] = f"step-{number}.md"
        session["plan"] = plan
        session[f"files/{step['file']}"] = text
        session.append("chat", {"role": "assistant", "content": f"I have written {step['file']}."})


@tool
def read_file(session: Transaction, name: str) -> Content:
    """Return a file.

    Args:
        name: The name that the plan has for it, such as step-1.md.
    """
    return Content.resource(f"agent://files/{name}", session[f"files/{name}"], "text/markdown")
