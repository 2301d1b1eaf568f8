"""JSON Schemas of tools. They describe what `_readers` accepts, and what `_results` sends."""
