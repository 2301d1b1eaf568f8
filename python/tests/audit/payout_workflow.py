"""The project that the auditing guide's questions are about."""

from snakepit import Session, step, workflow


@step
def transfer(account: str, amount: int) -> str:
    return f"paid {amount} to {account}"


@workflow
def payout(session: Session, account: str, amount: int) -> str:
    if amount > 100 and not session.ask(f"Pay {amount} to {account}?", by="web/staff-*", timeout_s=3600):
        return "declined"
    return transfer(account, amount)
