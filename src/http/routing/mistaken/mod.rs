//! Refuses a write that would do something else than it says, because it would ignore a parameter or a
//! header.
//!
//! Unknown names are ignored, as proxies and libraries add their own. But
//! `DELETE /data/users?prefix=a&column=email` must not delete whole rows. A write therefore refuses a name
//! that it does not take if that name has a [`Meaning`] for it. The meaning comes from the table of routes,
//! where another route takes the name, or from the [`words`] of other stores. With `Prefer: handling=strict`,
//! any request refuses every unknown parameter.

pub(super) mod methods;
mod words;

use hyper::{HeaderMap, Method, http::request::Parts};
use percent_encoding::percent_decode_str;

pub(super) use self::words::is_own_condition;
use self::words::{is_misspelt, normalized};
use super::{
    param::{Meaning, Param},
    route::{About, Operation, Quota, Route, Verb},
};
use crate::http::{
    error::Problem,
    input::{params, prefer},
};

/// A name of another route counts as misspelt only from this length on. Shorter ones resemble too many words.
const MIN_FOREIGN_LETTERS: usize = 5;

/// The same for a deletion, which has more to lose.
const MIN_FOREIGN_LETTERS_OF_DELETION: usize = 4;

/// The longest body that the deletion of a range ignores. Some libraries send `{}` or `null` with it.
const MAX_IGNORED_BODY_BYTES: u64 = 4;

/// An operation, and the table that it is in.
pub(super) struct Guard {
    pub(super) routes: &'static [Route],
    pub(super) route: &'static Route,
    pub(super) operation: &'static Operation,
}

impl Guard {
    pub(super) fn check(&self, parts: &Parts) -> Result<(), Problem> {
        let query = parts.uri.query().unwrap_or_default();
        if self.operation.changes() {
            self.check_headers(&parts.headers, &parts.method)?;
            // A second `?` counts as the `&` that was meant.
            for (name, value) in params::pairs(query, &['&', '?']).filter(|(name, _)| !self.takes(name)) {
                if let Some(form) = self.right_form_of(&name, value) {
                    return Err(refusal("parameter", &name, &form));
                }
            }
        }
        if !query.is_empty()
            && prefer::has(&parts.headers, "handling", "strict")
            && let Some((name, _)) = params::pairs(query, &['&']).find(|(name, _)| !self.takes(name))
        {
            return Err(refusal("parameter", &name, &self.all_taken()));
        }
        Ok(())
    }

    fn check_headers(&self, headers: &HeaderMap, method: &Method) -> Result<(), Problem> {
        for (name, value) in headers {
            let form = match name.as_str() {
                "if-modified-since" | "if-range" => continue,
                "if-match" | "if-none-match" | "if-unmodified-since" if self.has(Param::IfMatch) => continue,
                // An order to the cluster fails anyway if its subject does not exist.
                "if-match" if value == "*" && self.route.quota != Quota::Data => continue,
                "content-length" if self.has(Param::Prefix) => {
                    let length = value.to_str().ok().and_then(|length| length.parse::<u64>().ok());
                    (length > Some(MAX_IGNORED_BODY_BYTES))
                        .then(|| "a range takes no body; its bounds are ?prefix=, ?from= and ?to=".into())
                }
                "quoring-expires" => self.right_form(Meaning::Ttl),
                "x-http-method-override"
                    if !value.as_bytes().eq_ignore_ascii_case(method.as_str().as_bytes()) =>
                {
                    Some("send the request with that method".into())
                }
                name => match name.trim_start_matches("x-").trim_start_matches("quoring-") {
                    name if name.starts_with("if") || ["ttl", "lease", "lock-token"].contains(&name) => {
                        self.meaning(name).and_then(|meaning| self.right_form(meaning))
                    }
                    name if is_like_condition(name) => self.right_form(Meaning::Condition),
                    _ => continue,
                },
            };
            if let Some(form) = form {
                return Err(refusal("header", name.as_str(), &form));
            }
        }
        Ok(())
    }

    fn has(&self, param: Param) -> bool {
        self.operation.params.contains(&param)
    }

    fn in_query(&self) -> impl Iterator<Item = Param> {
        self.operation.params.iter().copied().filter(|param| !param.is_header())
    }

    fn takes(&self, name: &str) -> bool {
        self.in_query().any(|param| param.name() == name)
    }

    /// Returns how to ask for what a parameter means, unless it may be ignored.
    fn right_form_of(&self, name: &str, value: &str) -> Option<String> {
        // Only a number is a lock's token, perhaps as its entity tag. Other tokens are meant for a proxy.
        let decoded = percent_decode_str(value).decode_utf8_lossy();
        let bare = decoded.trim_matches(|letter: char| letter.is_whitespace() || matches!(letter, '"' | '+'));
        let is_number = bare.bytes().all(|byte| byte.is_ascii_digit());
        if name == Param::LockToken.name() && !is_number {
            return None;
        }
        // A URL that was escaped for HTML has `&amp;` for each `&`.
        let name = name.strip_prefix("amp;").unwrap_or(name);
        let (word, is_data) = (normalized(name), self.route.quota == Quota::Data);
        // Many words of two letters resemble `op` or `id`. Only a lost bound is worth refusing them all.
        let is_like = |param: &Param| {
            let right = normalized(param.name());
            let is_distinct = right.len() > 2 || param.meaning() == Meaning::Bound || word.len() > 2;
            (is_distinct || word == right || word.chars().rev().eq(right.chars()))
                && is_misspelt(&word, &right)
        };
        let misspelt = self.in_query().filter(|param| param.meaning() != Meaning::Harmless).find(is_like);
        // These names resemble harmless words, so only their values, or this route, show what they mean.
        let meaning = self.meaning(name).or_else(|| {
            let is_fence = is_number && !bare.is_empty() && is_misspelt(&word, Param::LockToken.name());
            let is_op = ["add", "append", "merge"].contains(&bare) && is_misspelt(&word, Param::Op.name());
            let is_update = (is_op && !self.has(Param::Op)) || (word == "by" && self.has(Param::Op));
            is_fence.then_some(Meaning::Fence).or(is_update.then_some(Meaning::Update))
        });
        // An order to the cluster refuses only our own conditions. Its `?Version=` may be a misspelt detail.
        let is_refused = is_data || (misspelt.is_none() && is_own_condition(name));
        match meaning.filter(|_| is_refused).and_then(|meaning| self.right_form(meaning)) {
            None => misspelt.map(|param| format!("write '{}'", param.name())),
            form => form,
        }
    }

    /// Returns what a name asks of a write of data.
    fn meaning(&self, name: &str) -> Option<Meaning> {
        let word = normalized(name);
        let data_routes = || self.routes.iter().filter(|route| route.quota == Quota::Data);
        let known =
            || data_routes().flat_map(|route| route.operations).flat_map(|operation| operation.params);
        let is_whole_deletion = self.operation.verb == Verb::Delete && !self.has(Param::Prefix);
        let min_letters =
            if is_whole_deletion { MIN_FOREIGN_LETTERS_OF_DELETION } else { MIN_FOREIGN_LETTERS };
        // `toke` and `taken` are no fence.
        let is_near = |param: &&Param| {
            param.name().len() >= min_letters
                && param.meaning() != Meaning::Fence
                && is_misspelt(&word, &normalized(param.name()))
        };
        let exact = known().find(|param| normalized(param.name()) == word).map(|param| param.meaning());
        let exact = exact.or((is_whole_deletion && word == "ot").then_some(Meaning::Bound));
        exact.or_else(|| words::meaning(name)).or_else(|| known().find(is_near).map(|param| param.meaning()))
    }

    /// Returns how this write is asked for something, or `None` if ignoring that changes nothing.
    fn right_form(&self, meaning: Meaning) -> Option<String> {
        let (deletes, is_lock) = (self.operation.verb == Verb::Delete, self.route.about == About::Lock);
        let is_data = self.route.quota == Quota::Data;
        let form = match meaning {
            Meaning::Condition if self.has(Param::IfMatch) && !is_data => {
                "a condition is the header If-Match, with the ETag that a GET has returned"
            }
            Meaning::Condition if self.has(Param::IfMatch) => {
                "a condition is a header: If-Match: \"VERSION\" or * for a value that exists, or If-None-Match: * \
                 for one that does not; a condition on a value or a digest is an item of \"if\" in POST /txn"
            }
            Meaning::Condition if !is_data => "this request takes no condition",
            Meaning::Condition if self.route.about == About::Lease => {
                "this request takes no condition; a write depends on a lease by an item of \"if\" in POST /txn"
            }
            _ if !is_data => return None,
            Meaning::Harmless | Meaning::Detail => return None,
            Meaning::Page if !deletes => return None,
            // A deletion leaves nothing that could outlive a TTL.
            Meaning::Ttl if deletes => return None,
            Meaning::Bound | Meaning::Page if self.has(Param::Prefix) => {
                "a range takes 'prefix', 'from' and 'to', and deletes whole rows; single cells are deleted by their \
                 paths, or by POST /batch"
            }
            Meaning::Bound | Meaning::Page => {
                "this request changes all that its path or its body names, and nothing else; a range is deleted by \
                 DELETE /kv?prefix= or DELETE /data/TABLE?prefix="
            }
            Meaning::Condition if self.has(Param::Prefix) => {
                "a range takes 'prefix', 'from' and 'to', and no condition; rows are deleted on a condition by \
                 if_version or if_digest in POST /batch, or by \"if\" in POST /txn"
            }
            Meaning::Condition if is_lock => {
                "a change of a lock takes no condition; DELETE with ?token= frees only that holder's"
            }
            Meaning::Condition => {
                "a condition is if_version in an operation of POST /batch (if_digest or if_exists for a whole row), \
                 an item of \"if\" in POST /txn, or the header If-Match on a single cell"
            }
            Meaning::Value => {
                "a value or an operand is the body; a condition on a value is an item of \"if\" in POST /txn"
            }
            Meaning::Fence => {
                "a write is fenced by the condition {\"lock\": NAME, \"lease\": ID, \"token\": N} of POST /txn; take \
                 a lock by PUT /locks/NAME?lease=ID, and free it by a DELETE of the same URL"
            }
            Meaning::Update => {
                "an update is a PATCH of one cell with ?op=add, append or merge, and a value or an operand is the \
                 body"
            }
            Meaning::Lease | Meaning::Ttl if is_lock => {
                "a lock belongs to ?lease=ID, and lasts as long as that lease"
            }
            Meaning::Lease if self.has(Param::Lease) => "a cell is given to a lease by ?lease=ID",
            Meaning::Lease => {
                "only a PUT or an update of a cell, alone or in POST /txn, can give the cell to a lease; a lease is a \
                 condition in POST /txn"
            }
            Meaning::Ttl if self.takes("ttl") => {
                "a TTL is ?ttl=30s, in lower case and with ms, s, m, h, d or w"
            }
            Meaning::Ttl => {
                "a TTL is the member \"ttl\": \"30s\" of a put in POST /batch, or ?ttl=30s on a PUT"
            }
            Meaning::Retry => "an idempotency key is the header Idempotency-Key",
        };
        Some(form.to_owned())
    }

    fn all_taken(&self) -> String {
        let names: Vec<_> = self.in_query().map(Param::name).collect();
        match names.is_empty() {
            true => "this request takes no parameter".into(),
            false => format!("this request takes {}", names.join(", ")),
        }
    }
}

/// Returns whether a header is a misspelt condition.
fn is_like_condition(name: &str) -> bool {
    name.ends_with("match")
        && ["ifmatch", "ifnonematch"].iter().any(|right| is_misspelt(&normalized(name), right))
}

fn refusal(kind: &str, name: &str, form: &str) -> Problem {
    Problem::invalid(format!("the {kind} '{name:.40}' would have no effect, so nothing was done; {form}"))
}
