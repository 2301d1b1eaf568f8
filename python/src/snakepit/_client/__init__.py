"""The third layer: clients, sessions and transactions, with and without asyncio."""
