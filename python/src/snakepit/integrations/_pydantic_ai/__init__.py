"""The parts of the pydantic-ai integration.

- Replay: `steps` runs user code as steps. `effects` and `deps` record what else that code has changed,
  `results` stores it, and `fidelity` decides what happens if something can't be replayed.
- Workflows: `workflow` has their steps, which store the same `outcomes`, with `requests` for models and
  `mcp` for servers. `runs` lets a stop end them.
- Both: `events` calls the program's event handler.
- Chats: `history` computes a chat's `messages` without any I/O, from what `recorder` has collected. `chat`
  connects them to the session.
"""
