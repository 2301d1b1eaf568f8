"""Uses the client that openapi-python-client makes for `shop_tools`. The argument is the URL of a node."""

import datetime
import io
import json
import sys

from shop import Client, models
from shop.api.default import get_job
from shop.api.tools import call_find, call_label, call_order, call_ping, call_plan, stream_track, submit_ship
from shop.types import File

client = Client(sys.argv[1], raise_on_unexpected_status=True)
home = models.Address(street="Main")

order = models.OrderArguments(order=models.Order(shipping=home, billing=home))
receipt = call_order.sync(client=client, body=order).result
assert type(receipt) is models.Receipt
assert (receipt.total, receipt.status) == (4, models.OrderStatus.PAID)
assert models.OrderArguments.from_dict(order.to_dict()).order.billing == home
assert call_find.sync(client=client, body=models.FindArguments(key="a")).result == "a"

plan = models.PlanArguments(job=models.JobModel(parts=[models.JobModel()]))
assert call_plan.sync(client=client, body=plan).result == models.ResponseModel(text="1 parts")

lines = stream_track.sync(client=client).splitlines()
item, end = (json.loads(line.removeprefix("data:")) for line in lines if line.startswith("data:"))
assert (models.Receipt.from_dict(item).total, end) == (1, {})

submitted = submit_ship.sync(client=client, body=models.ShipArguments(to=home))
while (job := get_job.sync(client=client, id=submitted.id, wait_ms=30_000)).ended_at is None:
    pass
assert job.state is models.JobState.SUCCEEDED
assert models.Receipt.from_dict(job.result).status is models.OrderStatus.OPEN

problem = call_ping.sync(client=client, body=models.PingArguments(address=models.AddressOfPing(port=7)))
assert type(problem) is models.Problem
assert (problem.status, problem.exception.message) == (422, "port 7 is closed")

assert [name for name in models.__all__ if "Address" in name] == ["Address", "AddressOfPing"]


def label(**fields):
    form = models.LabelForm(image=File(io.BytesIO(b"png"), "a.png"), **fields)
    return call_label.sync(client=client, body=form).result


assert label(tags=["a"], weights="[]") == {"image": "png", "tags": ["a"], "note": None, "weights": []}
assert label(
    tags=["a,b", "007"],
    note="None",
    weights="[10, 9]",
    sizes=[1],
    grid="[[1], [2, 3]]",
    homes=[home],
    home=home,
    day=datetime.date(2027, 1, 4),
    status=models.OrderStatus.PAID,
    table='[{"price": 10}, {"price": 19.99}]',
) == {
    "image": "png",
    "tags": ["a,b", "007"],
    "note": "None",
    "weights": [10, 9],
    "sizes": [1],
    "grid": [[1], [2, 3]],
    "homes": [{"street": "Main"}],
    "home": {"street": "Main"},
    "day": "2027-01-04",
    "status": "paid",
    "table": {"price": {"0": 10, "1": 19.99}},
}
# A form has no null, so its class offers none.
assert not [name for name, hint in models.LabelForm.__annotations__.items() if "None" in hint]
