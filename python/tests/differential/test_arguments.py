"""Compares the conversions and schemas of arguments with those of 0.10.0.

`arguments.json.xz` has what that release makes of each value. To record it again, run this module with the
Python of 0.10.0: python -m tests.differential.test_arguments
"""

import copy
import functools
import json
import lzma
from pathlib import Path

import pytest
from jsonschema import Draft202012Validator

from snakepit._offers.source import create_host
from snakepit._proto.worker_v1_pb2 import JobAttempt
from snakepit._tools._readers import parameter_readers, strict_reader
from snakepit._tools._types import Signature, parse
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid
from tests.differential.argument_tools import (
    CASES,
    NEWLY_CONVERTED,
    TOOLS,
    as_json,
    may_be_converted,
    variants,
)
from tests.support.arguments import receiver

RECORDING = Path(__file__).with_name("arguments.json.xz")


@functools.cache
def recorded():
    return json.loads(lzma.decompress(RECORDING.read_bytes()))


def values_of(name):
    return list(variants(as_json(CASES[name][1])))


def outcomes(name, read):
    """What a tool gets for each value, or None if it is rejected."""

    def outcome(value):
        try:
            return repr(read(copy.deepcopy(value)))
        except (Invalid, MisfitError):
            return None

    return list(map(outcome, values_of(name)))


def reader(name, **options):
    return parameter_readers(Signature(TOOLS[name]), **options).get("x", lambda value: value)


def result_reader(name):
    def read(value):
        # This also raises MisfitError for a type that has no strict reader.
        return strict_reader(parse(CASES[name][0]))(value)

    return read


def schema_of(name):
    return json.loads(create_host([TOOLS[name]], slots=1).specs[0].input_schema_json)


@pytest.mark.parametrize("name", CASES)
def test_stored_jobs_and_digests_keep_their_conversions(name):
    for job in (JobAttempt(), JobAttempt(safe_defaults=True, earlier_arguments=True)):
        assert outcomes(name, receiver(CASES[name][0], job)) == recorded()[name]["by_name"]
    assert outcomes(name, reader(name, basic=True)) == recorded()[name]["basic"]
    assert outcomes(name, result_reader(name)) == recorded()[name]["result"]


@pytest.mark.parametrize("name", [name for name in CASES if name not in NEWLY_CONVERTED])
def test_new_calls_differ_only_in_rejecting_what_the_schema_rejects(name):
    schema = Draft202012Validator(recorded()[name]["schema"])
    today = outcomes(name, receiver(CASES[name][0], JobAttempt(safe_defaults=True)))
    for value, new, old in zip(values_of(name), today, recorded()[name]["by_name"], strict=True):
        # Unlike nodes, `jsonschema` lets `$` match before a final newline.
        is_invalid = not schema.is_valid({"x": value}) or value == "a\n"
        assert new == old or (new is None and is_invalid), value


@pytest.mark.parametrize("name", CASES)
def test_new_calls_reject_what_the_schema_rejects(name):
    schema = Draft202012Validator(schema_of(name))
    for value, outcome in zip(values_of(name), outcomes(name, receiver(CASES[name][0])), strict=True):
        assert outcome is None or schema.is_valid({"x": value}) or may_be_converted(value), value


def test_only_the_schemas_of_generic_types_have_changed():
    changed = {name for name in CASES if schema_of(name) != recorded()[name]["schema"]}
    assert changed == {"generic", "generic_alias"}


def record():
    found = {
        name: {
            "by_name": outcomes(name, reader(name)),
            "basic": outcomes(name, reader(name, basic=True)),
            "result": outcomes(name, result_reader(name)),
            "schema": schema_of(name),
        }
        for name in CASES
    }
    RECORDING.write_bytes(lzma.compress(json.dumps(found).encode()))


if __name__ == "__main__":
    record()
