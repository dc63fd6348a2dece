//! Requests that span shards: lists and batches.
