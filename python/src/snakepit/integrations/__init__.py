"""Lets frameworks store their state in a cluster. docs/guides/frameworks.md is the manual.

The modules are `fastmcp`, `google_adk`, `langgraph` and `openai_agents`. Each imports only its own framework.
"""
