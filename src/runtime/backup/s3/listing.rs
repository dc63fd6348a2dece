//! Takes the names that `object_store` cannot represent out of a listing.
//!
//! S3 allows keys such as `backups//note`, `backups/../note` or one with a control character. `object_store`
//! fails a whole listing for one of them. No file of a backup has such a name, so they belong to others.

use bytes::Bytes;
use object_store::path::Path;
use quick_xml::{Reader, events::Event};
use serde::Deserialize;

/// An object or a common prefix.
#[derive(Deserialize)]
struct Entry {
    #[serde(rename = "Key", alias = "Prefix")]
    name: String,
}

/// Returns a page of a listing without those entries. A page that is no XML stays, for its reader to report.
pub(super) fn without_foreign_names(page: Bytes) -> Bytes {
    filter(&page).map_or(page, Bytes::from)
}

fn filter(page: &[u8]) -> Result<Vec<u8>, quick_xml::Error> {
    let mut reader = Reader::from_reader(page);
    let mut kept = Vec::with_capacity(page.len());
    loop {
        let start = reader.buffer_position() as usize;
        let is_entry = match reader.read_event()? {
            Event::Eof => return Ok(kept),
            Event::Start(tag) if matches!(tag.local_name().as_ref(), "Contents" | "CommonPrefixes") => {
                reader.read_to_end(tag.name())?;
                true
            }
            _ => false,
        };
        let text = &page[start..reader.buffer_position() as usize];
        if !is_entry || is_representable(text) {
            kept.extend_from_slice(text);
        }
    }
}

fn is_representable(entry: &[u8]) -> bool {
    quick_xml::de::from_reader(entry).is_ok_and(|entry: Entry| Path::parse(entry.name).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(keys: &[&str], prefixes: &[&str]) -> Bytes {
        let mut page = "<?xml version=\"1.0\"?>\n<ListBucketResult><Prefix>b/</Prefix>\n".to_owned();
        for key in keys {
            page += &format!("<Contents><Key>{key}</Key><Size>1</Size><Owner><ID>7</ID></Owner></Contents>");
        }
        for prefix in prefixes {
            page += &format!("<CommonPrefixes><Prefix>{prefix}</Prefix></CommonPrefixes>");
        }
        (page + "<NextContinuationToken>a//&amp;</NextContinuationToken></ListBucketResult>").into()
    }

    #[test]
    fn only_the_names_that_would_fail_the_listing_go() {
        let keys =
            ["b/complete", "b//note", "b/..", "b/a&#x1;b", "b/&#0;", "b/Icon&#13;", "b/R&amp;D ü", "b/"];
        let prefixes = ["b//", "b/1.00/", "b/./", "b/../", "b/a\tb/"];
        assert_eq!(
            without_foreign_names(page(&keys, &prefixes)),
            page(&["b/complete", "b/R&amp;D ü", "b/"], &["b/1.00/"])
        );
        let cut = Bytes::from("<ListBucketResult><Contents><Key>b/complete</Key>");
        assert_eq!(without_foreign_names(cut.clone()), cut);
    }
}
