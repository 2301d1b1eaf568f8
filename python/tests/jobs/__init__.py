"""Jobs on real nodes, while workers and nodes fail."""
