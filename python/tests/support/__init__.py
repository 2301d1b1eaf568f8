"""Fake nodes, adapters and helpers that the tests of several subjects share."""
