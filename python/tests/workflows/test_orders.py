"""Jobs that share a session get their own signals and keys, and a cancel reaches awaited children."""

import copy

import pytest

from snakepit import testing
from snakepit.errors import ToolError
from tests.jobs.nodes import running
from tests.support.waiting import wait_until
from tests.workflows import order_tools
from tests.workflows.order_tools import DAY
from tests.workflows.shop import Shop

both_kinds = pytest.mark.parametrize("tool", ["order", "durable_order"])


@pytest.fixture(scope="module")
def nodes():
    with running(1, order_tools, 1) as nodes:
        yield nodes


@pytest.fixture(params=["memory", "node", "sealed"])
def shop(request, tmp_path):
    if request.param == "memory":
        with testing.connect(order_tools) as client:
            yield Shop(client, tmp_path)
    else:
        nodes = request.getfixturevalue("nodes")
        yield Shop(nodes.client, tmp_path, nodes, is_sealed=request.param == "sealed")


def neighbour(shop, name):
    """Another session, with the same subject if there is one."""
    other = copy.copy(shop)
    subject = shop.session.id.partition("sealed:")[2]
    other.session = shop.client.create_session(f"{shop.session.id}-{name}", subject=subject)
    return other


@pytest.fixture
def other(shop):
    return neighbour(shop, "other")


@pytest.mark.filterwarnings("ignore:.*has returned its default")
@pytest.mark.parametrize("tool", ["glance", "durable_glance"])
def test_a_job_that_gets_its_default_still_says_that_it_has_skipped_a_write(shop, tool):
    def run():
        job = shop.session.submit(tool)
        return job.result(), "skipped a write" in job.status().reason

    assert run() == ("unpaid", False)
    shop.session["paid"] = 1
    assert run() == (1, False)
    assert run() == ("unpaid", True)


@both_kinds
def test_each_order_needs_its_own_payment(shop, tool):
    session = shop.session
    session["paid"] = 1
    assert session.submit(tool).result() == 1
    second = session.submit(tool)
    assert shop.settle() == {"succeeded": 1, "waiting": 1}
    assert "skipped a write" in second.status().reason
    assert session.submit(tool, shared=True).result() == 1
    with pytest.raises(ToolError, match=r"skipped a write.*shared=True"):
        session.submit(tool, seconds=0).result()
    session["paid"] = 2
    assert second.result() == 2
    session["paid"] = 3
    assert session.submit(tool).result() == 3


@both_kinds
def test_a_deleted_payment_is_not_consumed_again(shop, tool):
    shop.session["paid"] = 1
    assert shop.session.submit(tool).result() == 1
    del shop.session["paid"]
    second = shop.session.submit(tool)
    assert shop.settle() == {"succeeded": 1, "waiting": 1}
    shop.session["paid"] = 2
    assert second.result() == 2


@both_kinds
def test_only_consumed_writes_are_skipped(shop, tool):
    for payer, amount in [("ann", 1), ("bob", 2), ("ann", 3), ("cy", 4)]:
        shop.session.with_options(principal=payer)["paid"] = amount
    paid = [shop.session.submit(tool, by=by).result() for by in ("*bob", "*", "*", "*")]
    assert paid == [2, 1, 3, 4]


@both_kinds
def test_a_job_keeps_the_writes_that_were_consumed_after_its_first_submit(shop, tool):
    late = shop.session.submit(tool, delay_s=DAY)
    late.cancel()
    shop.session["paid"] = 1
    assert shop.session.submit(tool).result() == 1
    late.retry()
    assert late.result() == 1


def test_a_restart_keeps_its_place(shop):
    for amount in (1, 2, 3):
        shop.session["paid"] = amount
    assert shop.session.submit("order").result() == 1
    assert shop.session.submit("instalments", paid=[]).result() == [2, 3]


def test_children_with_one_name_in_different_sessions_have_different_keys(shop):
    sessions = [shop.session, neighbour(shop, "ann").session, neighbour(shop, "bob").session]
    shop.session.submit("bill", customers=[session.id for session in sessions]).result()
    assert len({session.job("invoice").result() for session in sessions}) == 3


def awaiting(shop, target, **arguments):
    job = shop.session.submit("parent", target=target.session.id, **arguments)
    shop.settle()
    target.settle()
    return job


@pytest.mark.parametrize("is_remote", [False, True])
@pytest.mark.parametrize(
    ("arguments", "states"),
    [
        ({"tool": "invoice", "pause": DAY}, {"child": "cancelled"}),
        ({"tool": "payout"}, {"child": "cancelled", "transfer": "cancelled"}),
        ({"tool": "poll_bank"}, {"child": "waiting"}),
        ({"tool": "invoice", "pause": DAY, "awaits": False}, {"child": "waiting"}),
    ],
    ids=["unstarted", "workflow", "started", "not awaited"],
)
def test_a_cancel_reaches_awaited_children(shop, other, is_remote, arguments, states):
    target = other if is_remote else shop
    awaiting(shop, target, name="" if is_remote else "child", **arguments).cancel()
    target.settle()
    children = (job for job in target.session.jobs() if job.tool != "parent")
    assert {"child" if job.tool == arguments["tool"] else job.name: job.state for job in children} == states
    assert target.session.get("refunded", False) == (arguments["tool"] == "payout")


@pytest.mark.parametrize("reason", ["foreign", "observed", "dependency", "replaced"])
def test_a_child_carries_on(shop, reason):
    session = shop.session
    if reason == "foreign":
        session.submit("invoice", job_name="child", delay_s=DAY)
    job = awaiting(shop, shop, tool="invoice", pause=DAY, job_name="parent")
    if reason == "observed":
        session.submit("observer")
    elif reason == "dependency":
        session.submit("invoice", when_ended=[session.job("child")])
    elif reason == "replaced":
        session.submit("invoice", job_name="parent", replace_job=True)
    shop.settle()
    job.cancel()
    assert session.job("child").status().state == "waiting"


def test_a_named_child_in_another_session_may_be_shared(shop, other):
    first = awaiting(shop, other, tool="invoice", pause=DAY)
    awaiting(neighbour(shop, "second"), other, tool="invoice", pause=DAY)
    first.cancel()
    assert other.settle() == {"waiting": 1}


def test_children_that_wait_for_each_other_are_cancelled_together(shop):
    job = shop.session.submit("pipeline")
    shop.settle()
    job.cancel()
    assert shop.settle() == {"cancelled": 3}


def test_deleting_a_session_reaches_children_in_other_sessions(shop, other):
    awaiting(shop, other, tool="invoice", pause=DAY, name="")
    shop.session.delete_session()
    wait_until(lambda: other.settle() == {"cancelled": 1})
