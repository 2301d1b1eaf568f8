"""Steps that do or don't commit. As a script, it runs one of them in memory."""

# mypy: ignore-errors
import contextlib
import sys

from django.db import connection, transaction
from flask import g
from sqlalchemy import insert, select, text

from snakepit import sleep, step, testing, workflow
from tests.frameworks import django_tools  # noqa: F401
from tests.frameworks.flask_tools import Order, app, db, thread_session


@app.teardown_appcontext
def commit_if_asked(_):
    if g.pop("commits", False):
        db.session.commit()


STEPS = {
    "commits": lambda: [db.session.add(Order(id=1)), db.session.commit()],
    "reads": lambda: db.session.scalars(select(Order)).all(),
    "rolls_back": lambda: [db.session.execute(insert(Order).values(id=6)), db.session.rollback()],
    "adds": lambda: db.session.add(Order(id=2)),
    "flushes": lambda: [db.session.add(Order(id=3)), db.session.flush()],
    "changes": lambda: setattr(db.session.get(Order, 1), "id", 4),
    "executes": lambda: db.session.execute(text("-- all of them\ndelete from orders")),
    "no_rows": lambda: db.session.execute(text("delete from orders where id = 9")),
    "fails": lambda: [db.session.add(Order(id=7)), 1 / 0],
    "carries_over": lambda: [thread_session.add(Order(id=8)), 1 / 0],
    "django": lambda: [transaction.set_autocommit(False), connection.cursor().execute("create role bob")],
    "teardown": lambda: [db.session.add(Order(id=5)), g.setdefault("commits", True)],
}


@step(retries=0)
def save(name: str) -> None:
    STEPS[name]()


@workflow
def run(name: str) -> None:
    with app.app_context(), contextlib.suppress(ZeroDivisionError):
        save(name)
    sleep(0.01)


if __name__ == "__main__":
    with testing.connect([run]) as client:
        print(client.submit("run", name=sys.argv[1]).status().reason)
