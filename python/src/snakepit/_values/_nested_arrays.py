"""What the JSON of the arrays inside lists and maps lacks: their dtypes and shapes.

Any client can read the items and the result of a job, so their arrays are plain lists. A worker sends this
description as metadata beside them. It is stored with results, so its format can only be extended.
"""

from __future__ import annotations

import base64
import contextlib
import json
import zlib
from collections.abc import Iterator, Mapping
from typing import Any, Final

from snakepit._values import _arrays, _encoding, _table_types
from snakepit.errors import Invalid

# The key in the metadata of a result or item.
KEY: Final = "snakepit.arrays"
# A result can also have a description of its tables. See `_table_types.BYTES_MAX`.
RESULT_BYTES_MAX: Final = 12 << 10
ITEM_BYTES_MAX: Final = 1 << 20


def describe(value: object) -> str:
    """The description of the arrays in a value that has been encoded; empty if it has none."""

    def outline(part: object) -> Any:
        raw = _arrays.raw(_arrays.from_tensor(part))
        return None if raw is None else {_encoding.ARRAY_TAG: [raw.dtype, raw.shape]}

    try:
        found = list(_find(json.loads(_encoding.encode_json(value, hook=outline)), ()))
    except Invalid:
        # The value was encoded with markers for its unknown objects, and such values have only lists.
        return ""
    return base64.b64encode(zlib.compress(json.dumps(found).encode())).decode() if found else ""


def _find(outlined: Any, path: _table_types.Path) -> Iterator[tuple[_table_types.Path, str, list[int]]]:
    if isinstance(outlined, dict) and _encoding.ARRAY_TAG in outlined:
        dtype, shape = outlined[_encoding.ARRAY_TAG]
        yield path, dtype, shape
    elif isinstance(outlined, (dict, list)):
        for n, part in enumerate(outlined.values() if isinstance(outlined, dict) else outlined):
            yield from _find(part, (*path, n))


def restore(sent: Any, metadata: Mapping[str, str]) -> Any:
    """Turn the described lists of a decoded value into read-only arrays. Without numpy, they stay lists."""
    if KEY not in metadata or len(metadata[KEY]) > ITEM_BYTES_MAX:
        return sent
    root = [sent]
    with contextlib.suppress(ImportError):
        import numpy

        for path, dtype, shape in json.loads(zlib.decompress(base64.b64decode(metadata[KEY]))):
            steps: _table_types.Path = (0, *path)
            parent, last = _table_types.at(root, steps[:-1]), steps[-1]
            key = list(parent)[last] if isinstance(parent, dict) else last
            parent[key] = numpy.array(parent[key], dtype).reshape(shape)
            parent[key].flags.writeable = False
    return root[0]
