//! The names of a request: its id here, and its place in its client's trace.

use std::fmt;

use serde::{Serialize, Serializer};

/// The id of a request, shown as 16 hex digits. It is random, so it tells a client nothing about others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestId(pub u64);

impl RequestId {
    /// Returns a new id. It is never 0, as it is also the id of the request's span.
    pub fn random() -> Self {
        Self(rand::random::<u64>().max(1))
    }

    /// Returns the digits, without the cost of `fmt`: every response has them.
    pub fn digits(self) -> [u8; 16] {
        std::array::from_fn(|at| b"0123456789abcdef"[(self.0 >> (60 - 4 * at)) as usize & 0xf])
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Serialize for RequestId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The header `traceparent` (W3C Trace Context, section 3.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceParent {
    /// The trace.
    pub trace_id: u128,
    /// The sender's span.
    pub span_id: u64,
    /// Whether the sender records the trace.
    pub is_sampled: bool,
}

impl TraceParent {
    /// Reads the header; `None` if it is invalid. The standard says to ignore it then.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let mut hex = |digits: usize| {
            let field = fields.next().filter(|field| field.len() == digits)?;
            let is_lower_hex = field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            u128::from_str_radix(field, 16).ok().filter(|_| is_lower_hex)
        };
        let (version, trace_id, span_id, flags) = (hex(2)?, hex(32)?, hex(16)? as u64, hex(2)?);
        // A later version may add fields.
        let is_known = version != 0xff && (version > 0 || fields.next().is_none());
        let parent = Self { trace_id, span_id, is_sampled: flags & 1 == 1 };
        (is_known && trace_id != 0 && span_id != 0).then_some(parent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_traceparent_is_read_as_the_standard_says() {
        let (trace, span) = (format!("{:032x}", 0xa1), format!("{:016x}", 0xb2));
        let parse = |form: &str| TraceParent::parse(&form.replace('T', &trace).replace('S', &span));
        for (form, is_sampled) in [("00-T-S-01", true), ("00-T-S-02", false), ("cc-T-S-03-more", true)] {
            assert_eq!(parse(form), Some(TraceParent { trace_id: 0xa1, span_id: 0xb2, is_sampled }));
        }
        let zeros = [format!("00-{:032}-S-01", 0), format!("00-T-{:016}-01", 0)];
        let forms = ["", "00-T-S", "00-S-T-01", "ff-T-S-01", "00-T-S-01-", "00-T-S-0A", "00-T-S-+1"];
        for form in forms.into_iter().chain(zeros.iter().map(String::as_str)) {
            assert_eq!(parse(form), None, "{form}");
        }
    }
}
