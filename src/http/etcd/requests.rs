//! Turns the messages of a client into the requests of a keyspace.

use std::time::Duration;

use bytes::Bytes;
use prost::{
    Message as _,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field},
};
use quoring_core::shard::etcd::{
    Compare, Limit, Op, Operand, Put, Range, Refusal, Relation, SortBy, Span, Txn,
};
use quoring_etcd::{self as wire, Request, WatchOrder};

use super::{method::Method, status::Status};
use crate::cluster::router::{
    Consistency,
    etcd::{Order, WatchSpec},
};

/// The most comparisons and operations that are decoded. Two bytes of a message can take a hundred times as
/// much memory. [`Txn::check`] has the exact limits, which are lower.
const MAX_DECODED_OPS: usize = 2_048;
/// The most levels of a transaction that are decoded.
const MAX_DECODED_DEPTH: usize = 32;

/// Parses the header `grpc-timeout`.
pub(super) fn timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    let unit = match unit {
        b'H' => Duration::from_secs(3_600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(str::from_utf8(digits).ok()?.parse().ok()?)
}

/// Decodes and checks a range, a put, a delete or a transaction.
pub(super) fn transaction(method: Method, message: Bytes) -> Result<(Txn, Consistency), Status> {
    let request = match method {
        Method::Range => Request::Range(wire::RangeRequest::decode(message)?),
        Method::Put => Request::Put(wire::PutRequest::decode(message)?),
        Method::DeleteRange => Request::DeleteRange(wire::DeleteRangeRequest::decode(message)?),
        _ => {
            count_ops(&message, 1, &mut 0)?;
            Request::Txn(wire::TxnRequest::decode(message)?)
        }
    };
    let mut is_serializable = None;
    let txn = match op(Some(request), &mut is_serializable)? {
        Op::Txn(txn) => txn,
        op => Txn::of(op),
    };
    txn.check()?;
    let is_stale = is_serializable == Some(true) && !txn.writes();
    Ok((txn, if is_stale { Consistency::Stale } else { Consistency::Linearizable }))
}

/// Refuses an encoded transaction that is too large to be decoded.
fn count_ops(mut txn: &[u8], depth: usize, count: &mut usize) -> Result<(), Status> {
    while let Some((tag, mut item)) = next_nested(&mut txn)? {
        *count += 1;
        if *count > MAX_DECODED_OPS || depth > MAX_DECODED_DEPTH {
            return Err(Refusal::Exceeds(Limit::Operations).into());
        }
        // The fields 2 and 3 are the branches, and the field 4 of an operation is a transaction.
        while matches!(tag, 2 | 3)
            && let Some((kind, inner)) = next_nested(&mut item)?
        {
            if kind == 4 {
                count_ops(inner, depth + 1, count)?;
            }
        }
    }
    Ok(())
}

/// Returns the tag and the content of the next field that has a length.
fn next_nested<'m>(message: &mut &'m [u8]) -> Result<Option<(u32, &'m [u8])>, Status> {
    while !message.is_empty() {
        let (tag, wire_type) = decode_key(message)?;
        let mut field = *message;
        skip_field(wire_type, tag, message, DecodeContext::default())?;
        if wire_type == WireType::LengthDelimited {
            let length = decode_varint(&mut field)?;
            return Ok(Some((tag, &field[..length as usize])));
        }
    }
    Ok(None)
}

fn unknown(field: &str, number: i32) -> Status {
    Status::INVALID.because(format!("the field {field} has the unknown value {number}"))
}

/// Returns the variant that a number on the wire stands for.
fn variant<T: Copy>(field: &str, number: i32, variants: &[T]) -> Result<T, Status> {
    usize::try_from(number)
        .ok()
        .and_then(|at| variants.get(at).copied())
        .ok_or_else(|| unknown(field, number))
}

/// `is_serializable` says whether all ranges so far are, if there was one.
fn op(request: Option<Request>, is_serializable: &mut Option<bool>) -> Result<Op, Status> {
    Ok(match request.ok_or_else(|| Status::INVALID.because("an operation of the transaction is empty"))? {
        Request::Range(from) => {
            use SortBy::{CreateRevision, Key, ModRevision, Value, Version};
            *is_serializable.get_or_insert(true) &= from.serializable;
            let mut range = Range::default();
            (range.span, range.revision, range.limit) =
                (Span::new(from.key, from.range_end), from.revision, from.limit);
            range.sort_by = variant(
                "sort_target",
                from.sort_target,
                &[Key, Version, CreateRevision, ModRevision, Value],
            )?;
            range.is_descending = variant("sort_order", from.sort_order, &[false, false, true])?;
            (range.keys_only, range.count_only) = (from.keys_only, from.count_only);
            range.mod_revisions = (from.min_mod_revision, from.max_mod_revision);
            range.create_revisions = (from.min_create_revision, from.max_create_revision);
            Op::Range(range)
        }
        Request::Put(from) => {
            let mut put = Put::default();
            (put.key, put.value, put.lease, put.wants_previous) =
                (from.key, from.value, from.lease, from.prev_kv);
            (put.keeps_value, put.keeps_lease) = (from.ignore_value, from.ignore_lease);
            Op::Put(put)
        }
        Request::DeleteRange(from) => {
            Op::Delete { span: Span::new(from.key, from.range_end), wants_previous: from.prev_kv }
        }
        Request::Txn(from) => {
            let mut branch = |ops: Vec<wire::RequestOp>| -> Result<Vec<Op>, Status> {
                ops.into_iter().map(|one| op(one.request, is_serializable)).collect()
            };
            let compares = from.compare.into_iter().map(compare).collect::<Result<_, _>>()?;
            Op::Txn(Txn::new(compares, branch(from.success)?, branch(from.failure)?))
        }
    })
}

/// An operand that is missing, or is not that of the target, counts as zero.
fn compare(from: wire::Compare) -> Result<Compare, Status> {
    use wire::Operand::{CreateRevision, Lease, ModRevision, Value, Version};
    let (number, value) = match (from.target, from.operand) {
        (0, Some(Version(number)))
        | (1, Some(CreateRevision(number)))
        | (2, Some(ModRevision(number)))
        | (4, Some(Lease(number))) => (number, Bytes::new()),
        (3, Some(Value(value))) => (0, value),
        _ => (0, Bytes::new()),
    };
    let operand = match from.target {
        0 => Operand::Version(number),
        1 => Operand::CreateRevision(number),
        2 => Operand::ModRevision(number),
        3 => Operand::Value(value),
        4 => Operand::Lease(number),
        other => return Err(unknown("target", other)),
    };
    let relations = [Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual];
    Ok((Span::new(from.key, from.range_end), variant("result", from.result, &relations)?, operand))
}

/// Decodes a request on a stream of watches.
pub(super) fn order(message: Bytes) -> Result<Order, Status> {
    let from = match wire::WatchRequest::decode(message)?.order {
        Some(WatchOrder::Create(from)) => from,
        Some(WatchOrder::Cancel(cancel)) => return Ok(Order::Cancel(cancel.watch_id)),
        Some(WatchOrder::Progress(())) => return Ok(Order::Progress),
        None => return Err(Status::INVALID.because("a request on the stream is empty")),
    };
    // The copies let go of the connection's buffer.
    let span =
        Span::new(if from.key.is_empty() { vec![0] } else { from.key.to_vec() }, from.range_end.to_vec());
    let unknown_filter = from.filters.iter().find(|filter| !matches!(filter, 0 | 1));
    let fault =
        span.check_size().err().map(Status::from).or(unknown_filter.map(|it| unknown("filters", *it)));
    if let Some(fault) = fault {
        return Ok(Order::Refuse(fault.cause.into_owned()));
    }
    Ok(Order::Create(WatchSpec {
        id: from.watch_id,
        span,
        start: from.start_revision,
        wants_previous: from.prev_kv,
        wants_reports: from.progress_notify,
        skips_puts: from.filters.contains(&0),
        skips_deletes: from.filters.contains(&1),
        wants_fragments: from.fragment,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tiny_operations_are_counted_before_they_are_decoded() {
        let nest = |txn| wire::TxnRequest {
            failure: vec![wire::RequestOp { request: Some(Request::Txn(txn)) }],
            ..Default::default()
        };
        // Decoded, an empty operation would be another error, and so would a hundred levels.
        let empty = vec![wire::RequestOp::default(); MAX_DECODED_OPS];
        let wide = nest(wire::TxnRequest { success: empty, ..Default::default() });
        for txn in [wide, (0..100).fold(wire::TxnRequest::default(), |txn, _| nest(txn))] {
            let refused = transaction(Method::Txn, txn.encode_to_vec().into()).unwrap_err();
            assert_eq!(refused, Status::from(Refusal::Exceeds(Limit::Operations)));
        }
    }

    #[test]
    fn a_timeout_has_a_number_and_a_unit() {
        let ms = |text: &str| timeout(text.as_bytes()).map(|time| time.as_millis());
        assert_eq!(["2M", "3S", "4m", "4999871u"].map(ms), [120_000, 3_000, 4, 4_999].map(Some));
        assert_eq!(["", "S", "5", "-1S", "1s", "99999999999H"].map(ms), [None; 6]);
    }
}
