# `snakepit doctor` runs this script to load an adapter as a worker does. The last line of output is a JSON
# object with the names of the tools.
import json
import sys

import snakepit.worker._worker  # noqa: F401
from snakepit.worker._host import load

# Some extension modules turn the global lock on when they are imported. Both the package and the adapter can
# import such modules.
gil_is_on = getattr(sys, "_is_gil_enabled", lambda: True)
gil_before = gil_is_on()
try:
    host = load(sys.argv[1])
    result = {"tools": sorted(spec.name for spec in host.specs)}
except BaseException as error:
    hint = getattr(error, "hint", "")
    result = {"error": f"{type(error).__name__}: {error}", "hint": hint if isinstance(hint, str) else ""}
result["gil"] = gil_is_on()
result["gil_before"] = gil_before
print()
print(json.dumps(result))
