"""The state of one call, and how its outcome is reported."""
