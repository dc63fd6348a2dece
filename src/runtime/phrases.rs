//! The parts of error messages by which `cluster::error_text` recognizes their causes. Released nodes send
//! and read most of them, so a phrase must not change.

pub(crate) const OTHER_CLUSTER: &str = "belongs to cluster";
pub(crate) const NEW_NODE: &str = "a new node is at this address";
pub(crate) const OTHER_STORE: &str = "has another store now";
pub(crate) const OTHER_ADDRESS: &str = "is at another address";

pub(crate) const SAME_SECRET: &str = "give all nodes the same secret_file";

pub(crate) const TLS_FAILED: &str = "TLS has failed";
pub(crate) const REQUIRES_TLS: &str = "that node requires TLS, and this node has none";
pub(crate) const LACKS_TLS: &str = "that node has no TLS, and this node requires it";

pub(crate) const NO_COORDINATORS: &str = "cannot reach the coordinators";
pub(crate) const NO_MAJORITY: &str = "cannot reach a majority of its group";
pub(crate) const NO_MAJORITY_OR_REPLICA: &str = "neither a majority of the coordinators";
