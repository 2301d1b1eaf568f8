"""Tests of real nodes and of the command, through the Python client."""
