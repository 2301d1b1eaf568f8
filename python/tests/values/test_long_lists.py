"""Long lists take shortcuts in the encoder and the describer, which must agree with the way for one item."""

import math
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel

from snakepit._tools import _details
from snakepit._values import _encoding

NOON = datetime(2027, 1, 5, 12, tzinfo=UTC)


class Line(BaseModel):
    price: Decimal = Decimal(1)
    added: datetime = NOON
    weight: float = 0


@pytest.mark.parametrize(
    ("usual", "last"),
    [
        (1.5, math.nan),
        ({"a": [Decimal(1), NOON]}, {"a": [b"x"]}),
        ({"a": 1}, {"__snakepit_bytes__": "x"}),
        ({"a": 1}, {1: (2,)}),
        ({"a": NOON}, {"a": NOON.astimezone(ZoneInfo("Europe/Paris"))}),
        (Line(), Line(weight=math.inf)),
        (Line(price=Decimal(2)), Line(added=NOON.astimezone(ZoneInfo("Europe/Paris")))),
    ],
)
def test_a_long_list_is_sent_like_its_items(usual: Any, last: Any) -> None:
    for items in ([usual] * 20, [*[usual] * 20, last]):
        sent = _encoding.encode_json(items)
        assert sent == b"[%s]" % b",".join(_encoding.encode_json([item])[1:-1] for item in items)
        details = _details.describe_argument("x", items, sent) or {}
        for n, item in enumerate(items):
            part = details.get("each") or details.get("parts", {}).get(str(n))
            assert part == _details.describe_argument("x", item, sent)
