"""Exports with every kind of event and value are verified."""

from __future__ import annotations

import pytest

from snakepit._proto import events_v1_pb2 as pb
from tests.verify.exports import check, export
from tests.verify.samples import REMOVED, SAMPLES, VALUES, Sample


def test_samples_have_every_kind_of_event() -> None:
    fields = pb.Event.DESCRIPTOR.oneofs_by_name["payload"].fields
    assert {field.message_type and field.message_type.name for field in fields} == {
        sample.event for sample in (*SAMPLES, REMOVED)
    }
    kinds = pb.Value.DESCRIPTOR.oneofs_by_name["kind"].fields
    value_kinds = {sample.payload["variable_set"].value.WhichOneof("kind") for sample in VALUES}
    assert {field.name for field in kinds} == value_kinds


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda sample: f"{sample.event}-{sample.change[-40:]}")
def test_event_verifies(sample: Sample) -> None:
    exported = export([sample])
    verified = check(exported.data, exported.manifest, exported.checkpoint())
    assert (verified.signed_by, verified.signed_to) == ("test-cluster", 1)


@pytest.mark.parametrize("first", [1, 2, 8, 9, 14, 40, len(SAMPLES)])
def test_ranges_verify_from_any_position(first: int) -> None:
    exported = export(SAMPLES, first)
    for size in range(first - 1, len(SAMPLES) + 1):
        verified = check(exported.data, exported.manifest, exported.checkpoint(), exported.checkpoint(size))
        assert verified.signed_to == len(SAMPLES)
