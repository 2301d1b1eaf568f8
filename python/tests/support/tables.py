"""The paths that a table can take between a client, tools and steps."""

import contextlib
import logging
import uuid
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from typing import Any

from snakepit import CallOptions, Session, durable, step, testing, tool, workflow
from snakepit._tools import _table_changes

# On these, the client gets a description of the table.
RESULTS = (
    "call",
    "keyed call",
    "nested result",
    "job",
    "item",
    "returned",
    "item of a job",
    "last item of a job",
)
OTHERS = ("argument", "nested argument", "job argument", "step", "child job")


@dataclass
class Trip:
    """A table after one path, and the warnings on its way."""

    arrived: Any
    warnings: list[str]


class Paths:
    """Tools that are annotated with one kind of table, on an in-memory client."""

    def __init__(self, kind: Any, *, typed_results: bool = False) -> None:
        self.table: Any = None
        self._seen: list[Any] = []

        @dataclass
        class Report:
            title: str
            tables: dict[str, list[kind | None]]

        @tool
        def give() -> kind:
            return self.table

        @tool
        def give_nested() -> Report:
            return Report("report", {"b": [], "a": [None, self.table]})

        @tool
        def give_items() -> Iterator[kind]:
            yield self.table

        @durable(serial=True)
        def give_serially() -> Iterator[kind]:
            yield self.table

        @tool
        def give_finally() -> Generator[int, None, kind]:
            yield 1
            return self.table

        @tool
        def take(table: kind) -> None:
            self._seen.append(table)

        @tool
        def take_nested(tables: list[kind]) -> None:
            self._seen.extend(tables)

        @step
        def load() -> kind:
            return self.table

        @workflow
        def use_step() -> None:
            self._seen.append(load())

        @workflow
        def use_child(session: Session) -> None:
            self._seen.append(session.submit(give).result())

        tools: list[Any] = [give, give_nested, give_items, give_serially, give_finally, take, take_nested]
        client: Any = testing.connect([*tools, use_step, use_child], typed_results=typed_results)
        self.client = client

        def seen(_: object) -> Any:
            return self._seen.pop()

        def new_session() -> Any:
            return client.create_session(uuid.uuid4().hex)

        def returned() -> Any:
            stream = client.stream(give_finally)
            assert len(list(stream)) == 1
            return stream.result

        def keyed() -> Any:
            session = new_session()
            once = CallOptions(idempotency_key="once").bind(give)
            client.call(once, session=session)
            again = client.call(once, session=session)
            assert again.recorded
            return again.value

        def item_of_job() -> Any:
            [item] = client.stream(give_serially, new_session())
            return item

        self._paths: dict[str, Callable[[], Any]] = {
            "call": lambda: client.call(give).value,
            "keyed call": keyed,
            "nested result": lambda: client.call(give_nested).value.tables["a"][1],
            "job": lambda: client.submit(give).result(),
            "item": lambda: list(client.stream(give_items)).pop(),
            "returned": returned,
            "last item of a job": lambda: client.submit(give_items).result(),
            "argument": lambda: seen(client.call(take, table=self.table)),
            "nested argument": lambda: seen(client.call(take_nested, tables=[self.table])),
            "job argument": lambda: seen(client.submit(take, table=self.table).result()),
            "item of a job": item_of_job,
            "step": lambda: seen(client.submit(use_step).result()),
            "child job": lambda: seen(new_session().submit(use_child).result()),
        }

    def send(self, path: str, table: Any) -> Trip:
        self.table = table
        with table_warnings() as warnings:
            return Trip(self._paths[path](), warnings)


@contextlib.contextmanager
def table_warnings() -> Iterator[list[str]]:
    """Collect the warnings about tables, including those that this process has logged before."""
    _table_changes._log.cache_clear()
    warnings: list[str] = []

    def collect(record: logging.LogRecord) -> bool:
        if "Parquet" in record.getMessage():
            warnings.append(record.getMessage())
        return True

    logger = logging.getLogger("snakepit.worker")
    logger.addFilter(collect)
    try:
        yield warnings
    finally:
        logger.removeFilter(collect)
