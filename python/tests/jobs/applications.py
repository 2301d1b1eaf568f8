"""Three applications: an upload, an order with a timeout, and a chat. Each can be held in its middle."""

from __future__ import annotations

from collections.abc import Iterator

from snakepit import Session, Transaction, current_job, durable, tool
from tests.jobs.outside import Outside


@tool(idempotent=True)
def count_words(text: str, outside: str) -> Iterator[dict[str, int]]:
    lines, words = text.splitlines(), 0
    for number, line in enumerate(lines, 1):
        words += len(line.split())
        yield {"line": number, "of": len(lines), "words": words}
        if number == 2:
            Outside(outside).hold("upload")


@tool
def place(session: Transaction, amount: int, patience_s: float, outside: str) -> None:
    if "state" not in session:
        session.update({"amount": amount, "state": "open", "outside": outside})
        session.submit("decide", job_name="timeout", delay_s=patience_s, approved=False)


@tool
def decide(session: Transaction, approved: bool) -> str:
    if session["state"] == "open":
        session["state"] = "approved" if approved else "declined"
        if approved:
            session.submit("charge", job_name="charge")
    return str(session["state"])


@durable(retries=8)
def charge(session: Session) -> None:
    key = current_job().idempotency_key
    Outside(session["outside"]).hold(f"bank {session.id} {key}")
    session["receipt"] = key
    session["state"] = "paid"


@durable(serial=True)
def answer(session: Transaction, text: str, outside: str) -> str:
    reply = f"{text} after {len(session.get('chat', []))}"
    session.append("chat", text)
    Outside(outside).hold(f"model {text}")
    session.append("chat", reply)
    return reply
