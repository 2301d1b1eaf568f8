"""Real MCP clients for the tests, and what they need."""
