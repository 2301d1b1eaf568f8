"""A worker finds unused results in a real node's timeline. `tools/test_hazards.py` has the rules."""

from __future__ import annotations

from tests.jobs import hazard_tools
from tests.jobs.nodes import running
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes


def test_an_unused_result_is_logged_with_and_without_a_session() -> None:
    with running(1, hazard_tools, 1) as nodes:
        nodes.client.create_session("s").submit("changes_key").result()
        nodes.client.submit("moves").result()
        wait_until(lambda: nodes.command("worker", "logs").count("@workflow") == 2)
