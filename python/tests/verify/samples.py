"""A sample of each kind of event and value: its protobuf message, and its handwritten JSON."""

from __future__ import annotations

import json
import struct
from dataclasses import dataclass, field
from typing import Any

from snakepit._proto import events_v1_pb2 as pb

BYTES = '{"__snakepit_bytes__":"AAH/"}'
DIGEST = bytes(range(32))


@dataclass(frozen=True)
class Sample:
    event: str
    payload: dict[str, Any]
    change: str
    event_fields: dict[str, Any] = field(default_factory=dict)
    cause: str = "{}"
    principal: str = '{"name":"","verified":false}'


def half(number: float) -> bytes:
    return struct.pack("<e", number)


def value_sample(value: pb.Value, rendered: str) -> Sample:
    payload = pb.VariableSet(id="var_x_1", name="x", value=value, metadata={"b": "2", "a": ""}, version=3)
    payload.past.previous = 7
    change = (
        f'{{"id":"var_x_1","name":"x","value":{rendered},"metadata":{{"a":"","b":"2"}},"version":3,'
        '"type":"","access":null}'
    )
    return Sample("VariableSet", {"variable_set": payload}, change)


def array_sample(dtype: str, shape: list[int], data: bytes, elements: str, has_dtype: bool = True) -> Sample:
    dtype_field = f',"dtype":"{dtype}"' if has_dtype else ""
    array = pb.Array(dtype=dtype, shape=shape, data=data)
    return value_sample(
        pb.Value(array_value=array), f'{{"data":{elements},"shape":{json.dumps(shape)}{dtype_field}}}'
    )


VALUES = [
    value_sample(
        pb.Value(sealed_value=pb.Sealed(key_id="0f", data=bytes([0, 1, 199]))),
        '{"__snakepit_sealed__":"AAHH","key_id":"0f"}',
    ),
    value_sample(pb.Value(float_value=1.5), "1.5"),
    value_sample(pb.Value(float_value=2.0), "2.0"),
    value_sample(pb.Value(float_value=0.1 + 0.2), "0.30000000000000004"),
    value_sample(pb.Value(float_value=1e16), "1e+16"),
    value_sample(pb.Value(float_value=1e-7), "1e-7"),
    value_sample(pb.Value(float_value=5e-324), "5e-324"),
    value_sample(pb.Value(float_value=1.7976931348623157e308), "1.7976931348623157e+308"),
    value_sample(pb.Value(float_value=0.0), "0.0"),
    value_sample(pb.Value(float_value=-0.0), "-0.0"),
    value_sample(pb.Value(float_value=float("nan")), '"NaN"'),
    value_sample(pb.Value(float_value=float("inf")), '"Infinity"'),
    value_sample(pb.Value(float_value=float("-inf")), '"-Infinity"'),
    value_sample(pb.Value(integer_value=0), "0"),
    value_sample(pb.Value(integer_value=-1), "-1"),
    value_sample(pb.Value(integer_value=2**63 - 1), "9223372036854775807"),
    value_sample(pb.Value(integer_value=-(2**63)), "-9223372036854775808"),
    value_sample(pb.Value(big_integer_value="-" + "9" * 5000), "-" + "9" * 5000),
    value_sample(pb.Value(string_value=""), '""'),
    value_sample(pb.Value(string_value='a"\n\u2028é😀\x7f'), '"a\\"\\n\u2028é😀\x7f"'),
    value_sample(pb.Value(boolean_value=False), "false"),
    value_sample(pb.Value(boolean_value=True), "true"),
    value_sample(pb.Value(null_value=True), "null"),
    value_sample(pb.Value(bytes_value=b"\x00\x01\xff"), BYTES),
    value_sample(pb.Value(bytes_value=b""), '{"__snakepit_bytes__":""}'),
    value_sample(
        pb.Value(
            map_json='{ "b": [1E5, 1e-7, -0, 1.50], "a": {"__snakepit_float__": "NaN"}, "c": 1, "c": 2}'
        ),
        '{"a":{"__snakepit_float__":"NaN"},"b":[1e+5,1e-7,-0,1.50],"c":2}',
    ),
    value_sample(pb.Value(map_json="{}"), "{}"),
    value_sample(pb.Value(map_json='{"a": "\\ud800"}'), "null"),
    value_sample(
        pb.Value(list_json='[[], null, true, "\\u00e9\\ud83d\\ude00", 123456789012345678901234567890]'),
        '[[],null,true,"é😀",123456789012345678901234567890]',
    ),
    array_sample(
        "float16",
        [4],
        half(1) + half(65504) + half(2**-24) + half(float("nan")),
        '[1.0,65504.0,5.960464477539063e-8,"NaN"]',
    ),
    array_sample(
        "float32",
        [2, 2],
        struct.pack("<4f", 0.1, 16777216, float("-inf"), -0.0),
        '[0.1,16777216.0,"-Infinity",-0.0]',
    ),
    # A double rounds this text to a neighbouring float32.
    array_sample("float32", [1], bytes.fromhex("fd 43 ae 15"), "[7.038531e-26]"),
    array_sample("float64", [3], struct.pack("<3d", 0.1, 1e300, 7), "[0.1,1e+300,7.0]", has_dtype=False),
    array_sample("int8", [2], struct.pack("<2b", -128, 127), "[-128,127]"),
    array_sample("int16", [1, 1], struct.pack("<h", -2), "[-2]"),
    array_sample("int32", [1], struct.pack("<i", 70000), "[70000]"),
    array_sample("int64", [2], struct.pack("<2q", -(2**63), 1), "[-9223372036854775808,1]", has_dtype=False),
    array_sample("uint8", [3], b"\x00\x07\xff", "[0,7,255]"),
    array_sample("uint16", [1], struct.pack("<H", 65535), "[65535]"),
    array_sample("uint32", [1], struct.pack("<I", 2**32 - 1), "[4294967295]"),
    array_sample("uint64", [1], struct.pack("<Q", 2**64 - 1), "[18446744073709551615]"),
    array_sample("bool", [3], b"\x00\x01\x02", "[false,true,true]"),
    array_sample("float64", [0], b"", "[]", has_dtype=False),
    array_sample("uint8", [], b"\x05", "[5]"),
]
ONE = pb.Value(integer_value=1)
FULL_CAUSE: dict[str, Any] = {
    "request_id": "0192-abc",
    "call_id": "c-1",
    "tool": "train",
    "worker": "w-1",
    "node": 2,
}
KINDS = [
    Sample(
        "SessionCreated",
        {
            "session_created": pb.SessionCreated(
                metadata={"k": "v"},
                ttl_ms=2**64 - 1,
                enable_caching=True,
                cache_ttl_ms=5,
                imported_from="old",
                subject="ada",
            )
        },
        '{"metadata":{"k":"v"},"ttl_ms":18446744073709551615,"enable_caching":true,"cache_ttl_ms":5,'
        '"enable_telemetry":false,"imported_from":"old","subject":"ada"}',
        {"principal": pb.Principal(name="ada", verified=True), "cause": pb.Cause(**FULL_CAUSE)},
        '{"request":"0192-abc","call":"c-1","tool":"train","worker":"w-1","node":2}',
        '{"name":"ada","verified":true}',
    ),
    Sample(
        "SessionTouched",
        {"session_touched": pb.SessionTouched()},
        "{}",
        {"answer": pb.Answer(session_touched=pb.SessionTouchedAnswer(valid=True))},
    ),
    Sample(
        "SessionDeleted",
        {"session_deleted": pb.SessionDeleted()},
        "{}",
        {
            "time_ms": 0,
            "answer": pb.Answer(session_deleted=pb.SessionDeletedAnswer(existed=True, resources=300)),
        },
    ),
    Sample(
        "SessionExpired",
        {"session_expired": pb.SessionExpired(deadline_ms=1_700_000_000_000)},
        '{"deadline_ms":1700000000000}',
        {"time_ms": 253_402_207_201_000},
    ),
    Sample(
        "SessionTtlSet",
        {"session_ttl_set": pb.SessionTtlSet(ttl_ms=3_600_000)},
        '{"ttl_ms":3600000}',
    ),
    Sample(
        "VariableRegistered",
        {
            "variable_registered": pb.VariableRegistered(
                id="i",
                name="n",
                type="float",
                value=pb.Value(float_value=1),
                constraints_json='{"min": 0.50}',
                metadata={},
                version=1,
                access_json="",
                past=pb.Past(),
            )
        },
        '{"id":"i","name":"n","type":"float","value":1.0,"constraints":{"min":0.50},"metadata":{},"version":1,'
        '"access":null}',
        {"answer": pb.Answer(variable_registered=pb.VariableRegisteredAnswer(id="i", version=1))},
    ),
    Sample(
        "VariableDeleted",
        {"variable_deleted": pb.VariableDeleted(id="i", name="n", version=2, type="float", access_json="{}")},
        '{"id":"i","name":"n","version":2,"type":"float","access":{}}',
        {
            "answer": pb.Answer(
                variables_set=pb.VariablesSetAnswer(
                    versions={"a": 1, "b": 0}, refused={"c": pb.Rejection(kind="not_found", message="gone")}
                )
            )
        },
    ),
    Sample(
        "VariableRolledBack",
        {
            "variable_rolled_back": pb.VariableRolledBack(
                id="i", name="n", value=ONE, metadata={"m": "1"}, version=5, target_version=2
            )
        },
        '{"id":"i","name":"n","value":1,"metadata":{"m":"1"},"version":5,"target_version":2,"type":"","access":null}',
    ),
    Sample(
        "VariableAccessSet",
        {"variable_access_set": pb.VariableAccessSet(id="i", name="n", access_json='{"read":["a","b"]}')},
        '{"id":"i","name":"n","access":{"read":["a","b"]}}',
    ),
    Sample(
        "DependencyAdded",
        {"dependency_added": pb.DependencyAdded(**{"from": "a", "to": "b", "kind": "data"})},
        '{"from":"a","to":"b","kind":"data"}',
    ),
    Sample(
        "DependencyRemoved",
        {"dependency_removed": pb.DependencyRemoved(**{"from": "a", "to": "b"})},
        '{"from":"a","to":"b"}',
    ),
    Sample(
        "OptimizationStarted",
        {
            "optimization_started": pb.OptimizationStarted(
                id="i",
                name="n",
                optimization_id="o",
                optimizer_id="by",
                config={"x": "1"},
                lease_ms=9,
                renewed=True,
            )
        },
        '{"id":"i","name":"n","optimization_id":"o","optimizer_id":"by","config":{"x":"1"},"lease_ms":9,"renewed":true}',
    ),
    Sample(
        "OptimizationStopped",
        {"optimization_stopped": pb.OptimizationStopped(id="i", name="n", optimization_id="o", forced=True)},
        '{"id":"i","name":"n","optimization_id":"o","forced":true}',
    ),
    Sample(
        "ProgramPut",
        {"program_put": pb.ProgramPut(program_id="p", value=ONE, metadata={"m": "é"}, version=1, ttl_ms=60)},
        '{"program_id":"p","value":1,"metadata":{"m":"é"},"version":1,"ttl_ms":60}',
    ),
    Sample(
        "ProgramDeleted",
        {"program_deleted": pb.ProgramDeleted(program_id="p", version=1)},
        '{"program_id":"p","version":1}',
    ),
    Sample(
        "ProgramExpired",
        {"program_expired": pb.ProgramExpired(program_id="p", deadline_ms=0)},
        '{"program_id":"p","deadline_ms":0}',
    ),
    Sample(
        "ToolsRegistered",
        {"tools_registered": pb.ToolsRegistered(worker_id="w", tools={"é": b"1", "b": b"", "Z": b"\xff"})},
        '{"worker_id":"w","tools":["Z","b","é"]}',
    ),
    Sample(
        "PoolPut",
        {"pool_put": pb.PoolPut(name="p", definition_json='{"workers":4,"x":1.0}', version=1)},
        '{"name":"p","definition":{"workers":4,"x":1.0},"version":1}',
    ),
    Sample("PoolRemoved", {"pool_removed": pb.PoolRemoved(name="p", version=2)}, '{"name":"p","version":2}'),
    Sample(
        "WorkerBound",
        {"worker_bound": pb.WorkerBound(pool="p", node=3, worker="w")},
        '{"pool":"p","node":3,"worker":"w"}',
    ),
    Sample(
        "WorkerUnbound",
        {"worker_unbound": pb.WorkerUnbound(pool="p", node=3, worker="w")},
        '{"pool":"p","node":3,"worker":"w"}',
    ),
    Sample(
        "CallStarted",
        {
            "call_started": pb.CallStarted(
                of_session="s",
                call_id="c",
                pool="p",
                tool="t",
                tool_version="1",
                idempotency_key="k",
                arguments=b"\x00\x01\xff",
                arguments_digest=DIGEST,
                deadline_ms=1000,
                attempt=1,
            )
        },
        f'{{"of_session":"s","call_id":"c","pool":"p","tool":"t","tool_version":"1","idempotency_key":"k",'
        f'"arguments":{BYTES},"arguments_digest":"{DIGEST.hex()}","deadline_ms":1000,"attempt":1}}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "CallEnded",
        {
            "call_ended": pb.CallEnded(
                of_session="s",
                call_id="c",
                pool="p",
                tool="t",
                worker="w",
                node=1,
                outcome="raised",
                error_type="ValueError",
                duration_us=1,
                queued_us=2,
                chunks=3,
                attempts=4,
                reads=[pb.CallRead(session_id="s", name="x", version=2**64 - 1), pb.CallRead()],
                reads_left_out=5,
            )
        },
        '{"of_session":"s","call_id":"c","pool":"p","tool":"t","worker":"w","node":1,"outcome":"raised",'
        '"error_type":"ValueError","result":null,"result_digest":"","duration_us":1,"queued_us":2,"chunks":3,'
        '"attempts":4,"idempotency_key":"","reads":[{"session_id":"s","name":"x","version":18446744073709551615},'
        '{"session_id":"","name":"","version":0}],"reads_left_out":5}',
        {"answer": pb.Answer(call_ended=pb.CallEndedAnswer(outcome="raised", result=b"\xff", position=1))},
    ),
    Sample(
        "CallChunksPut",
        {
            "call_chunks_put": pb.CallChunksPut(
                of_session="s", call_id="c", batch=0, first=300, chunks=[b"\x00\x01\xff", b""]
            )
        },
        f'{{"of_session":"s","call_id":"c","batch":0,"first":300,"chunks":[{BYTES},{{"__snakepit_bytes__":""}}]}}',
    ),
    Sample(
        "CallKeyHeld",
        {"call_key_held": pb.CallKeyHeld(of_session="s", call_id="c", released=True)},
        '{"of_session":"s","call_id":"c","released":true}',
    ),
    Sample(
        "VariableDeleted",
        {"variable_deleted": pb.VariableDeleted(id="i", name="x", version=3)},
        '{"id":"i","name":"x","version":3,"type":"","access":null}',
        {
            "answer": pb.Answer(
                committed=pb.CommittedAnswer(
                    changed={"y": pb.VariableVersion(id="j", version=300)},
                    sums={"n": pb.Value(integer_value=7)},
                    lists={"chat": pb.ChangedList(length=2, removed_json=["null"])},
                    attempt=2,
                    call=pb.CallEndedAnswer(outcome="ok", position=1),
                )
            )
        },
    ),
    Sample(
        "ListChanged",
        {
            "list_changed": pb.ListChanged(
                id="i",
                name="chat",
                removed=300,
                items_json=['{"role": "user", "n": 1.50}', "null", '"é"', "[]", "7"],
                items_sealed=[pb.Sealed(key_id="0f", data=bytes([0, 1, 255]))],
                length=9,
                version=4,
                past=pb.Past(previous=7),
                type="any",
            )
        },
        '{"id":"i","name":"chat","removed":300,"items":[{"role":"user","n":1.50},null,"é",[],7],'
        f'"items_sealed":[{{"key_id":"0f","data":{BYTES}}}],"length":9,"version":4,"type":"any","access":null}}',
    ),
    Sample(
        "ListChanged",
        {"list_changed": pb.ListChanged(id="i", name="chat", length=9, version=5, dropped=2)},
        '{"id":"i","name":"chat","removed":0,"items":[],"items_sealed":[],"length":9,"version":5,"type":"",'
        '"access":null,"dropped":2}',
    ),
    Sample(
        "CallsRecorded",
        {
            "calls_recorded": pb.CallsRecorded(
                calls=[
                    pb.CallRecord(
                        call_id="c",
                        session_id="s",
                        pool="p",
                        tool="t",
                        tool_version="1",
                        worker="w",
                        node=1,
                        principal="ada",
                        request_id="r",
                        outcome="ok",
                        arguments_digest=DIGEST,
                        started_ms=1_700_000_000_123,
                        duration_us=1,
                        queued_us=2,
                        reads=[pb.CallRead(session_id="s", name="x", version=1)],
                    ),
                    pb.CallRecord(),
                ]
            )
        },
        f'{{"calls":[{{"call_id":"c","session_id":"s","pool":"p","tool":"t","tool_version":"1","worker":"w","node":1,'
        f'"principal":"ada","request_id":"r","outcome":"ok","error_type":"","arguments_digest":"{DIGEST.hex()}",'
        f'"result_digest":"","started_ms":1700000000123,"duration_us":1,'
        f'"queued_us":2,"reads":[{{"session_id":"s","name":"x","version":1}}],"reads_left_out":0}},{{"call_id":"","session_id":"","pool":"","tool":"","tool_version":"","worker":"","node":0,'
        f'"principal":"","request_id":"","outcome":"","error_type":"","arguments_digest":"","result_digest":"",'
        f'"started_ms":0,"duration_us":0,"queued_us":0,"reads":[],"reads_left_out":0}}]}}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "SubjectPut",
        {"subject_put": pb.SubjectPut(name="ada", key_id="0f")},
        '{"name":"ada","key_id":"0f"}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "SubjectErased",
        {"subject_erased": pb.SubjectErased(name="ada", key_id="0f")},
        '{"name":"ada","key_id":"0f"}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "NodePut",
        {
            "node_put": pb.NodePut(
                node=4, incarnation="0f", client="a:1", peer="a:2", http="a:3", web="a:4", voter=True
            )
        },
        '{"node":4,"incarnation":"0f","client":"a:1","peer":"a:2","http":"a:3","web":"a:4","voter":true}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "NodeRemoved",
        {"node_removed": pb.NodeRemoved(node=4)},
        '{"node":4}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "ClusterRestored",
        {"cluster_restored": pb.ClusterRestored(source="c-1", position=7, left_out=300)},
        '{"source":"c-1","position":7,"left_out":300}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "ClusterRestored",
        {
            "cluster_restored": pb.ClusterRestored(
                source="c", line="ab", rank=2, incarnation="c", is_copy=True
            )
        },
        '{"source":"c","position":0,"left_out":0,"line":"ab","rank":2,"incarnation":"c","is_copy":true}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "WorkersControlled",
        {"workers_controlled": pb.WorkersControlled(action="drain", workers=["w-1", "w-2"])},
        '{"action":"drain","workers":["w-1","w-2"]}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "BackupMade",
        {"backup_made": pb.BackupMade(position=9)},
        '{"position":9}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "ReleaseStaged",
        {
            "release_staged": pb.ReleaseStaged(
                pool="p",
                rollout="r",
                digest=b"\x01\xff",
                size=2,
                definition_json='{"size":1}',
                git_commit="abc",
                git_dirty=True,
            )
        },
        '{"pool":"p","rollout":"r","digest":"01ff","size":2,"definition":{"size":1},"git_commit":"abc",'
        '"git_dirty":true}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "ReleasePartPut",
        {"release_part_put": pb.ReleasePartPut(pool="p", offset=3, data=b"\x00\x01\xff", previous=4)},
        '{"pool":"p","offset":3,"data":{"__snakepit_bytes__":"AAH/"},"previous":4}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "RolloutEnded",
        {
            "rollout_ended": pb.RolloutEnded(
                pool="p", outcome="failed", reason="why", staged=5, last_part=6, previous=4
            )
        },
        '{"pool":"p","outcome":"failed","reason":"why","staged":5,"last_part":6,"previous":4}',
        {"session_id": "", "revision": 0},
    ),
    Sample("OutageEnded", {"outage_ended": pb.OutageEnded()}, "{}", {"session_id": "", "revision": 0}),
    Sample(
        "OutageEnded",
        {"outage_ended": pb.OutageEnded(grace_max_ms=1000)},
        '{"grace_max_ms":1000}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "OutageEnded",
        {"outage_ended": pb.OutageEnded(downtime_ms=1000)},
        '{"downtime_ms":1000}',
        {"session_id": "", "revision": 0},
    ),
    Sample("SessionExtended", {"session_extended": pb.SessionExtended(deadline_ms=7)}, '{"deadline_ms":7}'),
    Sample(
        "ProgramExtended",
        {"program_extended": pb.ProgramExtended(program_id="p", deadline_ms=7)},
        '{"program_id":"p","deadline_ms":7}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "ProgramRenewed",
        {"program_renewed": pb.ProgramRenewed(program_id="p")},
        '{"program_id":"p"}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "UserPut",
        {
            "user_put": pb.UserPut(
                name="ann",
                roles=["client"],
                sessions=["team-a/*", "x"],
                tokens=[pb.Token(hash=DIGEST, expires_ms=1_700_000_000_123), pb.Token()],
            )
        },
        f'{{"name":"ann","roles":["client"],"sessions":["team-a/*","x"],'
        f'"tokens":[{{"hash":"{DIGEST.hex()}","expires_ms":1700000000123}},{{"hash":"","expires_ms":0}}]}}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "UserRemoved",
        {"user_removed": pb.UserRemoved(name="ann")},
        '{"name":"ann"}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "EventsArchived",
        {"events_archived": pb.EventsArchived(first=1, last=300, root=DIGEST, hash=DIGEST[::-1])},
        f'{{"first":1,"last":300,"root":"{DIGEST.hex()}","hash":"{DIGEST[::-1].hex()}"}}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "JobSubmitted",
        {
            "job_submitted": pb.JobSubmitted(
                name="first",
                tool="t",
                pool="p",
                user="ann",
                key="0f",
                arguments=b"\x00\x01\xff",
                digest=DIGEST,
                metadata={"a": "b"},
                options=pb.JobOptions(idempotent=False, retries=0, timeout_ms=2**64 - 1),
                serial=True,
                without_session=True,
                due_ms=1_700_000_000_123,
                when_ended=["a", "é"],
                cron="30 2 * * *",
                retried=7,
            )
        },
        f'{{"name":"first","tool":"t","pool":"p","user":"ann","key":"0f","arguments":{BYTES},'
        f'"digest":"{DIGEST.hex()}","metadata":{{"a":"b"}},'
        '"options":{"idempotent":false,"retries":0,"retry_delay_ms":null,"timeout_ms":18446744073709551615},'
        '"serial":true,"without_session":true,"due_ms":1700000000123,"when_ended":["a","é"],'
        '"cron":"30 2 * * *","retried":7}',
    ),
    Sample(
        "JobSubmitted",
        {"job_submitted": pb.JobSubmitted(name="first")},
        '{"name":"first","tool":"","pool":"","user":"","key":"","arguments":null,"digest":"","metadata":{},'
        '"options":null,"serial":false,"without_session":false,"due_ms":0,"when_ended":[],"cron":"","retried":0}',
    ),
    Sample(
        "JobDue",
        {"job_due": pb.JobDue(name="first", submitted=3, previous=4)},
        '{"name":"first","submitted":3,"previous":4}',
    ),
    Sample(
        "JobStarted",
        {
            "job_started": pb.JobStarted(
                name="first",
                submitted=3,
                previous=4,
                tool="t",
                call_id="job:2:a",
                pool="p",
                node=2,
                attempt=1,
                rules=pb.JobRules(repeatable=True, timeout_ms=60, running_max=4, node_timeout_ms=10),
                next_ms=5,
                waited_ms=6,
            )
        },
        '{"name":"first","submitted":3,"previous":4,"tool":"t","call_id":"job:2:a","pool":"p","node":2,'
        '"attempt":1,"rules":{"repeatable":true,"retries":0,"timeout_ms":60,"running_max":4,'
        '"node_timeout_ms":10},"next_ms":5,"waited_ms":6}',
    ),
    Sample(
        "JobPostponed",
        {
            "job_postponed": pb.JobPostponed(
                name="first",
                submitted=3,
                previous=5,
                tool="t",
                why="retry",
                call_id="job:2:a",
                call_outcome="raised",
                call_position=6,
                reason="it has raised",
                due_ms=9,
            )
        },
        '{"name":"first","submitted":3,"previous":5,"tool":"t","why":"retry","call_id":"job:2:a",'
        '"call_outcome":"raised","call_position":6,"reason":"it has raised","due_ms":9}',
    ),
    Sample(
        "JobEnded",
        {
            "job_ended": pb.JobEnded(
                name="first", submitted=3, previous=7, tool="t", outcome="cancelled", call_outcome="cancelled"
            )
        },
        '{"name":"first","submitted":3,"previous":7,"tool":"t","outcome":"cancelled","call_id":"",'
        '"call_outcome":"cancelled","call_position":0,"reason":""}',
        {"answer": pb.Answer(jobs_stopped=pb.JobsStoppedAnswer(names=["first", "second"]))},
    ),
    Sample(
        "JobStarted",
        {"job_started": pb.JobStarted(name="first", paced_until_us=7)},
        '{"name":"first","submitted":0,"previous":0,"tool":"","call_id":"","pool":"","node":0,"attempt":0,'
        '"rules":null,"next_ms":0,"waited_ms":0,"paced_until_us":7}',
    ),
    Sample(
        "JobPostponed",
        {"job_postponed": pb.JobPostponed(name="first", variable="approved", by="staff-*")},
        '{"name":"first","submitted":0,"previous":0,"tool":"","why":"","call_id":"","call_outcome":"",'
        '"call_position":0,"reason":"","due_ms":0,"variable":"approved","by":"staff-*"}',
    ),
    Sample(
        "JobStepStored",
        {"job_step_stored": pb.JobStepStored(name="first", submitted=3, step="ask", digest=DIGEST)},
        f'{{"name":"first","submitted":3,"step":"ask","digest":"{DIGEST.hex()}","result":null}}',
    ),
    Sample(
        "JobEntryRecorded",
        {
            "job_entry_recorded": pb.JobEntryRecorded(
                name="first", number=1, phase="start", wait={"jobs": {"a": 2}}
            )
        },
        '{"name":"first","submitted":0,"previous":0,"number":1,"phase":"start","start":0,"kind":"",'
        '"operation":"","arguments":null,"outcome":"","result":null,"state":null,"deadline_ms":0,'
        '"wait":{"variable":"","by":[],"jobs":{"a":2}},"event":0,"children":{}}',
    ),
    Sample(
        "JobAnswered",
        {"job_answered": pb.JobAnswered(name="first", submitted=3, question=5)},
        '{"name":"first","submitted":3,"question":5,"value":null}',
    ),
    Sample(
        "JobsPaused",
        {"jobs_paused": pb.JobsPaused(node=2, paused=True, reason="maintenance")},
        '{"node":2,"paused":true,"reason":"maintenance"}',
        {"session_id": "", "revision": 0},
    ),
    Sample(
        "JobStopRequested",
        {"job_stop_requested": pb.JobStopRequested(name="first", submitted=3, previous=4)},
        '{"name":"first","submitted":3,"previous":4}',
    ),
]
SAMPLES = KINDS + VALUES

# These are valid only together, and with the record in the manifest.
RECORD = {
    "before_ms": 951_782_400_000,
    "position": 2,
    "events": 1,
    "named_sessions": 0,
    "old_size": 2,
    "old_root": DIGEST.hex(),
    "former_ids": ["ab"],
    "time_ms": 1_700_000_000_123,
}
REMOVED = Sample(
    "EventRemoved", {"event_removed": pb.EventRemoved()}, "{}", {"session_id": "", "revision": 0}
)
REWRITTEN = Sample(
    "ClusterRestored",
    {"cluster_restored": pb.ClusterRestored(source="c", position=2, removals=[pb.Removal(**RECORD)])},
    json.dumps({"source": "c", "position": 2, "left_out": 0, "removals": [RECORD]}),
    {"session_id": "", "revision": 0},
)
