"""Exports in Parquet. DuckDB converts them to lines, which match the hashes in the manifest of the table."""

from __future__ import annotations

from typing import BinaryIO, Final

from ._fault import Unusable

_MAGIC: Final = b"PAR1"
# It joins texts, because DuckDB's own JSON output rounds numbers.
# The union adds the columns that format 2 lacks.
STATEMENT: Final = """\
COPY (
  SELECT concat('{"position":', position,
    ',"time":"', strftime(epoch_ms(epoch_ms(time)), '%Y-%m-%dT%H:%M:%S.%gZ'), '","time_ms":', time_ms,
    ',"session":', to_json(session), ',"revision":', revision, ',"event":"', event, '","change":', change,
    ',"principal":', {'name': principal, 'verified': principal_verified}::JSON,
    ',"cause":', json_merge_patch('{}', {'request': cause_request, 'call': cause_call, 'tool': cause_tool,
      'worker': cause_worker, 'node': cause_node, 'code': cause_code,
      'tool_version': cause_tool_version}::JSON),
    ',"raft_index":', raft_index, ',"raft_term":', raft_term,
    ',"hash":"', lower(hex(hash)), '","bytes":"', base64(bytes), '"}')
  FROM (FROM 'events.parquet' UNION ALL BY NAME
    SELECT '' AS cause_code, '' AS cause_tool_version WHERE false) ORDER BY position
) TO 'events.jsonl' (FORMAT csv, HEADER false, QUOTE '');"""


def require_lines(file: BinaryIO) -> None:
    """Raise Unusable if the file is still a table."""
    magic = file.read(len(_MAGIC))
    file.seek(0)
    if magic == _MAGIC:
        raise Unusable(
            "the export is a table in Parquet, and this command verifies JSON lines",
            "convert it with DuckDB, copy its manifest to events.jsonl.manifest.json, and verify the lines. "
            "Use only these lines, because readers of a table can also follow other parts of the file.\n\n"
            f"{STATEMENT}",
        )
