//! Regular expressions for texts in requests, for the API document. Each matches exactly what the code
//! accepts that checks the same text; the server's tests compare the two.

use crate::{
    limits::{MAX_CONTENT_TYPE_BYTES, MAX_TTL_MS},
    units::{ACCEPTED_DURATION_UNITS, ACCEPTED_SIZE_UNITS},
};

/// Standard base64, padded, without stray bits at its end.
pub const BASE64: &str = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=|[A-Za-z0-9+/][AQgw]==)?$";

/// A time in UTC, from 1970 on.
pub const UTC_TIME: &str =
    "^(19[7-9][0-9]|[2-9][0-9]{3})-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2}(\\.[0-9]{1,9})?Z$";

/// A position on the ring.
pub const POSITION: &str = "^[0-9a-fA-F]{16}$";

/// A content type that is stored with a value.
pub fn content_type() -> String {
    format!("^[\\t -~]{{0,{MAX_CONTENT_TYPE_BYTES}}}$")
}

/// `If-Match` and `If-None-Match`: `*`, or a list of entity tags.
pub fn entity_tags() -> String {
    let tag = "(W/)?\"[!#-~\\u0080-\\u00ff]*\"";
    format!("^(\\*|[\\t ,]*{tag}([\\t ]*,[\\t ,]*{tag})*[\\t ,]*)$")
}

/// A time to live.
pub fn ttl() -> String {
    format!("^({})$", ttl_forms())
}

/// The new time to live of a cell that exists.
pub fn new_ttl() -> String {
    format!("^(none|{})$", ttl_forms())
}

/// A duration that is not zero, and at most this long.
pub fn duration_up_to(most_ms: u64) -> String {
    format!("^({})$", duration_forms(most_ms))
}

/// A size whose digits match `number`.
pub(crate) fn size(number: &str) -> String {
    format!("^{number}({})$", ACCEPTED_SIZE_UNITS.map(|(unit, _)| unit).join("|"))
}

fn ttl_forms() -> String {
    duration_forms(MAX_TTL_MS)
}

fn duration_forms(most_ms: u64) -> String {
    let units = ACCEPTED_DURATION_UNITS.iter().filter(|(_, unit_ms)| *unit_ms <= most_ms);
    units.map(|(unit, unit_ms)| format!("{}{unit}", up_to(most_ms / unit_ms))).collect::<Vec<_>>().join("|")
}

/// `HOST:PORT`, with an IPv6 address in brackets.
pub fn host_and_port() -> String {
    format!("^([A-Za-z0-9._-]{{1,253}}|\\[({})\\]):{}$", ipv6(), up_to(u16::MAX.into()))
}

/// The numbers from 1 to `most`, with any zeros before them.
fn up_to(most: u64) -> String {
    let digits = most.to_string();
    let mut forms = vec![digits.clone()];
    if digits.len() > 1 {
        forms.push(format!("[1-9][0-9]{{0,{}}}", digits.len() - 2));
    }
    // Numbers with as many digits, by the first digit that is less.
    for (at, digit) in digits.bytes().enumerate() {
        let least = if at == 0 { b'1' } else { b'0' };
        if digit > least {
            let (least, less, behind) = (char::from(least), char::from(digit - 1), digits.len() - at - 1);
            forms.push(format!("{}[{least}-{less}][0-9]{{{behind}}}", &digits[..at]));
        }
    }
    format!("0*({})", forms.join("|"))
}

/// RFC 3986, section 3.2.2, `IPv6address`.
fn ipv6() -> String {
    const GROUP: &str = "[0-9A-Fa-f]{1,4}";
    const BYTE: &str = "(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])";
    let last_two = format!("({GROUP}:{GROUP}|({BYTE}\\.){{3}}{BYTE})");
    let mut forms = vec![format!("({GROUP}:){{6}}{last_two}")];
    // A "::" stands for at least one group, which leaves seven for both sides of it.
    for behind in 0..=7 {
        let before = match 7 - behind {
            0 => String::new(),
            most => format!("(({GROUP}:){{0,{}}}{GROUP})?", most - 1),
        };
        let behind = match behind {
            0 => String::new(),
            1 => GROUP.to_owned(),
            groups => format!("({GROUP}:){{{}}}{last_two}", groups - 2),
        };
        forms.push(format!("{before}::{behind}"));
    }
    forms.join("|")
}
