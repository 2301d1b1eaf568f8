"""A job whose steps have arguments that releases have keyed in different ways."""

import openai
from openai.types.chat import ChatCompletionMessage
from pydantic import BaseModel, Field

import snakepit
from snakepit import Session, durable, step


class Verdict(BaseModel):
    amount: int = Field(le=100)


class Account(openai.BaseModel):
    api_key: str = Field("secret", exclude=True)
    user_name: str = Field("ann", alias="userName")


GREETING = ChatCompletionMessage(role="assistant", content="Hi")


@step
def author(_argument) -> str:
    return snakepit.__version__


@step
def author_with_default(_message=GREETING) -> str:
    return snakepit.__version__


@durable
def across_upgrade(session: Session):
    """Which release has run each step. It fails until the variable `go` exists."""
    arguments = [{"b": 1, "a": (2,)}, Verdict(amount=5), GREETING, Account()]
    authors = [*map(author, arguments), author_with_default()]
    return session["go"] and authors
