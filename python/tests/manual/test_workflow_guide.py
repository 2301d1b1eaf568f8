"""Runs the patterns that the workflow guide defines without submitting them."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

from snakepit import LocalCluster
from tests.manual.examples import Block, examples_of
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import wait_until


@needs_nodes
@examples_of("docs/guides/workflows.md", "Patterns", "python", count=1)
def test_patterns(tmp_path: Path, examples: list[Block]) -> None:
    sent = tmp_path / "sent"
    sent.touch()
    # The reminder comes after two seconds instead of a day, and messages go to a file.
    code = examples[0].text.replace("timeout=DAY", "timeout=2")
    code = code.replace("print(message)", f"with open({str(sent)!r}, 'a') as file: print(message, file=file)")
    (tmp_path / "shop_tools.py").write_text(code)
    (tmp_path / "pyproject.toml").write_text('[project]\nname="shop"\n[tool.snakepit]\nadapter="shop_tools"')
    with (
        LocalCluster(nodes=1, project=tmp_path, workers=1) as local,
        local.connect(principal="staff-eve") as client,
    ):
        shop = client.create_session("shop")
        review = shop.submit("review")
        wait_until(lambda: review.status().questions)
        [question] = review.status().questions
        wait_until(sent.read_text)
        review.answer(question.id, True)
        assert review.result() is True

        shop.submit("remind", customers=["ann"], at=datetime.now(UTC) + timedelta(seconds=2)).result()

        rental = shop.submit("rent")
        shop["returned"] = True
        rental.result()

        shop.submit("track")
        shop["parcel"] = "ZX81"
        wait_until(lambda: shop.get("ZX81") == "delivered")
    assert sent.read_text().splitlines() == [
        "a review is waiting",
        "ann, your cart is waiting",
        "our terms",
        "unlock the bike",
        "lock the bike",
    ]
