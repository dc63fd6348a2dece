//! Puts a table of a backup into a running cluster, as any client would: rights, quotas and audit apply.

use std::{collections::BTreeMap, mem};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quoring_api::command::{MAX_BATCH_BYTES, MAX_BATCH_OPS};
use quoring_client::{Key, PutOptions, Target, TargetError};
use quoring_core::{
    coordinator::status::rfc3339,
    shard::{cell, keys, leases::layout, view::Fatal},
};
use serde_json::json;

use super::pipeline::{Error, Pipeline, REQUEST_BYTES};
use crate::runtime::{
    backup::{self, Backup},
    clock::Clock,
};

/// The size at which a batch ends within a row, and above which a value travels alone, bytes. A batch of this
/// size has room for such a value in Base64.
const LARGE_BYTES: usize = MAX_BATCH_BYTES / 4;

/// Writes the cells of the table `from` that have not expired to the table `into`, and reports their number.
/// It leaves out the cells of leases, which would become permanent. Returns both numbers.
pub(crate) async fn restore_counting(
    backup: &mut Backup,
    from: &str,
    into: &str,
    target: &Target,
    report: impl Fn(u64),
) -> Result<(u64, u64), Error> {
    let send = |batch| write_batch(target.clone(), batch);
    let damaged = |fatal: Fatal| backup::Error::Damaged(fatal.0);
    let (clock, (first, end)) = (Clock::system(), keys::table(from));
    let (mut pipeline, mut cells, mut leased) = (Pipeline::default(), 0, 0);
    let (mut batch, mut batch_bytes, mut row) = (Vec::new(), 0, String::new());
    for section in backup.manifest().sections.clone() {
        backup.seek_cells(section.key_range).await?;
        // The keys of the cells that have a marker, with its version. The table of leases comes first.
        let mut marked = BTreeMap::new();
        while let Some((key, value)) = backup.next().await?.filter(|(key, _)| *key < end) {
            let (name, cell) =
                (keys::read_cell(&key).map_err(damaged)?, cell::decode(&value).map_err(damaged)?);
            let ttl_ms = cell.expires_at.map(|at| at.0.saturating_sub(clock.wall().0));
            if keys::is_of_leases(&key)
                && let Some((table, column)) = layout::marked(name.column).filter(|(table, _)| *table == from)
            {
                marked.insert(keys::cell(table, name.position, &name.row, column), cell.version);
            }
            if key < first || ttl_ms == Some(0) {
                continue;
            }
            if marked.remove(&key[..]) == Some(cell.version) {
                leased += 1;
                continue;
            }
            // A row in one batch is written atomically.
            let most_bytes = if name.row == row { LARGE_BYTES } else { REQUEST_BYTES };
            if batch_bytes >= most_bytes || batch.len() == MAX_BATCH_OPS {
                pipeline.push(cells, send(mem::take(&mut batch))).await?;
                batch_bytes = 0;
                report(pipeline.done);
            }
            (cells, row) = (cells + 1, name.row.into_owned());
            if cell.bytes.len() > LARGE_BYTES {
                let key = Key::Cell { table: into, row: &row, column: name.column };
                let idempotency_key = Some(rand::random::<u128>().to_string());
                let options = PutOptions {
                    content_type: cell.content_type,
                    ttl_ms,
                    idempotency_key,
                    ..PutOptions::default()
                };
                let (value, options) = (&cell.bytes, &options);
                target
                    .clone()
                    .call(|client| async move {
                        client.put_until(key, value.clone(), options, cell.expires_at).await
                    })
                    .await?;
                continue;
            }
            let mut put = json!({ "op": "put", "table": into, "row": row, "column": name.column });
            put["base64"] = STANDARD.encode(&cell.bytes).into();
            if let Some(content_type) = cell.content_type {
                put["content_type"] = content_type.into();
            }
            // A TTL would begin anew with each repeat of the batch.
            if let Some(expires_at) = cell.expires_at {
                put["expires_at"] = rfc3339(expires_at).into();
            }
            let put = put.to_string();
            batch_bytes += put.len();
            batch.push(put);
        }
        if mem::take(&mut batch_bytes) > 0 {
            pipeline.push(cells, send(mem::take(&mut batch))).await?;
        }
    }
    pipeline.drain(0).await?;
    Ok((cells, leased))
}

/// Writes operations by one batch, or by several if a proxy refuses it for its size.
async fn write_batch(target: Target, operations: Vec<String>) -> Result<(), TargetError> {
    let mut parts = vec![&operations[..]];
    while let Some(part) = parts.pop() {
        let (key, body) = (rand::random(), &Bytes::from(format!("[{}]", part.join(","))));
        match target.clone().call(|client| async move { client.write_batch(key, body.clone()).await }).await {
            Err(TargetError::Refused(why))
                if why.is_too_large() && why.status().is_none() && part.len() > 1 =>
            {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([second, first]);
            }
            written => written?,
        }
    }
    Ok(())
}
