"""What the runner needs around a tool: its instance, arguments, transaction and stream."""
