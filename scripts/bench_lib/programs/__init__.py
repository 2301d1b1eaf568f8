"""Programs that run in processes of their own: drivers that call the systems, and what these systems run.

Each has its own packages.
"""
