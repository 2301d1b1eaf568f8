"""The usual handlers of real SDKs, with loopback servers that refuse as the real services do."""

import json
import socketserver
import struct
import threading
from http.server import BaseHTTPRequestHandler

import boto3
import bson
import httpx
import openai
import pymongo
import requests
import stock
import stripe
from pymongo.server_api import ServerApi

from snakepit import Session, step, tool, workflow

CHARGES = {"object": "list", "data": [{"object": "charge", "outcome": {"reason": "stolen_card"}}]}
REFUSAL = {
    "__type": "com.amazonaws.dynamodb.v20120810#ConditionalCheckFailedException",
    "errors": {"password": "too short"},
    "nextPageToken": "a1",
    "error": {
        "type": "card_error",
        "code": "card_declined",
        "message": "Declined",
        "payment_intent": {"object": "payment_intent", "id": "pi_17", "charges": CHARGES},
    },
}
ID = bson.ObjectId(b"twelve bytes")
# It answers the handshake and every write.
MONGO_REPLY = {
    "ok": 1,
    "isWritablePrimary": True,
    "maxWireVersion": 21,
    "n": 0,
    "writeErrors": [{"index": 0, "code": 11000, "errmsg": "E11000 duplicate key", "keyValue": {"_id": ID}}],
}


class Web(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(402)
        self.send_header("Request-Id", "req_17")
        self.end_headers()
        self.wfile.write(json.dumps(REFUSAL).encode())


class Mongo(socketserver.StreamRequestHandler):
    def handle(self):
        while header := self.rfile.read(16):
            length, request, _, operation = struct.unpack("<4i", header)
            self.rfile.read(length - 16)
            body = bytes(5) + bson.encode(MONGO_REPLY)
            self.wfile.write(struct.pack("<4i", 16 + len(body), 1, request, operation) + body)


def serve(handler):
    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"127.0.0.1:{server.server_address[1]}"


URL = f"http://{serve(Web)}"
orders = pymongo.MongoClient(serve(Mongo), server_api=ServerApi("1")).shop.orders
dynamo = boto3.client(
    "dynamodb", "us-east-1", endpoint_url=URL, aws_access_key_id="a", aws_secret_access_key="b"
)
stripe.enable_telemetry = False
payments = stripe.StripeClient("sk_test_a", base_addresses={"api": URL}).v1.payment_intents


def reject():
    raise ValueError(httpx.post(URL).text)


def put_item():
    dynamo.put_item(TableName="seats", Item={})


# A call that fails, the class that its handler catches, and what that handler reads.
CASES = {
    "workspace member": (stock.reserve, stock.OutOfStock, lambda e: [e.missing, e.warehouse]),
    "requests": (
        lambda: requests.post(URL, timeout=60).raise_for_status(),
        requests.HTTPError,
        lambda e: [e.response.status_code, e.response.reason, e.response.ok, e.response.json()],
    ),
    "httpx": (
        lambda: httpx.post(URL).raise_for_status(),
        httpx.HTTPStatusError,
        lambda e: [e.response.reason_phrase, e.response.headers["request-id"], e.response.json()],
    ),
    "JSON message": (reject, ValueError, lambda e: json.loads(str(e))["error"]),
    "JSON document": (lambda: json.loads("{tea}"), json.JSONDecodeError, lambda e: e.doc),
    "boto3 code": (put_item, dynamo.exceptions.ClientError, lambda e: e.response["Error"]["Code"]),
    "boto3 class": (put_item, dynamo.exceptions.ConditionalCheckFailedException, lambda _: "refund"),
    "stripe": (
        lambda: payments.create({"amount": 40, "currency": "eur"}),
        stripe.CardError,
        lambda e: [
            e.code,
            e.user_message,
            e.request_id,
            e.error.payment_intent.charges.data[0].outcome.reason,
        ],
    ),
    "openai": (
        lambda: openai.OpenAI(base_url=URL, api_key="a").embeddings.create(model="m", input="tea"),
        openai.APIStatusError,
        lambda e: [e.status_code, e.code, e.type, e.body],
    ),
    "pymongo": (
        lambda: orders.insert_one({"_id": ID}),
        pymongo.errors.DuplicateKeyError,
        lambda e: [e.code, e.details["code"], [*e.details["keyValue"]]],
    ),
    "pymongo bulk": (
        lambda: orders.insert_many([{"_id": ID}]),
        pymongo.errors.BulkWriteError,
        lambda e: [it["code"] for it in e.details["writeErrors"]],
    ),
    "pymongo id": (
        lambda: orders.insert_one({"_id": ID}),
        pymongo.errors.DuplicateKeyError,
        lambda e: str(e.details["keyValue"]["_id"]),
    ),
}


def handle(name, wrap):
    fail, kind, read = CASES[name]
    try:
        return wrap(fail)()
    except kind as error:
        return read(error)
    except Exception:
        return "unhandled"


@tool
def directly() -> dict:
    return {name: handle(name, lambda fail: fail) for name in CASES}


@workflow
def twice(session: Session, name: str) -> list:
    """What the handler gives in the first attempt, and in a replay."""
    outcome = handle(name, step(name="fail", retries=0))
    first = step(lambda: outcome, name="remember")()
    session.wait_for("go", timeout_s=3600)
    return [first, outcome]
