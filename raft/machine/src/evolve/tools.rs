use super::Fold;
use crate::{Row, RowKey, RowsError, RowsExt, ToolRow, stored};

pub(super) fn registered(
    fold: &mut Fold<'_>,
    body: &stored::ToolsRegistered,
) -> Result<(), RowsError> {
    let session_id = &fold.event.session_id;
    for (name, spec) in &body.tools {
        if fold.rows.tool(session_id, name)?.is_none() {
            fold.session()?.tools += 1;
        }
        let row = ToolRow {
            name: name.clone(),
            worker_id: body.worker_id.clone(),
            spec: spec.clone(),
        };
        let key = RowKey::Tool(session_id.clone(), name.clone());
        fold.rows.put(key, Row::Tool(row));
    }
    fold.record_use()
}
