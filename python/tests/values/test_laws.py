"""Sends generated values over every path, and expects them to arrive as they were."""

from collections.abc import Iterator
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from snakepit import Session, connect, durable, sleep, step, testing, tool, workflow
from tests.support.typed_values import outline, typed_values


@given(typed_values(for_steps=True), st.booleans(), st.sampled_from([None, True]))
def test_a_steps_caller_gets_what_its_function_returned(
    typed: tuple[Any, Any], is_annotated: bool, each_call: bool | None
) -> None:
    hint, value = typed
    runs, seen = [], []

    def function() -> Any:
        runs.append(1)
        return value

    function.__annotations__ = {"return": hint} if is_annotated else {}
    load = step(function, name="load", each_call=each_call)

    @step
    def items() -> Iterator[Any]:
        runs.append(1)
        yield value

    @workflow
    def replayed() -> None:
        seen.append(outline(load()))
        sleep(3600)

    @durable(retries=1, retry_delay_s=0)
    def retried() -> None:
        seen.extend(map(outline, (load(), *items())))
        if len(seen) == 4:
            raise ConnectionError

    with testing.connect([replayed, retried]) as client:
        job = client.submit(replayed)
        client.run_jobs(advance_s=3600)
        job.result()
        client.submit(retried).result()
    assert (seen, len(runs)) == ([outline(value)] * 6, 3)


@given(typed_values(), st.booleans())
def test_arguments_and_typed_results_arrive_as_they_were(typed: tuple[Any, Any], typed_results: bool) -> None:
    hint, value = typed
    seen = []

    def function(x: Any) -> Any:
        seen.append(outline(x))
        return x

    def generator(x: Any) -> Any:
        yield x

    def other_generator(x: Any) -> Any:
        yield x

    function.__annotations__ = {"x": hint, "return": hint}
    generator.__annotations__ = other_generator.__annotations__ = {"x": hint, "return": Iterator[hint]}
    echo, stream = tool(name="echo")(function), tool(name="stream")(generator)
    stream_job = durable(name="stream_job")(other_generator)

    @workflow
    def parent(session: Session) -> None:
        seen.append(outline(session.submit(echo, x=value).result()))
        seen.append(outline(connect().call(echo, x=value).value))

    with testing.connect([echo, stream, stream_job, parent], typed_results=typed_results) as client:
        client.call("echo", x=value)
        client.submit("echo", x=value).result()
        results = [client.call(echo, x=value).value, client.submit(echo, x=value).result()]
        results += [*client.stream(stream, x=value), *client.stream(stream_job, x=value)]
        client.create_session("s").submit(parent).result()
    assert len(seen) >= 8
    assert [*seen, *map(outline, results)] == [outline(value)] * (len(seen) + 4)
