"""The list of a cluster's tools."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal

from snakepit._client._scope import Scope, Steps, all_items
from snakepit._proto import cluster_v1_pb2 as cluster
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._stored_paths import keep_stored_path
from snakepit._transport import _methods

SessionUse = Literal["none", "optional", "required"]

_SESSION_USES: Final[dict[int, SessionUse]] = {
    pb.SESSION_USE_NONE: "none",
    pb.SESSION_USE_REQUIRED: "required",
}


@dataclass(frozen=True, slots=True)
class ToolInfo:
    """A tool that is available in the cluster.

    `input_schema` is the JSON Schema of its arguments, `session` tells you whether a call needs a session,
    and `nodes` lists the nodes whose workers provide it.
    """

    name: str
    description: str
    input_schema: dict[str, Any]
    session: SessionUse
    supports_streaming: bool
    metadata: Mapping[str, str]
    nodes: Sequence[int]


def list_tools() -> Steps[list[ToolInfo]]:
    """The tools of all pools, sorted by name."""
    call = Scope().pages(_methods.LIST_TOOLS, cluster.ListToolsRequest(), lambda page: list(page.tools))
    return sorted(map(_tool, (yield from all_items(call))), key=lambda tool: tool.name)


def _tool(tool: cluster.ListToolsResponse.Tool) -> ToolInfo:
    spec = tool.spec
    return ToolInfo(
        name=spec.name,
        description=spec.description,
        input_schema=json.loads(spec.input_schema_json) if spec.input_schema_json else _names_only(spec),
        session=_SESSION_USES.get(spec.session, "optional"),
        supports_streaming=spec.supports_streaming,
        metadata=dict(spec.metadata),
        nodes=tuple(tool.nodes),
    )


def _names_only(spec: pb.ToolSpec) -> dict[str, Any]:
    """The schema of a tool whose own is too large for a response."""
    return {
        "type": "object",
        "properties": {parameter.name: {} for parameter in spec.parameters},
        "required": [parameter.name for parameter in spec.parameters if parameter.required],
    }


keep_stored_path(__name__)
