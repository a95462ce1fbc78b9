//! Access to payloads. It requires a permission, and each view is logged.

use crate::{
    access::Permission,
    context::{Context, Cx},
    failure::Failure,
};
use axum::{
    Extension,
    extract::Path,
    http::header::{CONTENT_DISPOSITION, CONTENT_TYPE},
    response::IntoResponse,
};
use outbox_core::RowId;

/// Checks the permission to see payloads, and records the view in the audit trail.
pub(super) fn permit(cx: &Context, id: RowId) -> Result<(), Failure> {
    cx.require(Permission::SeePayloads)?;
    cx.report("show-payload", &id.to_string(), None);
    Ok(())
}

pub(crate) async fn download(
    Extension(cx): Cx,
    Path(id): Path<String>,
) -> Result<impl IntoResponse, Failure> {
    let id = id.parse().map(RowId).map_err(|_| Failure::not_found())?;
    permit(&cx, id)?;
    let details = cx.shared.query(|store| async move { store.show(id, true).await }).await?;
    let payload = details.row.contents.map_or_default(|contents| contents.payload);
    let file = format!("attachment; filename=\"event-{id}.json\"");
    Ok(([(CONTENT_TYPE, "application/json".to_owned()), (CONTENT_DISPOSITION, file)], payload))
}
