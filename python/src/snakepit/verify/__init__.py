"""An independent verifier for exports of the log, written from `docs/reference/evidence-format.md`.

``python -m snakepit.verify EXPORT --checkpoint FILE --key KEY``. It shares no code with the nodes or the rest
of this package. It needs only Python, and `cryptography` to check signatures. A copy of this directory runs
alone: ``python path/to/snakepit/verify EXPORT …``.
"""
