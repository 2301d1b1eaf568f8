"""The parts of the pydantic-ai integration.

- Steps: `steps` has the capability, and `run` what it does in every kind of job. `job` and `workflow` add how
  their engine keys and stores a step. `results` makes values storable, `events` calls the program's event
  handler, and `runs` follows sub-agents and stops.
- Jobs that aren't workflows: `effects`, `deps` and `usage` record what else a step has changed, and
  `fidelity` decides what happens if something can't be replayed.
- Workflows: `requests` has the steps of models, and `mcp` those of servers.
- Chats: `history` computes a chat's `messages` without any I/O, from what `recorder` has collected. `chat`
  connects them to the session, and `abridge` shortens a request that the provider has refused.
- `internals` has every use of a private name of pydantic-ai or FastMCP.
"""
