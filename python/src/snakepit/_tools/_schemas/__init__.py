"""JSON Schemas of the arguments of tools. They describe what `_annotations` accepts."""
