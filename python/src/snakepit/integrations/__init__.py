"""Integrations with agent frameworks. Each module imports only its own framework.

`fastmcp`, `google_adk`, `langgraph` and `openai_agents` keep a framework's state in a cluster; see
docs/guides/frameworks.md. `pydantic_ai` and `ai_sdk` run an agent behind `useChat`;
see docs/guides/agents.md.
"""
