"""Tests of the names that the package exports."""

from __future__ import annotations

import inspect
import subprocess
import sys
from pathlib import Path
from typing import Literal, get_origin

import pytest

import snakepit
from snakepit._proto import snakepit_bridge_pb2, snakepit_bridge_pb2_grpc
from tests.support import methods


def test_exports_are_documented() -> None:
    readme = (Path(__file__).parents[2] / "README.md").read_text()
    section = readme.partition("\n## API overview\n")[2].partition("\n#")[0]
    rows = [line for line in section.splitlines() if line.startswith("| ")]
    documented = {name for row in rows for name in row.split("`")[1::2] if not name.startswith(".")}
    # One sentence below the table explains the variants for asyncio.
    assert {name.removeprefix("Async") for name in snakepit.__all__} == documented - {"KeyError"}
    assert sorted(snakepit.__all__) == list(snakepit.__all__)
    for name in snakepit.__all__:
        value = getattr(snakepit, name)
        # A literal type has its text only in the source, where the generator of the reference requires it.
        assert value.__doc__ or get_origin(value) is Literal, name


def test_snakepit_modules_are_aliases() -> None:
    import snakepit_bridge_pb2 as messages
    import snakepit_bridge_pb2_grpc as service

    assert messages is snakepit_bridge_pb2
    assert service is snakepit_bridge_pb2_grpc
    assert callable(service.BridgeServiceStub)


def test_snakepit_modules_can_be_imported_first() -> None:
    program = (
        "import snakepit_bridge_pb2_grpc, snakepit_bridge_pb2, snakepit; print(snakepit_bridge_pb2.Variable)"
    )
    completed = subprocess.run(
        [sys.executable, "-W", "error", "-c", program], capture_output=True, check=True
    )
    assert b"snakepit._proto.snakepit_bridge_pb2.Variable" in completed.stdout


def test_worker_does_not_import_optional_packages() -> None:
    program = (
        "import sys, snakepit.worker._worker; print([m for m in ('numpy', 'sklearn') if m in sys.modules])"
    )
    completed = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)
    assert completed.stdout == b"[]\n"


def test_methods_match_the_schema() -> None:
    for method in methods.ALL:
        descriptor = methods.method_descriptor(method)
        assert descriptor.input_type is method.request.DESCRIPTOR
        assert descriptor.output_type is method.response.DESCRIPTOR


def _public(kind: type) -> set[str]:
    return {name for name in dir(kind) if not name.startswith("_")}


@pytest.mark.parametrize(
    ("sync_class", "async_class", "difference"),
    [
        # `v` reads and writes without waiting, so asyncio has no equivalent.
        (snakepit.Session, snakepit.AsyncSession, {"v"}),
        (snakepit.Client, snakepit.AsyncClient, set()),
        (snakepit.Optimization, snakepit.AsyncOptimization, set()),
        (snakepit.Programs, snakepit.AsyncPrograms, set()),
        (snakepit.Service, snakepit.AsyncService, {"start"}),
        (snakepit.ToolStream, snakepit.AsyncToolStream, {"close", "aclose"}),
        (snakepit.Watch, snakepit.AsyncWatch, {"close", "aclose"}),
    ],
)
def test_sync_and_async_classes_have_the_same_methods(
    sync_class: type, async_class: type, difference: set[str]
) -> None:
    assert _public(sync_class) ^ _public(async_class) == difference
    for name in _public(sync_class) & _public(async_class):
        if inspect.isfunction(getattr(sync_class, name)):
            sync_parameters = inspect.signature(getattr(sync_class, name)).parameters
            async_parameters = inspect.signature(getattr(async_class, name)).parameters
            assert list(sync_parameters) == list(async_parameters), name
