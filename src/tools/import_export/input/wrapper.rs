//! Recognizes a document that wraps its records, such as `{"Count":2,"Items":[{…}]}`. One record with a list
//! of its own looks the same, so the import only gives advice.

use std::collections::BTreeMap;

use quoring_api::text::printable;
use serde_json::value::RawValue;

use super::json_objects::Object;
use crate::runtime::shell::quote;

/// The most objects around the records. Elasticsearch has two, in `.hits.hits`.
const MAX_WRAPPER_DEPTH: usize = 3;

/// The longest name of a field that the advice shows, bytes.
const MAX_SHOWN_NAME_BYTES: usize = 200;

/// Returns how to import the records that this object may wrap.
pub(super) fn advice(object: &Object<'_>) -> Option<String> {
    if object.place.entry.is_some() {
        return None;
    }
    let members = object.members.iter().map(|member| (&*member.name, member.json));
    let (_, path) = largest_list(members.collect(), MAX_WRAPPER_DEPTH)?;
    Some(format!("if it wraps the records, pipe it through `jq {}`", quote(&format!("{path}[]"))))
}

/// Returns the size of the largest array of objects in these members, and its path for jq.
fn largest_list(members: Vec<(&str, &str)>, depth: usize) -> Option<(usize, String)> {
    let list_in = |(name, json): (&str, &str)| {
        let (size, rest) = match json.strip_prefix('[') {
            Some(entries) => entries.trim_start().starts_with('{').then(|| (json.len(), String::new()))?,
            None if depth > 1 && json.starts_with('{') => {
                let inner: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
                largest_list(inner.iter().map(|(name, json)| (&**name, json.get())).collect(), depth - 1)?
            }
            None => return None,
        };
        let is_word = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
        let name = if is_word { name.to_owned() } else { printable::json(name).into() };
        Some((size, format!(".{name}{rest}")))
    };
    members.into_iter().filter(|(name, _)| name.len() <= MAX_SHOWN_NAME_BYTES).filter_map(list_in).max()
}
