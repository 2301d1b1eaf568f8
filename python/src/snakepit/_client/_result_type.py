"""The type variable for the value of a tool. Its default keeps `Job` without brackets a complete type."""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    # `typing` has defaults only from Python 3.13.
    from typing_extensions import TypeVar

    T_co = TypeVar("T_co", covariant=True, default=Any)
else:
    from typing import TypeVar

    T_co = TypeVar("T_co", covariant=True)
