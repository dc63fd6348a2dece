//! The partitioner `folders`, and its place in [`Settings`].
//!
//! The field `partitioner` has a released enum, which gains no variant. Under `folders` that field says
//! `xxh3`, and the first item of `allowed_origins` is `partitioner=folders`. No origin has that form, so the
//! item admits no page, and no user can write it. Only cluster version 10 and later can have the item, and a
//! binary that would ignore it does not start in such a cluster.

use quoring_api::partitioner::AnyPartitioner;

use super::Settings;

pub(super) const FOLDERS_ITEM: &str = "partitioner=folders";

impl Settings {
    /// Returns the partitioner. Unlike the field, this can be `folders`.
    pub fn any_partitioner(&self) -> AnyPartitioner {
        match self.allowed_origins.first() {
            Some(item) if item == FOLDERS_ITEM => AnyPartitioner::Folders,
            _ => self.partitioner.into(),
        }
    }

    /// Sets the partitioner of a new cluster.
    pub fn set_partitioner(&mut self, partitioner: AnyPartitioner) {
        self.partitioner = partitioner.stand_in();
        self.allowed_origins.retain(|item| item != FOLDERS_ITEM);
        if partitioner == AnyPartitioner::Folders {
            self.allowed_origins.insert(0, FOLDERS_ITEM.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use quoring_api::format::{decode_plain, encode_plain};
    use serde_json::json;

    use super::{super::resolve, *};

    #[test]
    fn folders_outlasts_patches_and_the_encoding_and_needs_its_version() {
        let settings = resolve::settings("[cluster]\npartitioner = \"folders\"").unwrap();
        let patched = |patch: serde_json::Value| settings.patched(patch.as_object().unwrap());
        let after =
            patched(json!({ "allowed_origins": ["https://a.example"], "consul_datacenters": ["eu"] }));
        let after: Settings = decode_plain(&encode_plain(&after.unwrap(), &[])).unwrap();
        assert_eq!(after.any_partitioner(), AnyPartitioner::Folders);
        let document = after.document();
        assert_eq!(document["partitioner"], "folders");
        assert_eq!(document["allowed_origins"], json!(["https://a.example"]));
        for other in [json!("xxh3"), json!(null)] {
            let error = patched(json!({ "partitioner": other })).unwrap_err().to_string();
            assert!(error.starts_with("partitioner: cannot change; it stays \"folders\""), "{error}");
        }
        assert!(patched(json!({ "allowed_origins": [FOLDERS_ITEM] })).is_err());
        let error = resolve::settings("[cluster]\nversion = 9\npartitioner = \"folders\"").unwrap_err();
        assert_eq!((error.line, &*error.message), (3, "needs cluster version 10, and the version is 9"));
    }
}
