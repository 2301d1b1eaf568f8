"""Framing and batching of the messages between a worker and its node."""
