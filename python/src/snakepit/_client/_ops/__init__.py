"""The requests that a client can send, as functions that return `Call`s and `Steps`. No IO."""
