"""The version of this package, the same as in pyproject.toml."""

__version__ = "0.11.0"
