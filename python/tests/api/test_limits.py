"""Requests that are too large, and users who hold all that a node has."""

import contextlib
import re
import resource
from pathlib import Path

import grpc
import pytest
from google.protobuf.any_pb2 import Any

from snakepit import errors
from snakepit._proto.session_v1_pb2 import Change, CommitRequest
from snakepit._proto.session_v1_pb2_grpc import SessionsStub
from snakepit._transport import _status, _wording
from snakepit_bridge_pb2 import PingRequest
from snakepit_bridge_pb2_grpc import BridgeServiceStub
from tests.api.client import Api
from tests.support.mcp_node import snakepit as command
from tests.support.real_nodes import local_cluster, metric, needs_nodes
from tests.support.waiting import WAIT_S

pytestmark = needs_nodes

SIZE = 24 << 20
TEXTS = ["x" * 1024] * (SIZE >> 10)
PIECES = {f"v{number}": "x" * (1 << 20) for number in range(SIZE >> 20)}


def memory(pid, name):
    return int(re.findall(rf"{name}:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())[0]) << 10


def proposals(cluster):
    return metric(cluster, "snakepit_raft_proposal_commands_sum")


@pytest.fixture(scope="module")
def capped():
    """A node with the default limits, which aborts if it maps 768 MiB more than at its start."""
    with local_cluster(adapter="tests.api.tools", workers=1) as cluster:
        api, (pid,) = Api.of(cluster), cluster.pids
        for session, body in [("s", {}), ("sealed:s", {"subject": "ann"})]:
            api("PUT session", body, session=session)
            api("POST call/add", session=session)
        cap = memory(pid, "VmData") + (768 << 20)
        resource.prlimit(pid, resource.RLIMIT_DATA, (cap, cap))
        yield cluster


@contextlib.contextmanager
def costs_little(cluster):
    """Nothing is proposed, and the peak of the memory grows by at most four times `SIZE`."""
    (pid,), proposed = cluster.pids, proposals(cluster)
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    before = memory(pid, "VmRSS")
    yield
    used = memory(pid, "VmHWM") - before
    print(f"the request needs {used / SIZE:.1f} times its size")
    assert used < 4 * SIZE
    assert proposals(cluster) == proposed


LARGE = {
    "items": ("POST items", lambda: {"items": TEXTS}, "change_bytes_max"),
    "value": ("PUT variable", lambda: {"value": TEXTS}, "value_bytes_max"),
    "changes": (
        "POST commit",
        lambda: {"changes": [{"name": name, "set": text} for name, text in PIECES.items()]},
        "change_bytes_max",
    ),
    "metadata": (
        "POST variable",
        lambda: {"type": "any", "value": 1, "metadata": PIECES},
        "metadata_bytes_max",
    ),
    "arguments": ("POST submit/echo", lambda: {"value": TEXTS}, "value_bytes_max"),
}


# Later cases can reuse memory that the node has freed, so the most expensive one comes first.
@pytest.mark.parametrize("session", ["sealed:s", "s"])
@pytest.mark.parametrize("name", LARGE)
def test_a_large_request_is_rejected_first(capped, name, session):
    line, make, limit = LARGE[name]
    api = Api.of(capped).at(session=session).having(idempotency_key="k")
    query = {} if name == "changes" else {"name": "x"}
    with costs_little(capped):
        reply = api.send(line, make(), **query)
    assert (reply.status, reply.body["reason"], reply.body["limit"]) == (413, "too_large", limit)
    assert "retry-after" not in reply.headers


@pytest.mark.parametrize(
    "make",
    [
        lambda name: {"changes": [{"name": name, "set": 1}]},
        lambda name: {"seen": {name: None}},
        lambda name: {"jobs": [{"name": "x", "tool": "echo", "when_ended": [name]}]},
    ],
    ids=["change", "seen", "dependency"],
)
def test_a_large_name_is_rejected_first(capped, make):
    with costs_little(capped):
        reply = Api.of(capped).at(session="s").send("POST commit", make("x" * SIZE))
    assert (reply.status, reply.body["reason"]) == (413, "too_large")


def test_a_large_request_over_grpc_is_rejected_first(capped):
    with capped.connect() as client:
        session = client.session("s")
        with (
            costs_little(capped),
            pytest.raises(errors.Exhausted) as caught,
            session.transaction() as changes,
        ):
            changes.update(PIECES)
        assert (caught.value.reason, caught.value.limit) == ("too_large", "change_bytes_max")
        with costs_little(capped), pytest.raises(errors.Invalid) as caught:
            client.create_session("large", metadata=PIECES)
        assert (caught.value.reason, caught.value.limit) == ("too_large", "metadata_bytes_max")


def test_an_embedding_in_json_over_grpc_needs_no_tree(capped):
    def set_embedding(length):
        text = b"[" + b"0.125," * length + b"1]"
        value = Any(type_url="type.googleapis.com/snakepit.embedding", value=text)
        change = Change(name="vector", set=value)
        return SessionsStub(channel).Commit(CommitRequest(session_id="s", changes=[change]), timeout=WAIT_S)

    with grpc.insecure_channel(capped.endpoints[0]) as channel, capped.connect() as client:
        with costs_little(capped), pytest.raises(grpc.RpcError, match="_bytes_max"):
            set_embedding(SIZE // 6)
        set_embedding(100_000)
        assert list(client.session("s")["vector"][-2:]) == [0.125, 1]


def test_errors_of_this_release_need_no_wording(capped, monkeypatch):
    for name in ("size_limit", "missing", "ttl_limits_s", "exception_of_tool"):
        monkeypatch.delattr(_wording, name)
    with capped.connect() as client:
        session = client.session("s")
        session["text"] = ""
        failed = session.update({"text": "x" * (5 << 20)}, atomic=False).errors
        assert (failed["text"].reason, failed["text"].limit) == ("too_large", "value_bytes_max")
        with pytest.raises(errors.Invalid) as rejected:
            client.create_session("forever", ttl_s=10**12)
        assert 0 < _status.ttl_limits_s(rejected.value)[1] < 10**12
        with pytest.raises(errors.ToolError) as raised:
            list(client.stream("spill"))
        assert (raised.value.type, raised.value.tool_message) == ("ValueError", "spilled")


def test_large_changes_of_a_tool_fail_its_call_and_its_job(capped):
    api = Api.of(capped).at(session="s")
    assert "change_bytes_max" in api.problem(422, "POST call/hoard")["detail"]
    job = Api.of(capped)("GET job", **api("POST submit/hoard"), wait_ms=30_000)
    assert (job["state"], "change_bytes_max" in job["error"]["detail"]) == ("failed", True)


def test_the_limits_of_the_leader_decide_and_a_retry_keeps_its_response():
    low = {"SNAKEPIT_LIMITS__METADATA_BYTES_MAX": "1024", "SNAKEPIT_LIMITS__BATCH_VARIABLES_MAX": "1"}
    environment = {"SNAKEPIT_LIMITS__VARIABLES_PER_SESSION_MAX": "2"}
    both = {"changes": [{"name": "a", "add": 1}, {"name": "b", "add": 1}]}
    with local_cluster(3, workers=0, environment=environment) as cluster:

        def lead(node):
            command("cluster", "transfer", str(node), "--endpoints", ",".join(cluster.endpoints))

        environment.update(low)
        cluster.kill(3)
        cluster.start(3)
        lead(1)
        usual, strict = Api.of(cluster, 2).at(session="s"), Api.of(cluster, 3).at(session="s")
        strict("PUT session", {"metadata": {"k": "x" * 2000}})
        first = strict.having(idempotency_key="k")("POST commit", both)
        full = usual.problem(409, "PUT variable", {"value": 1}, name="c")
        assert (full["reason"], full["limit"]) == ("full", "variables_per_session_max")

        lead(3)
        for api in (usual, strict):
            assert api.having(idempotency_key="k")("POST commit", both) == first
            proposed = proposals(cluster)
            assert api.problem(413, "POST commit", both)["limit"] == "batch_variables_max"
            assert proposals(cluster) == proposed


def test_one_user_cannot_lock_others_out(environment):
    limits = {f"SNAKEPIT_LIMITS__{name}_MAX": "16" for name in ("CONNECTIONS", "WEB_CONNECTIONS", "WATCHES")}
    with (
        local_cluster(workers=0, environment=environment | limits) as cluster,
        contextlib.ExitStack() as held,
    ):

        def ping(user):
            """On a new connection, which stays open."""
            options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
            channel = held.enter_context(grpc.insecure_channel(cluster.endpoints[0], options))
            BridgeServiceStub(channel).Ping(PingRequest(), WAIT_S, list(user.headers.items()))

        api = Api.of(cluster).at(session="s")
        ann, bob = (api.as_user(cluster, name) for name in ("ann", "bob"))
        ann("PUT session")
        for _ in range(16):
            held.enter_context(ann.follow("GET watch"))
        refused = ann.problem(429, "GET session")
        assert (refused["reason"], refused["limit"]) == ("overloaded", "web_connections_max")
        with bob.follow("GET watch") as events:
            assert next(events).event == "ready"
        api("GET session")

        with pytest.raises(grpc.RpcError, match="connections_max"):
            [ping(ann) for _ in range(17)]
        ping(bob)
