//! What differs in format 2.
//!
//! Two builds wrote that format. The earlier one stored applications as Deployments, and one store can have the data of
//! both. Each step therefore recognizes old data by its contents, and can be repeated.

pub(crate) mod apps;
mod fields;
pub(crate) mod nodes;
pub(crate) mod runs;

use anyhow::Result;
use coracle_store::{DeleteRequest, KeyRange, Op};

use crate::records;

pub(crate) use fields::{new_field, repeatable_run};

/// The records of deployments in progress, which the App controller replaces.
const JOURNAL_PREFIX: &str = "/coracle/deployments/";

/// Converts the data. Returns the store operations that complete the conversion.
pub(crate) async fn convert(client: &kube::Client, has_apps: bool) -> Result<Vec<Op>> {
    nodes::prepare(client).await?;
    let mut operations =
        vec![Op::Delete(DeleteRequest { range: KeyRange::prefix(JOURNAL_PREFIX), prev_kv: false })];
    if has_apps {
        apps::convert(client).await?;
        // The conversion of the runs tries again, so one that is rejected does not hold back the cluster.
        if let Err(error) = runs::reserve(client).await {
            tracing::warn!(error = format!("{error:#}"), "failed to start converting the runs");
        }
        operations.push(records::put_old_runs());
    }
    Ok(operations)
}
