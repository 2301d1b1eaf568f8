"""Runs the agent in memory, without a node or an API key."""

from snakepit import testing


def test_a_question_gets_an_answer() -> None:
    message = {"id": "1", "role": "user", "parts": [{"type": "text", "text": "Hello"}]}
    with testing.connect(project=__file__) as client:
        session = client.create_session("chat")
        session.submit("chat", request={"messages": [message]}).result()
        assert len(session["chat"]) == 2
