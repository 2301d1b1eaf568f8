"""Storage backends that keep a framework's state in a cluster. See docs/guides/frameworks.md.

The modules are `fastmcp`, `google_adk`, `langgraph` and `openai_agents`. Each imports only its own framework.
"""
