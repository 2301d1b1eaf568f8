"""Classifies the methods of sessions and jobs, and has a workflow that calls one after a failure."""

import contextlib

from snakepit import Session, durable, step, workflow
from snakepit.errors import NotFound
from tests.workflows.shop_tools import DAY, effect, ship

# Each takes the session and a finished child. A `read` is harmless until a variable is set after it.
CALLS = {
    "read": {
        "Session.__contains__": lambda session, _: "count" in session,
        "Session.__getitem__": lambda session, _: session["count"],
        "Session.__iter__": lambda session, _: [*iter(session)],
        "Session.__len__": lambda session, _: len(session),
        "Session.exists": lambda session, _: session.exists("missing"),
        "Session.get": lambda session, _: session.get("count"),
        "Session.get_many": lambda session, _: session.get_many("count"),
        "Session.history": lambda session, _: [*session.history("count")],
        "Session.info": lambda session, _: session.info(),
        "Session.items": lambda session, _: dict(session.items()),
        "Session.iter_variables": lambda session, _: [*session.iter_variables()],
        "Session.jobs": lambda session, _: [*session.jobs()],
        "Session.keys": lambda session, _: [*session.keys()],
        "Session.last": lambda session, _: session.last("log", 1),
        "Session.list_variables": lambda session, _: session.list_variables(),
        "Session.names": lambda session, _: session.names(),
        "Session.programs": lambda session, _: [*session.programs.list()],
        "Session.v": lambda session, _: session.v.count,
        "Session.values": lambda session, _: [*session.values()],
        "Session.variable": lambda session, _: session.variable("count"),
        "Job.status": lambda _, child: child.status(),
    },
    "harmless": {
        "Session.__bool__": lambda session, _: bool(session),
        "Session.__delitem__": lambda session, _: session.__delitem__("spare"),
        "Session.__setitem__": lambda session, _: session.__setitem__("count", 7),
        "Session.caller": lambda session, _: session.caller,
        "Session.delete": lambda session, _: session.delete("spare"),
        "Session.id": lambda session, _: session.id,
        "Session.job": lambda session, _: session.job("child"),
        "Session.put": lambda session, _: session.put("count", 7),
        "Session.set": lambda session, _: session.set("count", 7),
        "Session.wait_for": lambda session, _: session.wait_for("count", timeout_s=DAY),
        "Session.with_options": lambda session, _: session.with_options(timeout_s=5),
        "Job.id": lambda _, child: child.id,
        "Job.name": lambda _, child: child.name,
        "Job.result": lambda _, child: child.result(),
        "Job.session_id": lambda _, child: child.session_id,
    },
    "risky": {
        "Session.add": lambda session, _: session.add("count", 1),
        "Session.append": lambda session, _: session.append("log", "b"),
        "Session.ask": lambda session, _: session.ask("refund?", by="*", timeout_s=DAY),
        "Session.change": lambda session, _: session.change("count", lambda it: it + 1),
        "Session.extend": lambda session, _: session.extend("log", ["b"]),
        "Session.keep_last": lambda session, _: session.keep_last("log", 1),
        "Session.pop_last": lambda session, _: session.pop_last("log"),
        "Session.setdefault": lambda session, _: session.setdefault("missing", 1),
        "Session.submit": lambda session, _: session.submit("noop").result(),
        "Session.submit_with": lambda session, _: session.submit_with("noop", {}).result(),
        "Session.transact": lambda session, _: session.transact(lambda it: it.add("count", 1)),
        "Session.transaction": lambda session, _: add_in_block(session),
        "Session.update": lambda session, _: session.update("count", lambda it: it + 1),
        "Job.cancel": lambda _, child: child.cancel(),
        "Job.retry": lambda session, _: session.job("cancelled").retry(),
        "Job.stop": lambda _, child: child.stop(),
    },
    # These block or fail the workflow.
    "refused": {
        "Session.delete_session": lambda session, _: session.delete_session(),
        "Session.depend": lambda session, _: session.depend("count", "spare"),
        "Session.emit": lambda session, _: session.emit("log", "b"),
        "Session.export": lambda session, _: session.export(),
        "Session.optimize": lambda session, _: session.optimize("count").__enter__(),
        "Session.register": lambda session, _: session.register("new", 1),
        "Session.rollback": lambda session, _: session.rollback("count", 1),
        "Session.set_access": lambda session, _: session.set_access("count", []),
        "Session.set_ttl": lambda session, _: session.set_ttl(60),
        "Session.start_optimization": lambda session, _: session.start_optimization(
            "count", optimizer_id="me"
        ),
        "Session.stop_optimization": lambda session, _: session.stop_optimization("count", "id"),
        "Session.touch": lambda session, _: session.touch(),
        "Session.undepend": lambda session, _: session.undepend("count", "spare"),
        "Session.watch": lambda session, _: session.watch().__enter__(),
        "Job.answer": lambda _, child: child.answer(1, True),
        "Job.stream": lambda _, child: [*child.stream()],
    },
}


def add_in_block(session):
    with session.transaction() as variables:
        variables.add("count", 1)


@durable
def noop():
    pass


@step
def result(shop, job):
    effect(shop, "result", job)


@workflow
def handle(session: Session, shop: str, order: str, kind: str, then_set: bool = False):
    child = session.submit("noop", job_name="child")
    child.result()
    try:
        ship(shop, order)
    except ConnectionError:
        if kind == "own step":
            result(shop, job=child.id)
        else:
            with contextlib.suppress(NotFound):
                CALLS[kind][order](session, child)
        if then_set:
            session["credit"] = 40
        raise
