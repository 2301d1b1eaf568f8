"""A finished step of a `@durable` job doesn't run again because a deploy has added optional parameters."""

import pytest

from snakepit import Transaction, current_job, step
from tests.tools.test_steps import postpone_once, result_of


def deployed(parameters, effect, **options):
    """A step that has these parameters from the second attempt on."""
    before = "amount, currency='eur'"
    function = eval(
        f"lambda {before if current_job().attempt == 1 else parameters}: effect()", {"effect": effect}
    )
    return step(function, name="charge", **options)


@pytest.mark.filterwarnings("ignore:.*ran charge anew")
@pytest.mark.parametrize("writes", [False, True])
@pytest.mark.parametrize("each_call", [None, False, True])
@pytest.mark.parametrize(
    ("parameters", "passed", "runs_again"),
    [
        ("amount, currency='eur', memo=None", {}, False),
        ("amount, tags=(), currency='eur', *, memo='', **more", {}, False),
        ("amount, currency='eur', a=1, b=2, c=3, d=4, e=5, f=6", {}, False),
        ("amount, currency='eur', tags=[]", {"tags": []}, False),
        ("amount, currency='eur', memo=None", {"memo": "gift"}, True),
        ("amount, currency='eur', count=1", {"count": True}, True),
        ("amount, currency='usd', memo=None", {}, True),
    ],
)
def test_new_parameters(parameters, passed, runs_again, each_call, writes):
    runs = []

    def order(session: Transaction):
        def effect():
            runs.append(current_job().attempt)
            if writes:
                session.add("charges")
            return len(runs)

        charge = deployed(parameters, effect, each_call=each_call)
        named = passed if current_job().attempt > 1 else {}
        results = {charge(40, **named), charge(40, **named)}
        postpone_once()
        return [len(results), session.get("charges", 0)]

    calls = 1 if each_call is False else 2
    assert result_of(order) == [calls, calls * writes]
    assert runs == [1] * calls + [2] * calls * runs_again


def test_an_unfinished_step_keeps_the_results_of_its_inner_steps():
    runs = []

    def effect():
        step(lambda: runs.append(1), name="inner", each_call=True)()
        postpone_once()

    def order():
        deployed("amount, currency='eur', memo=None", effect)(40)

    result_of(order)
    assert runs == [1]
