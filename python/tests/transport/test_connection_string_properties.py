"""Property tests of connection strings. `--hypothesis-seed` repeats a run, and a failure prints its input."""

from __future__ import annotations

import base64
import traceback

from hypothesis import example, given
from hypothesis import strategies as st

from snakepit import errors
from snakepit._transport import _connection_string
from snakepit._transport._connection_string import ConnectionString, authority_of, problem_of
from snakepit._transport._targets import find_cluster

KEY = "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"
PARTS = ("snakepit:", "//", "sp_ann_secret", "@", "a", ":", "1", ",2", "/", "?key=", KEY)
HOSTS = st.from_regex(r"[a-t][a-z0-9.-]{0,8}|10\.0\.0\.[0-9]|\[fd00::[0-9a-f]{1,4}\]", fullmatch=True)
PIECES = (
    st.text("@:/?&=,#%'\" \t\n\0\ufeffé²٣019[]", max_size=3)
    | st.sampled_from(["snakepit://", "http://", "unix:", "?ca=", "1" * 5000])
    | st.text(max_size=2)
)


@given(
    st.from_regex(r"(sp_[A-Za-z0-9._-]{1,30})?", fullmatch=True),
    st.lists(st.tuples(HOSTS, st.integers(1, 65_535)), min_size=1, max_size=4),
    st.binary(min_size=32, max_size=32) | st.text("ab/@:?=, ", min_size=1) | st.none(),
    st.sampled_from(["", "/"]),
)
def test_what_is_written_is_read(
    token: str, nodes: list[tuple[str, int]], trust: bytes | str | None, slash: str
) -> None:
    addresses = [f"{host}:{port}" for host, port in nodes]
    key, ca = trust if isinstance(trust, bytes) else b"", trust if isinstance(trust, str) else ""
    query = f"?key={base64.urlsafe_b64encode(key).decode().rstrip('=')}" if key else ca and f"?ca={ca}"
    text = f"snakepit://{token and f'{token}@'}{','.join(addresses)}{slash}{query}"
    assert _connection_string.parse(text) == ConnectionString(addresses, token, key, ca)
    assert list(map(authority_of, addresses)) == addresses


@given(st.dictionaries(st.integers(0, len(PARTS) - 1), PIECES, min_size=1, max_size=3))
@example({6: "1" * 5000})
@example({9: "?ca=", 10: "\0"})
@example({0: "/\0"})
@example({0: ""})
def test_damaged_strings_are_refused_without_their_token_or_stay_encrypted(changes: dict[int, str]) -> None:
    text = "".join(changes.get(index, part) for index, part in enumerate(PARTS))
    try:
        addresses, tls = find_cluster(text)
    except errors.Invalid as error:
        shown = "".join(traceback.format_exception(error))
    else:
        shown = repr(tls)
        assert addresses
        assert all(address.startswith("unix:") or not problem_of(address) for address in addresses)
        if text.startswith("snakepit://sp_ann_secret@"):
            assert tls is not None
            assert tls.token == "sp_ann_secret"
    assert "secret" not in shown
