"""Step results that a release has stored stay readable."""

from pathlib import Path

import pytest

from snakepit._proto.session_v1_pb2 import StepResult
from tests.support.typed_values import outline
from tests.values.stored_results import RESULTS, values


@pytest.mark.parametrize(
    "file", sorted(Path(__file__).with_name("recorded").iterdir()), ids=lambda it: it.stem
)
def test_a_recorded_result_has_its_values(file: Path) -> None:
    read = RESULTS.read(StepResult.FromString(bytes.fromhex(file.read_text())))
    assert outline(read) == outline(values()[: len(read)])
