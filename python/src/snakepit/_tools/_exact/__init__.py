"""The stored form of a step's result: readable JSON, and a description that restores the same objects.

Unlike a pickle, a description can't name a function to call. It creates only containers, standard types,
arrays, tables and classes with fields. Its format can only be extended. It is None for plain JSON, and
otherwise a map with these optional keys:

- `parts`: the descriptions of the items of a list or map, by index or key. `each` is that of all items.
- `class`: the `module:name` of an object's class. `arguments` has a generic model's type arguments.
- `state`: the description of the simpler value that stands for the object in the JSON.
- `detail`: the JSON and the description of what else the object needs, such as its time zone.
- `keys`: the JSON and the description of a map's keys. The JSON is `str` or `int` if their texts have it.
- `dump`: the JSON is a model's own dump, which it validates again. The value is a description of `_details`.
- `table`: the description of a table.
- `version`, `unset`: the checksum of a class with fields, and the fields that were never set.
- `converted`: the fields in which an object has become its JSON form, which their types convert back.
- `hidden`: the instance has hidden attributes. `kept` has the harmless ones, and `lost` names the others that
  its class can't rebuild.
"""

from __future__ import annotations

from snakepit._tools._exact._restore import restore
from snakepit._tools._exact._take import take

__all__ = ["restore", "take"]
