"""Steps that fail in real libraries, each with a secret in its request."""

import asyncio
import contextlib
import json
import os
import subprocess
import urllib.request

import aiohttp
import botocore.config
import botocore.session
import grpc
import httpx
import openai
import psycopg2
import pydantic
import pydantic_settings
import requests
import sqlalchemy

from snakepit import step, workflow

URL = os.environ["FAILING_HTTP"]
GRPC = os.environ["FAILING_GRPC"]
DATABASE = {"host": os.environ["DATABASE_FOLDER"], "user": "postgres"}
TABLE = "create temp table users (age int constraint adult check (age > 17), pin text)"
CASES = {}


def case(read):
    """Register a function that fails, with what a handler reads from its exception."""

    def register(function):
        CASES[function.__name__] = (function, read)
        return function

    return register


def response(error):
    return [error.response.status_code, error.response.headers["retry-after"], error.response.json()["code"]]


def problems(error):
    return [[it["type"], *it["loc"]] for it in error.errors()]


def rpc(error):
    return [error.code().name, error.details(), [*map(list, error.trailing_metadata())]]


@case(lambda error: [error.status, error.message, error.headers["retry-after"]])
def with_aiohttp(secret):
    async def get():
        async with aiohttp.ClientSession(headers={"X-Shop": secret}, raise_for_status=True) as http:
            await http.get(URL, params={"shop": secret})

    asyncio.run(get())


@case(response)
def with_httpx(secret):
    httpx.post(f"{URL}/echo?api_key={secret}", json=[secret], auth=("ann", secret)).raise_for_status()


@case(response)
def with_requests(secret):
    url = URL.replace("//", f"//ann:{secret}@")
    requests.post(url, params={"shop": secret}, cookies={"id": secret}, timeout=60).raise_for_status()


@case(lambda error: [error.request.method])
def with_no_connection(secret):
    requests.get(URL.replace("http", "https"), params={"shop": secret}, timeout=60)


@case(lambda error: [error.request.method])
def with_webhook(secret):
    os.environ["CHAT_WEBHOOK_URL"] = f"{URL.replace('http', 'https')}/services/T0/B0/{secret}"
    requests.post(os.environ["CHAT_WEBHOOK_URL"], timeout=60)


@case(lambda error: [error.request.method])
def with_bad_header(secret):
    httpx.get(URL, headers={"X-Shop": f"{secret}\n"})


@case(lambda error: [error.code, error.headers["retry-after"]])
def with_urllib(secret):
    urllib.request.urlopen(f"{URL}/?shop={secret}")


@case(lambda error: [*response(error), error.status_code, error.code, error.body["code"]])
def with_openai(secret):
    openai.OpenAI(base_url=f"{URL}/echo", api_key=secret, max_retries=0).models.list()


@case(lambda error: [error.code])
def with_openai_stream(secret):
    client = openai.OpenAI(base_url=f"{URL}/echo/stream", api_key=secret, max_retries=0)
    list(client.chat.completions.create(model="model", messages=[], stream=True))


@case(lambda error: [error.response["Error"]["Code"], error.operation_name])
def with_botocore(secret):
    botocore.session.Session().create_client(
        "s3",
        "us-east-1",
        endpoint_url=URL,
        aws_access_key_id="ann",
        aws_secret_access_key=secret,
        aws_session_token=secret,
        config=botocore.config.Config(defaults_mode="legacy", retries={"max_attempts": 0}),
    ).list_buckets()


@case(problems)
def with_pydantic(secret):
    pydantic.TypeAdapter(list[int]).validate_python([secret])


@case(problems)
def with_settings(secret):
    class Settings(pydantic_settings.BaseSettings, hide_input_in_errors=True):
        shop: pydantic.SecretStr
        shop_region: str

    Settings(shop=secret)


@case(lambda error: [error.pgcode, error.diag.constraint_name])
def with_psycopg2(secret):
    with contextlib.closing(psycopg2.connect(**DATABASE)) as database:
        database.cursor().execute(f"{TABLE}; insert into users values (1, %s)", [secret])


@case(lambda error: [error.pgcode])
def with_bad_sql(secret):
    with contextlib.closing(psycopg2.connect(**DATABASE)) as database:
        database.cursor().execute("select %s from nowhere", [secret])


@case(lambda error: [isinstance(error.orig, psycopg2.IntegrityError), error.orig.pgcode])
def with_sqlalchemy(secret, **options):
    engine = sqlalchemy.create_engine("postgresql+psycopg2://", connect_args=DATABASE, **options)
    with engine.connect() as database:
        database.execute(sqlalchemy.text(f"{TABLE}; insert into users values (1, :pin)"), {"pin": secret})


@case(lambda error: [error.connection_invalidated])
def with_hidden_parameters(secret):
    with_sqlalchemy(secret, hide_parameters=True)


@case(lambda error: [error.returncode, error.cmd[0], error.stderr.decode()])
def with_subprocess(secret):
    subprocess.run(["sh", "-c", "printf busy >&2; exit 3", f"-p{secret}"], check=True, capture_output=True)


@case(rpc)
def with_grpc(secret):
    with grpc.insecure_channel(GRPC) as channel:
        channel.unary_unary("/shop/Pay")(secret.encode(), metadata=[("shop", secret)])


@case(rpc)
def with_grpc_stream(secret):
    with grpc.insecure_channel(GRPC) as channel:
        list(channel.unary_stream("/shop/Pay")(secret.encode(), metadata=[("shop", secret)]))


@case(lambda error: [error.pos])
def with_json(secret):
    json.loads(f"[{secret}]")


@case(lambda error: [error.exceptions[0].__cause__.status])
def with_wrappers(secret):
    try:
        with_aiohttp(secret)
    except aiohttp.ClientError as error:
        member = RuntimeError(f"{error} and {error!r}")
        member.__cause__ = error
        member.add_note(f"password={secret}")
        raise ExceptionGroup(f"token={secret}", [member]) from error


@step
def fail(name: str) -> None:
    # Nothing about this marker looks like a key.
    CASES[name][0](f"MARK0{name}0")


@workflow
def handles(name: str) -> list:
    try:
        return fail(name)
    except Exception as error:
        repr(error)
        return [type(error).__name__, *CASES[name][1](error)]


@workflow(retries=1, retry_delay_s=0)
def gives_up(name: str) -> None:
    fail(name)
