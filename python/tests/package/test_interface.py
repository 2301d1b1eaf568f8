"""Compares the Python and gRPC interfaces with their snapshots in `cluster-tests/interface`."""

from __future__ import annotations

from tests.package import interface


def test_grpc() -> None:
    interface.check("grpc", interface.grpc_lines())


def test_python() -> None:
    items = interface.python_items()
    # Programs cannot rely on a private base class.
    today = [interface.to_line(path, signature) for path, signature in items.items() if " is a _" not in path]
    interface.check("python", today)
