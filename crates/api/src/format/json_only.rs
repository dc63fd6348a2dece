//! `#[serde(default, with = "json_only")]`: a member that takes no bytes between nodes. A gateway can thus
//! add to a reply whose format is fixed.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Writes the member in JSON, and nothing in a binary format.
pub fn serialize<T: Serialize, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    if to.is_human_readable() { value.serialize(to) } else { to.serialize_unit() }
}

/// Reads the member from JSON, and returns its default in a binary format.
pub fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
where
    T: Deserialize<'de> + Default,
    D: Deserializer<'de>,
{
    if from.is_human_readable() {
        T::deserialize(from)
    } else {
        <()>::deserialize(from).map(|()| T::default())
    }
}
