"""Tests that secrets are removed from text, and that similar text stays unchanged."""

from __future__ import annotations

import json
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from snakepit._values._redaction import redact, redact_strictly, redact_value
from snakepit._values._scrubbing import scrub, scrub_job_error

HIDDEN = [
    ("postgres://u:a@b@h/db?to=a@b", "postgres://u:***@h/db?to=a@b"),
    ("url: /bot123:AAbcdefghijklmnopqrstuvwxyz/send", "url: /bot123:***/send"),
    ("api_token=a1b2c3", "api_token=***"),
    ("access_token: a1b2c3, x=1", "access_token: ***, x=1"),
    ("auth_token: 'a b'", "auth_token: ***"),
    ('{"refreshToken": "a1b2"}', '{"refreshToken": ***}'),
    ("token=abc123def", "token=***"),
    ("HF_TOKEN=abc GITHUB_TOKEN=def", "HF_TOKEN=*** GITHUB_TOKEN=***"),
    ("new_token='a1'; launchpad_token='a1'", "new_token=***; launchpad_token=***"),
    ("x-auth-token: a1", "x-auth-token: ***"),
    ("password=hunter2", "password=***"),
    ("DB_PASSWORD: 1234", "DB_PASSWORD: ***"),
    ("connect(user='ann', passwd='x', timeout=3)", "connect(user='ann', passwd=***, timeout=3)"),
    ("passphrase = open sesame", "passphrase = *** sesame"),
    ("AWS_SECRET_ACCESS_KEY=wJalr/XUtn", "AWS_SECRET_ACCESS_KEY=***"),
    ("client_secret=a; clientSecret=b; secret: c", "client_secret=***; clientSecret=***; secret: ***"),
    ("api_key='a', apiKey='b', X-API-Key: c", "api_key=***, apiKey=***, X-API-Key: ***"),
    ("private_key='a' account_key=b AccessKey=c", "private_key=*** account_key=*** AccessKey=***"),
    ("Authorization: Bearer abcdefgh", "Authorization: Bearer ***"),
    ("{'Authorization': 'Basic dXNlcjpw'}", "{'Authorization': 'Basic ***'}"),
    ("sent Bearer abc.def-123 to it", "sent Bearer *** to it"),
    ("key sk-1234567890, sk-proj-a1b2c3d4", "key sk-***, sk-***"),
    ("hf_abcdefghijklmnop and ghp_abcdefghijklmnop", "hf_*** and ghp_***"),
    ("postgresql://ann:s3cret@db:5432/x", "postgresql://ann:***@db:5432/x"),
    (r'password="a\"bcd", x=1', "password=***, x=1"),
    ("secret='a b\nCRITICAL: it's 5", "secret=***\nCRITICAL: it's 5"),
    ("-----BEGIN PRIVATE KEY-----\nMII\n-----END PRIV", "-----BEGIN PRIVATE KEY-----***-----END PRIV"),
    (r"{\"password\": \"hunter2\", \"x\": 1}", r"{\"password\": ***, \"x\": 1}"),
    (r"{\\\"password\\\": \\\"open sesame\\\"}", r"{\\\"password\\\": ***}"),
    (r"{\"Authorization\": \"Basic dXNlcjpw\"}", r"{\"Authorization\": \"Basic ***\"}"),
    ("sk_live_abcdefghijkl, AIzaabcdefghijkl", "sk_live_***, AIza***"),
    ("sent eyJhbGciOiJub25l.eyJzdWIiOiIx.c2ln to it", "sent eyJ*** to it"),
    ("'https://hooks.slack.com/services/T0/B0/abc'", "'https://hooks.slack.com/***'"),
]
LIKELY = [
    ("postgres://u:a/b@h/db", "postgres://u:***@h/db"),
    ("{'Authorization': 'abc'}", "{'Authorization': '***'}"),
    ("https://abc@host https://abc:@host", "https://***@host https://***@host"),
    ("Uid=a;Pwd={b;c};Port=1", "Uid=a;Pwd=***;Port=1"),
    ("stripe_key='a1b2c3d4e5f6g7h8', row_key=a1", "stripe_key=***, row_key=a1"),
    ("url: /v1?key=abc&page=2&X-Amz-Signature=0f", "url: /v1?key=***&page=2&X-Amz-Signature=***"),
    ("{'Cookie': 'id=abc; x=1', 'a': 1}", "{'Cookie': '***', 'a': 1}"),
    ("['pay', '--password', 'a b', '--to', 'ann']", "['pay', '--password', ***, '--to', 'ann']"),
    ("pay --api-key abc1 --to ann", "pay --api-key *** --to ann"),
]
SHOWN = [
    "pass --token or --password to log in, or ['--no-password', '--verbose']; cookie: missing",
    "max_tokens: 9000 is above the limit, use max_tokens=4096",
    "prompt_tokens=1234 completion_tokens: 88 'total_tokens': 1322, maxTokens=5",
    "tokenizer: bert-base, tokenizer=BertTokenizer(x), tokenize=yes",
    "next_token_logits=[0.1, 0.2] next_token='the'",
    "tokens=[1, 2], tokens: many, num_tokens=ten, token_ids=[5], token_count: 7",
    "eos_token='</s>', pad_token=[PAD], eos_token_id: 50256, token: 42, time_per_token=0.2s",
    "token=None, api_key=null, password: None",
    "the bearer token is missing; a bearer of bad news",
    "token limit reached: 5 tokens; it is no secret, secretary: Ann",
    "key=a, primary_key=b, cache_key: c, idempotency_key='d', monkey=e",
    "scikit-learn sk-learn-contrib task-1234567",
    "authorization: required",
    "http://127.0.0.1:7001/a@b and 12:30@noon",
    "passes=3, compass: north, bypass=yes",
    "missing API_KEY:\nCRITICAL snakepit.worker: no key",
    "Authorization: bearer\nCRITICAL: 1234567 failed",
]


@pytest.mark.parametrize(("text", "redacted"), HIDDEN)
def test_secrets_are_hidden(text: str, redacted: str) -> None:
    assert redact(text) == redact_strictly(text) == redacted
    assert redact(redacted) == redacted


@pytest.mark.parametrize("text", SHOWN)
def test_other_text_is_unchanged(text: str) -> None:
    assert redact(text) == redact_strictly(text) == text


@pytest.mark.parametrize(("text", "redacted"), LIKELY)
def test_likely_secrets_are_hidden_only_in_journals(text: str, redacted: str) -> None:
    assert (redact(text), redact_strictly(text)) == (text, redacted)


@pytest.mark.parametrize(
    ("value", "redacted"),
    [
        (
            {"headers": {"Authorization": "a", "Accept": "b"}},
            {"headers": {"Authorization": "***", "Accept": "b"}},
        ),
        ({"openai_key": "a1b2c3d4e5f6g7h8", "key": "blue"}, {"openai_key": "***", "key": "blue"}),
        ({"name": "Authorization", "value": "a"}, {"name": "Authorization", "value": "***"}),
        ("/?api_key=a&order=7 password=a&b=c", "/?api_key=***&order=7 password=***"),
        ({"auth": ["ann", "a"], "password": 1234}, {"auth": "***", "password": "***"}),
        ([["Cookie", "a"], (b"X-Api-Key", b"a")], [["Cookie", "***"], (b"X-Api-Key", "***")]),
        (["curl", "-u", "ann:a", "--token", "a", "b"], ["curl", "-u", "***", "--token", "***", "b"]),
        ({"secret_id": "a", "SecretId": "b"}, {"secret_id": "***", "SecretId": "***"}),
        ({"key": "wJalr/K7MDENGbPxRfiCYEXAMPLE"}, {"key": "***"}),
        (("X-Api-Key", "abc"), ("X-Api-Key", "***")),
        ({"passwords_by_name": {"ann": "a"}}, {"passwords_by_name": "***"}),
        ({"license_key": "9f86d081884c7d659a2f.us21"}, {"license_key": "***"}),
        ({"redis://:a@db": [b"password=a"]}, {"redis://:***@db": [b"password=***"]}),
    ],
)
def test_secrets_in_data_are_hidden(value: object, redacted: object) -> None:
    before = repr(value)
    assert redact_value(value) == redacted
    assert repr(value) == before


def test_other_data_is_unchanged() -> None:
    value = {
        "max_tokens": 5,
        "eos_token": "</s>",
        "api_key": None,
        "has_password": True,
        "author": "ann",
        "key": "uploads/9f86d081884c7d659a2feaa0c55ad015.pdf",
        "Key": "backups/20261231T235959Z.tar",
        "file_key": "uploads/9f86d081884c7d659a2feaa0c55ad015",
        "roles": ["secrets.read", "billing.admin"],
        "secret_name": "prod/db",
        "SecretArn": "prod/db",
        "api_key_id": "k17",
        "password_expires_days": 90,
        "X-Idempotency-Key": "a",
        "columns": ("name", "password", "email"),
        "chat": ["I forgot my password", "Reset it"],
        "command": ["python", "-u", "main.py"],
        1: [1.5, b"\xff", SHOWN],
    }
    assert redact_value(value) == value


@pytest.mark.parametrize(
    ("name", "value", "text", "is_secret"),
    [
        ("RATES_API_KEY_PROD", "a1b2c3d4e5f6", "a1b2c3d4e5f6", True),
        ("VAULT_SECRET_ID", "a1b2c3d4e5f6", "a1b2c3d4e5f6", True),
        ("GOOGLE_ID_TOKEN", "a1b2c3d4e5f6", "a1b2c3d4e5f6", True),
        ("SLACK_WEBHOOK_URL", "https://chat.test/services/T0/B0/abc", "/services/T0/B0/abc", True),
        ("WEBHOOK", "https://chat.test/hooks/a1b2c3d4e5f6", "a1b2c3d4e5f6", True),
        ("WEBHOOK", "https://chat.test/?code=a1b2c3d4e5f6%3D", "a1b2c3d4e5f6=", True),
        ("ROUTING_KEY_2", "a1b2c3d4e5f6", "a1b2c3d4e5f6", True),
        ("DB_PASSWORD", 'a1b2c3"d4e5f6', r"a1b2c3\"d4e5f6", True),
        ("REDIS_URL", "redis://:p%40ssw0rd@db/0", "p@ssw0rd", True),
        ("KMS_KEY_ID_PROD", "a1b2c3d4e5f6", "a1b2c3d4e5f6", False),
        ("KMS_KEY_REGION", "ap-southeast-2", "ap-southeast-2", False),
        ("TOKEN_COUNT_MODEL", "gpt-4o-mini-2024-07-18", "gpt-4o-mini-2024-07-18", False),
        ("WEBHOOK", "https://chat.test/?api-version=2024-02-15-preview", "2024-02-15-preview", False),
        ("S3_KEY_PREFIX", "uploads-2027", "uploads-2027", False),
        ("TOKEN_URL", "https://id.test/oauth2/token", "https://id.test/oauth2/token", False),
        ("WEBHOOK_URL", "https://shop.test/api/v1/webhooks/stripe", "/api/v1/webhooks/stripe", False),
        ("DATABASE_URL", "postgres://app:password@db/shop", "password", False),
        ("DATABASE_URL", "postgres://shop42:shop42@db/shop42", "shop42", False),
        ("WEBHOOK_URL", "http://[broken", "broken", False),
    ],
)
def test_known_secrets_of_the_environment(name, value, text, is_secret, monkeypatch):
    monkeypatch.setenv(name, value)
    assert redact(text) == redact_value(text) == ("***" if is_secret else text)


TEXTS = st.sampled_from(
    ["é", "/?token=hunter2", "for url: /?a=hunter2", 'password="hunter2"', "Header part a"]
)
DOCUMENTS = st.recursive(
    TEXTS
    | st.none()
    | st.dictionaries(
        st.sampled_from(["password", "db password", "nextPageToken"]),
        st.sampled_from(["hunter2", 1234, ["hunter2"], {"old": "hunter2"}]),
    ),
    lambda values: st.lists(values) | st.dictionaries(st.sampled_from(["errors", "url"]), values),
    max_leaves=4,
)


@given(DOCUMENTS, st.sampled_from([None, 2]), st.sampled_from([scrub, scrub_job_error]))
def test_a_json_message_stays_json(details, indent, clean):
    cleaned = clean(json.dumps({"details": details, "code": "invalid"}, indent=indent))
    assert json.loads(cleaned)["code"] == "invalid"
    assert "hunter2" not in cleaned


def test_a_question_mark_in_a_password_does_not_begin_a_query():
    assert scrub_job_error("url: http://u:pa?ss@h/x") == "url: http://***@h/x"


def test_redaction_takes_linear_time() -> None:
    start = time.process_time()
    for text in (
        "x",
        "token",
        "a=",
        "token ",
        "token:",
        "bearer ",
        "'token",
        "sk-",
        "-token- = ",
        "://a:",
        "hf_",
        "a_key=",
        ";pwd={",
        "eyJ-",
        "cookie:",
        "--token ",
        "-----BEGIN PRIVATE KEY-----",
        "token\\",
        'token="\\',
        "token=\\'",
        "token='\\\n",
    ):
        redact_strictly(text * (200_000 // len(text)))
    redact("token" + " " * 200_000)
    redact("token=" + "\\" * 200_000)
    redact("authorization: basic" + " " * 200_000)
    assert time.process_time() - start < 10
