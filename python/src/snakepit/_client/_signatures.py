"""Decorators that change nothing. For type checkers, `_signatures.pyi` gives their methods overloads."""


def _unchanged(method: object) -> object:
    return method


ClientCall = ClientStream = ClientSubmit = SessionSubmit = TransactionSubmit = _unchanged
AsyncClientCall = AsyncClientStream = AsyncClientSubmit = _unchanged
AsyncSessionSubmit = AsyncTransactionSubmit = _unchanged
