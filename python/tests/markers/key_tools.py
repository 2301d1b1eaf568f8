"""Keys that only their values give away, on each path into the log."""

import contextlib
import logging
import os
import subprocess
import threading
from urllib.parse import urlsplit

from pydantic import SecretStr

from snakepit import Session, step, tool, workflow
from snakepit.errors import ToolError
from tests.markers.value_tools import mark


@step
def logs(key: SecretStr, **_: str) -> None:
    print(mark("output"), os.environ["SHOP_KEY"], f"for url: /?shop={mark('key_in_query')}")
    error = subprocess.SubprocessError(
        "Invalid token: expired",
        key.get_secret_value().replace("^", "%5e").replace(" ", "+"),
        f"/bot123:{mark('key_of_a_telegram_bot')}/send",
        f"postgres://u:a/{mark('key_after_slash')}@h postgres://u:a@{mark('key_after_at')}@h",
        f"Command # 1 (SET a {mark('key_in_pipeline')}) of pipeline caused error",
    )
    error.result_json = {"parameters": {"retry_after": 7}}
    logging.error("failed", exc_info=error)
    raise error


@step(retries=0)
def notify(webhook: SecretStr) -> None:
    # requests and urllib3 print the path without its host.
    for url in (webhook.get_secret_value(), os.environ["ALERTS_WEBHOOK_URL"]):
        problem = f"Max retries exceeded with url: {urlsplit(url).path}"
        print(problem)
        thread = threading.Thread(target=print, args=[mark("thread_output"), problem])
        thread.start()
        thread.join()
    raise ConnectionError(urlsplit(webhook.get_secret_value()).path, problem)


SUFFIXED = ("SECRET_KEY_BASE", "VAULT_SECRET_ID", "STRIPE_KEY_EU")


class Rejected(Exception):
    pass


@step(retries=0)
def keeps_keys() -> None:
    error = Rejected()
    error.sent = [os.environ[name] for name in (*SUFFIXED, "ALERTS_WEBHOOK_URL", "REDIS_URL")]
    # A library's exception loses guessed keys too, also as a cause.
    cause = subprocess.SubprocessError()
    cause.body = os.environ["SHOP_TOKEN_BACKUP"]
    raise error from cause


@tool
def dump() -> None:
    pem = ["-----BEGIN PRIVATE KEY-----", mark("key_in_pem"), "-----END PRIVATE KEY-----"]
    print("\n".join(pem))
    for line in pem:
        print(line)
    print("." * 4090 + os.environ["SHOP_KEY"], urlsplit(os.environ["REDIS_URL"]).password)
    print("row\n" * 1100 + "password:", mark("key_after_long_output"))
    subprocess.run(["false", f"-p{mark('key_in_command')}"], check=True)


@tool
def child() -> None:
    print(os.environ["SHOP_KEY"])
    raise ValueError(f"{mark('child_error')} /{os.environ['SHOP_KEY']}?appid={mark('key_of_child')}")


@tool
def ordinary() -> None:
    raise ValueError(f"url: /{os.environ['SHOP_KEY']}?key=blue {os.environ['CACHE_KEY']}")


@workflow
def leaks(session: Session) -> None:
    os.environ.update(SHOP_KEY=mark("key_in_environment"), CACHE_KEY="products-2027")
    os.environ["ALERTS_WEBHOOK_URL"] = f"https://chat.test/hooks/{mark('key_in_webhook_variable')}"
    os.environ["REDIS_URL"] = f"redis://:{mark('key_in_url_variable')}@db"
    os.environ.update({name: mark(f"key_in_{name.lower()}") for name in (*SUFFIXED, "SHOP_TOKEN_BACKUP")})
    with contextlib.suppress(Rejected):
        keeps_keys()
    for name in ("child", "dump"):
        with contextlib.suppress(ToolError):
            session.submit(name).result()
    with contextlib.suppress(ConnectionError):
        notify(SecretStr(f"https://chat.test/services/T0/B0/{mark('key_in_webhook')}"))
    key = f"!^ /{mark('key_in_secret_str')}$"
    try:
        logs(SecretStr(key), copy=key, shop=os.environ["SHOP_KEY"], db_pass=mark("key_named_pass"))
    except subprocess.SubprocessError as error:
        session["handled"] = [error.args[0], error.result_json]
    raise ValueError(key)
