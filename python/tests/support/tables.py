"""The paths that a table can take between a client, tools and steps."""

import uuid
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from typing import Any

import attrs
import msgspec
import pydantic

from snakepit import CallOptions, Session, durable, step, testing, tool, workflow

RESULTS = (
    "call",
    "keyed call",
    "nested result",
    "job",
    "item",
    "returned",
    "item of a job",
    "last item of a job",
    "child job",
)
ARGUMENTS = ("argument", "argument by name", "nested argument", "job argument", "child argument")
STEPS = ("step", "step without annotation")
CLASSES = ("dataclass", "attrs", "msgspec", "pydantic")


class Paths:
    """Tools that are annotated with one kind of table or array, on an in-memory client."""

    def __init__(self, kind: Any, *, typed_results: bool = False) -> None:
        self.table: Any = None
        self._seen: list[Any] = []

        @dataclass
        class Report:
            title: str
            tables: dict[str, list[kind | None]]

        @dataclass
        class Checked:
            table: kind

            def __post_init__(self) -> None:
                assert hasattr(self.table, "shape")

        @attrs.define
        class Defined:
            table: kind

        class Struct(msgspec.Struct, rename="upper"):
            table: kind

        class Model(pydantic.BaseModel, arbitrary_types_allowed=True):
            table: kind

        def echo_of(name: str, holder: Any) -> Any:
            def echo(given: list[holder]) -> list[holder]:
                return given

            return holder, tool(name=f"echo_{name}")(echo)

        self._echoes = dict(
            zip(CLASSES, map(echo_of, CLASSES, (Checked, Defined, Struct, Model)), strict=True)
        )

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

        @step
        def load_plain():  # type: ignore[no-untyped-def]
            return self.table

        @workflow
        def use_step(is_annotated: bool) -> None:
            self._seen.append(load() if is_annotated else load_plain())

        @workflow
        def pass_to_child(session: Session) -> None:
            session.submit(take, table=load()).result()

        @workflow
        def use_child(session: Session) -> None:
            self._seen.append(session.submit(give).result())

        tools: list[Any] = [give, give_nested, give_items, give_serially, give_finally, take, take_nested]
        tools += [use_step, use_child, pass_to_child, *(echo for _, echo in self._echoes.values())]
        client: Any = testing.connect(tools, typed_results=typed_results)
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
            "argument by name": lambda: seen(client.call("take", table=self.table)),
            "child argument": lambda: seen(new_session().submit(pass_to_child).result()),
            "step": lambda: seen(client.submit(use_step, is_annotated=True).result()),
            "step without annotation": lambda: seen(client.submit(use_step, is_annotated=False).result()),
            "child job": lambda: seen(new_session().submit(use_child).result()),
        }

    def send(self, path: str, table: Any) -> Any:
        """What arrives at the end of a path. With one of `CLASSES`, the table goes to a tool and back."""
        self.table = table
        if path not in CLASSES:
            return self._paths[path]()
        holder, echo = self._echoes[path]
        given = [holder(table=table)]
        # Only the result of a call can have markers for arrays.
        [called], [stored] = (
            self.client.call(echo, given=given).value,
            self.client.submit(echo, given=given).result(),
        )
        assert repr(called.table) == repr(stored.table)
        return called.table
