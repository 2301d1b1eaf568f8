"""Tests of the MCP endpoint of nodes."""
