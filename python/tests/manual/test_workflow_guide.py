"""Runs the patterns that the workflow guide only defines, and the README's workflow twice."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

from snakepit import LocalCluster, testing
from tests.manual.examples import Block, examples_of, read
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

        for rental in (client.create_session("rental-1"), client.create_session("rental-2")):
            job = rental.submit("rent")
            wait_until(lambda job=job: job.status().state == "waiting")
            rental["returned"] = True
            job.result()

        shop.submit("track")
        shop["parcel"] = "ZX81"
        wait_until(lambda: shop.get("ZX81") == "delivered")
    assert sent.read_text().splitlines() == [
        "a review is waiting",
        "ann, your cart is waiting",
        *["our terms", "unlock the bike", "lock the bike"] * 2,
    ]


def test_each_payment_needs_its_own_confirmation(tmp_path: Path) -> None:
    [code] = [block.text for block in read("README.md") if "@workflow" in block.text]
    (tmp_path / "wallet_tools.py").write_text(code)
    manifest = tmp_path / "pyproject.toml"
    manifest.write_text('[project]\nname="shop"\n[tool.snakepit]\nadapter="wallet_tools"')
    with testing.connect(project=tmp_path) as client:
        wallet = client.create_session("wallet")
        for payment, credit in [("p1", 60), ("p2", 120)]:
            job = wallet.submit("top_up", payment=payment, amount=60)
            assert job.status().state == "waiting"
            wallet[f"confirmed-{payment}"] = True
            assert job.result() == credit
