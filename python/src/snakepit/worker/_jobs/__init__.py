"""What a job attempt adds to a call: items, retry hints and steps."""
