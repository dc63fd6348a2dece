//! The id of a plan is the plan itself, so any node can apply it at any time.
//!
//! The checksum finds a mistyped id, and one of another cluster. It is no signature: a caller that may apply
//! a plan may as well run its operations.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use quoring_api::{command::MAX_NAME_BYTES, format, ids::ClusterId};

use crate::{
    cluster::rpc::plans::Approval,
    http::error::{Kind, Problem},
};

pub(crate) const FORMAT: u8 = 1;

pub(crate) fn encode(approval: &Approval, cluster: ClusterId) -> Result<String, Problem> {
    let id = Some(seal(format::encode::<FORMAT>(approval), cluster)).filter(|id| id.len() <= MAX_NAME_BYTES);
    id.ok_or_else(|| Problem::invalid("the names in this plan are too long for its id; make several plans"))
}

pub(crate) fn decode(id: &str, cluster: ClusterId) -> Result<Approval, Problem> {
    let bytes = URL_SAFE_NO_PAD.decode(id).unwrap_or_default();
    let whole = bytes.split_last_chunk().filter(|(record, sum)| checksum(record, cluster) == **sum);
    whole
        .and_then(|(record, _)| format::decode::<FORMAT, _>(record).ok())
        .ok_or_else(|| Problem::new(Kind::NotFound, "this is no plan of this cluster; POST /plan makes one"))
}

pub(crate) fn seal(mut record: Vec<u8>, cluster: ClusterId) -> String {
    record.extend(checksum(&record, cluster));
    URL_SAFE_NO_PAD.encode(record)
}

fn checksum(record: &[u8], cluster: ClusterId) -> [u8; 4] {
    (xxhash_rust::xxh3::xxh3_64(&[cluster.0.as_bytes(), record].concat()) as u32).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quoring_api::ids::Epoch;
    use quoring_core::{coordinator::command::Operation, ring::map::sample::CLUSTER_ID};

    #[test]
    fn an_id_holds_only_unchanged_and_in_its_cluster() {
        let drain = Operation::Drain("w".repeat(64).parse().unwrap());
        let approval =
            |count| Approval { epoch: Epoch(3), orders: vec![drain.clone(); count], risks: vec![4] };
        let id = encode(&approval(1), CLUSTER_ID).unwrap();
        assert_eq!(decode(&id, CLUSTER_ID), Ok(approval(1)));
        assert!(decode(&id, ClusterId(uuid::Uuid::nil())).is_err());
        assert!(decode(&id.replacen("d3d3", "d3d4", 1), CLUSTER_ID).is_err());
        assert!(encode(&approval(12), CLUSTER_ID).is_err());
    }
}
