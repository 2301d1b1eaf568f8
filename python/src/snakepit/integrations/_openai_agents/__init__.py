"""Runs the agents of the OpenAI Agents SDK in jobs.

The SDK has no hooks around requests or tools, so each run gets copies of its agents, models and tools. The
copies find their run in `runs.current_run`, and behave like the originals outside of one. The names and
arguments of their steps are keys, so never change them.
"""
