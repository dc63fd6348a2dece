//! The words by which other stores ask for what a parameter or a header of ours does, and misspellings.

use crate::http::routing::param::Meaning;

/// Our own words for a condition in transactions, in the clients and on the command line, as [`normalized`].
/// Each may follow `if`. They are long enough for a misspelling to be told from another word.
const OWN_CONDITIONS: [&str; 8] =
    ["absent", "condition", "digest", "exists", "mustexist", "nonematch", "precondition", "version"];

/// The names of etcd, Consul, Redis, memcached, CouchDB, ZooKeeper and S3, and the other members of a batch
/// or a transaction, as [`normalized`].
#[rustfmt::skip]
const WORDS: &[(Meaning, &[&str])] = &[
    (Meaning::Bound, &[
        "col", "cols", "columns", "endrow", "field", "fields", "fromkey", "fromrow", "keyprefix", "rangeend",
        "rangestart", "rows", "startrow", "stoprow", "table", "tokey", "torow",
    ]),
    (Meaning::Page, &[
        "before", "begin", "end", "endkey", "except", "exclude", "filter", "first", "glob", "gt", "gte", "keys",
        "last", "lt", "lte", "marker", "maxkeys", "offset", "olderthan", "pattern", "range", "recurse",
        "recursive", "regex", "separator", "since", "skip", "startafter", "startkey", "stop", "suffix", "till",
        "until", "upto", "where",
    ]),
    (Meaning::Condition, &[
        "cas", "casunique", "createrevision", "etag", "expectedversion", "ifeq", "ifetag", "ifnotexists",
        "ifpresent", "ifunmodifiedsince", "ifvalue", "match", "modifyindex", "modrevision", "notexists", "nx",
        "prevexist", "prevexists", "previndex", "prevrevision", "prevvalue", "prevversion", "rev", "revision",
        "xx",
    ]),
    (Meaning::Value, &["base64", "value"]),
    (Meaning::Fence, &["acquire", "fence", "fencingtoken", "lock", "locktoken", "release"]),
    (Meaning::Update, &[
        "add", "append", "decr", "decrby", "decrement", "incr", "incrby", "increment", "merge", "operation",
        "patch", "prepend",
    ]),
    (Meaning::Ttl, &["ex", "exat", "keepttl", "maxage", "px", "pxat", "timetolive"]),
    (Meaning::Lease, &["ephemeral", "ignorelease", "leaseid", "session"]),
];

/// Returns a name in lower case and without separators: `if_version`, `If-Version` and `ifVersion` are one.
pub(super) fn normalized(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}

/// Returns whether a name is one of our own words for a condition, or begins with the word `if`.
pub(in crate::http::routing) fn is_own_condition(name: &str) -> bool {
    let begins_with_if = match name.as_bytes() {
        [b'i' | b'I', b'f', next, ..] => !next.is_ascii_lowercase() && !next.is_ascii_digit(),
        [b'I', b'F', next, ..] => !next.is_ascii_alphanumeric(),
        name => name.eq_ignore_ascii_case(b"if"),
    };
    let word = normalized(name);
    let bare = word.strip_prefix("if").unwrap_or(&word);
    begins_with_if || OWN_CONDITIONS.iter().any(|own| is_misspelt(bare, own))
}

/// Returns what a name asks for that no route takes.
pub(super) fn meaning(name: &str) -> Option<Meaning> {
    let word = normalized(name);
    if is_own_condition(name) {
        return Some(Meaning::Condition);
    }
    if word.starts_with("ttl") || word.starts_with("expir") {
        return Some(Meaning::Ttl);
    }
    WORDS.iter().find(|(_, words)| words.contains(&word.as_str())).map(|(meaning, _)| *meaning)
}

/// Returns whether a normalized word is a right one, but for one letter that is added, lost, changed or
/// swapped. `t` and `ts` defeat caches, and are no `to`.
pub(super) fn is_misspelt(word: &str, right: &str) -> bool {
    let (word, right) = (word.as_bytes(), right.as_bytes());
    let same = word.iter().zip(right).take_while(|(one, other)| one == other).count();
    let (rest, right_rest) = (&word[same..], &right[same..]);
    let is_swapped = matches!((rest, right_rest), ([a, b, after @ ..], [c, d, right_after @ ..])
        if (a, b) == (d, c) && after == right_after);
    let is_lost_or_changed =
        right_rest.get(1..).is_some_and(|after| after == rest || Some(after) == rest.get(1..));
    rest == right_rest
        || is_swapped
        || rest.get(1..) == Some(right_rest)
        || (is_lost_or_changed && !matches!(word, b"t" | b"ts"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_letter_makes_a_misspelling() {
        for word in ["from", "form", "frm", "rom", "fro", "fromm", "ffrom", "frim", "fron"] {
            assert!(is_misspelt(word, "from"), "{word}");
        }
        for word in ["", "fr", "morf", "fromto", "farm"] {
            assert!(!is_misspelt(word, "from"), "{word}");
        }
        assert_eq!(["ot", "tp", "t", "ts"].map(|word| is_misspelt(word, "to")), [true, true, false, false]);
    }
}
