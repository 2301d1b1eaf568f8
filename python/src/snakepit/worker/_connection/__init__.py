"""The conversation with a node: handshake, incoming messages and heartbeats."""
