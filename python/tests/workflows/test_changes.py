"""Open jobs survive ordinary changes to their code, unchanged or with one `ignore` or `changed`."""

import asyncio
import dataclasses
import json

import pydantic
import pytest

from snakepit import Session, changed, current_job, sleep, step
from snakepit.errors import Invalid, Refused
from snakepit.worker._host._adapter import Host
from snakepit.worker._jobs._step_values import StepValues
from snakepit.worker._workflows._arguments import Arguments
from snakepit.worker._workflows._model import Entry
from tests.workflows import test_guards
from tests.workflows.test_guards import DAY, do, do_async, done

start = test_guards.start


@pytest.fixture
def shop(start, monkeypatch):
    """Its workflow calls the function of the latest deploy, and then waits for `go`."""

    class Shop:
        releases = 0

        def deploy(self, function):
            self.function = function
            self.releases += 1
            monkeypatch.setattr(Host, "code", property(lambda _: f"r{self.releases}"))
            return self

        def submit(self):
            def run(session: Session):
                self.function(session)
                session.wait_for("go", timeout_s=100 * DAY)

            return start(run) if self.releases == 1 else start.session.submit("run")

        def finish(self):
            start.session["go"] = True
            start.client.run_jobs(advance_s=2 * DAY)

    return Shop()


def named(name, **options):
    return step(lambda what, note="": done.append([name, what, note]), name=name, **options)


Order = pydantic.create_model("Order", id=(int, ...))
GiftOrder = pydantic.create_model(
    "Order", id=(int, ...), gift=(bool, False), tags=(list, pydantic.Field(default_factory=list))
)
Line = dataclasses.make_dataclass("Line", ["id"])
GiftLine = dataclasses.make_dataclass("Line", ["id", ("gift", bool, False)])


def ask(session, text):
    session.ask(text, by="*", timeout_s=DAY, default=False)


@step(name="find")
def find_order() -> Order:
    return do({"id": 1})


@step(name="find")
def find_priced_order() -> pydantic.create_model("Order", id=(int, ...), price=(int, ...)):
    return do({"id": 1, "price": 2})


# The old code, the new code, and the remedy: nothing, `changed`, or a third version.
CHANGES = {
    "a renamed step": (lambda _: named("a")(1), lambda _: named("b")(1), changed),
    "an earlier step": (lambda _: do(1), lambda _: [do(0), do(1)], changed),
    "a model's new field": (lambda _: named("a")(Order(id=1)), lambda _: named("a")(GiftOrder(id=1)), None),
    "a nested new field": (
        lambda _: named("a")({7: [Line(1)]}),
        lambda _: named("a")({7: [GiftLine(1)]}),
        None,
    ),
    "a new field beside a secret": (
        lambda _: named("a")(Line(1), "password=x"),
        lambda _: named("a")(GiftLine(1), "password=x"),
        None,
    ),
    "a result's required field": (lambda _: find_order(), lambda _: find_priced_order(), changed),
    "a prompt or a default": (
        lambda _: named("a")(1, "Draft"),
        lambda _: named("a")(1, "Write"),
        lambda _: named("a", ignore=["note"])(1, object()),
    ),
    "a shorter sleep": (lambda _: sleep(DAY), lambda _: sleep(60), None),
    "a typo in a status": (
        lambda it: it.put("status", "payed"),
        lambda it: it.put("status", "paid"),
        changed,
    ),
    "a reworded question": (lambda it: ask(it, "ok?"), lambda it: ask(it, "Ship it?"), changed),
}


@pytest.mark.parametrize("change", CHANGES)
def test_the_next_release_finishes_the_jobs_of_both_versions(shop, change):
    old, new, remedy = CHANGES[change]
    jobs = [shop.deploy(old).submit(), shop.deploy(new).submit()]
    effects = list(done)
    if remedy is changed:
        shop.deploy(lambda session: new(session) if changed("it") else old(session))
    else:
        shop.deploy(remedy or new)
    shop.finish()
    assert ([job.status().state for job in jobs], done) == (["succeeded"] * 2, effects)


@pytest.mark.parametrize("change", ["a model's new field", "a prompt or a default"])
def test_a_rollback_finishes_newer_jobs(shop, change):
    old, new, remedy = CHANGES[change]
    job = shop.deploy(remedy or new).submit()
    shop.deploy(old).finish()
    assert (job.status().state, len(done)) == ("succeeded", 1)


@pytest.mark.parametrize(
    ("old", "new", "name"),
    [
        ((40, "x"), (400, "x"), "what"),
        ((40, "x"), (40,), "note"),
        ((Order(id=40),), (GiftOrder(id=40, gift=True),), "what"),
        ((1, "token=a40"), (1, "token=b40"), "note"),
        ((40, "token=a"), (400, "token=a"), "what"),
    ],
)
def test_a_block_names_the_argument_but_not_its_value(shop, old, new, name):
    shop.deploy(lambda _: named("pay")(*old)).submit()
    with pytest.raises(Refused, match=rf"other arguments \({name}\)\n.*changed") as caught:
        shop.deploy(lambda _: named("pay")(*new)).finish()
    assert "40" not in str(caught.value)


def test_the_hint_for_a_reordered_loop_pays_everybody_once(shop):
    def pay_all(sellers):
        for seller in sellers:
            do(seller)
            sleep(60)

    job = shop.deploy(lambda _: pay_all("cab")).submit()
    with pytest.raises(Refused, match="changed") as caught:
        shop.deploy(lambda _: pay_all("abc")).finish()
    assert "ignore" not in caught.value.hint
    shop.deploy(lambda _: pay_all("abc" if changed("order") else "cab"))
    job.retry()
    shop.finish()
    assert done == ["c", "a", "b"]


def test_the_hint_for_a_renamed_parameter_suggests_its_old_name(shop):
    shop.deploy(lambda _: step(lambda amount: amount, name="pay")(40)).submit()
    with pytest.raises(Refused, match="its old name"):
        shop.deploy(lambda _: step(lambda cents: cents, name="pay")(40)).finish()


def test_without_a_deploy_a_block_blames_the_code(shop):
    amounts = [40]
    shop.deploy(lambda _: do(amounts[-1])).submit()
    amounts.append(400)
    with pytest.raises(Refused, match="isn't deterministic") as caught:
        shop.finish()
    assert "roll back" not in str(caught.value)


def test_a_deleted_sleep_does_not_shorten_the_next_one(shop, start):
    shop.deploy(lambda _: [sleep(3600), do("remind"), sleep(30 * DAY), do("delete")]).submit()
    shop.deploy(lambda _: [sleep(30 * DAY), do("delete")])
    start.client.run_jobs(advance_s=29 * DAY)
    assert done == []
    start.client.run_jobs(advance_s=2 * DAY)
    assert done == ["delete"]


def test_a_guarded_sleep_does_not_consume_an_old_one(shop):
    jitter = iter(range(1000))

    def run(_session):
        sleep(next(jitter) / 1000)
        if shop.releases > 1 and changed("pause"):
            sleep(30 * DAY)
        sleep(3 * DAY)

    job = shop.deploy(run).submit()
    shop.finish()
    shop.deploy(run).finish()
    assert job.status().state == "succeeded"


def test_concurrent_sleeps_keep_their_timers_if_random_durations_coincide(start):
    offsets = iter(range(1000))

    async def send_later(index, seconds):
        await asyncio.sleep(seconds)
        await do_async(index)

    async def run():
        offset = next(offsets)
        await asyncio.gather(*(send_later(index, 60 * (1 + index + offset)) for index in range(4)))

    start(run)
    start.client.run_jobs(advance_s=DAY)
    assert done == [0, 1, 2, 3]


@pytest.mark.parametrize(
    ("order", "ignored", "expected"),
    [
        (GiftOrder(id=1), ["note"], []),
        (GiftOrder(id=1), [], ["note"]),
        (GiftOrder(id=2), ["note"], ["order"]),
        (GiftOrder(id=1, tags=["x"]), ["note"], ["order"]),
    ],
)
def test_steps_of_0_6_are_compared_by_their_stored_arguments(order, ignored, expected):
    recorded = json.dumps({"order": {"id": 1, "gift": False}, "note": "old"}).encode()
    values = StepValues(lambda order, note: [order, note], "ship", converts=True)
    start = Entry("start")
    start.full_arguments = recorded
    assert Arguments(values, (order, "new"), {}, ignored).differences(start) == expected


def test_only_parameters_can_be_ignored():
    with pytest.raises(Invalid, match="no parameter 'promt'"):
        named("a", ignore=["promt"])


def test_one_old_branch_is_found_among_many_names(shop):
    job = shop.deploy(lambda _: do(False)).submit()
    shop.deploy(lambda _: do(*[changed(str(name)) for name in range(12)][:1])).finish()
    assert job.status().state == "succeeded"


def test_a_failed_step_keeps_its_key_if_it_is_rerun_with_a_new_field(shop):
    @step
    def pay(order):
        do(current_job().idempotency_key)
        return order.gift

    job = shop.deploy(lambda _: pay(Order(id=1))).submit()
    shop.deploy(lambda _: pay(GiftOrder(id=1)))
    job.retry(from_step=1, force=True)
    shop.finish()
    assert (job.status().state, done) == ("succeeded", [done[0]] * 2)


def test_a_step_gets_the_answer_of_its_workflow(shop):
    shop.deploy(lambda _: [do("old"), sleep(60)]).submit()
    report = step(lambda: do(changed("it")), name="report")
    shop.deploy(lambda _: [do("new" if changed("it") else "old"), sleep(60), report()]).finish()
    assert done == ["old", False]


def test_jitter_does_not_send_a_new_job_down_the_old_path(shop):
    runs = []

    def run(_session):
        runs.append(changed("provider"))
        # Only the first run, and any run on the old path, draw the recorded duration.
        sleep(60 if len(runs) == 1 or not runs[-1] else 120)
        do(runs[-1])

    shop.deploy(run).submit()
    shop.finish()
    assert done == [True]
    assert all(runs)


def test_a_job_that_a_rollback_has_put_on_the_old_path_stays_there(shop, start):
    def run(is_new):
        sleep(60)
        do(is_new)
        sleep(DAY)
        do(is_new)

    shop.deploy(lambda _: run(changed("it"))).submit()
    shop.deploy(lambda _: run(False))
    start.client.run_jobs(advance_s=600)
    shop.deploy(lambda _: run(changed("it"))).finish()
    assert done == [False, False]


def test_a_cut_drops_the_answer_with_its_entry(shop, start):
    def run(is_new):
        do("begin")
        sleep(30 * DAY if is_new else DAY)

    job = shop.deploy(lambda _: run(changed("it"))).submit()
    shop.deploy(lambda _: run(False))
    job.retry(from_step=1, force=True)
    start.client.run_jobs()
    shop.deploy(lambda _: run(changed("it"))).finish()
    assert job.status().state == "succeeded"
