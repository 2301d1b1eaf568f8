"""Workers that the nodes don't start: fleets, and what `serve` shares with them."""
