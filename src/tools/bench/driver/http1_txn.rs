//! Transactions over [`Http`], with the bodies that Quoring's clients send. Names and values are text that
//! JSON need not escape.

use std::vec;

use serde::{Deserialize, de::IgnoredAny};

use super::{
    function::Function,
    http1::{Effect, Http, broken},
};
use crate::tools::bench::{
    data::{PREFIX_KEYS, parse_balance},
    stats::{Cause, Failure, Success},
};

/// The members that a function adds to the put of a key that it has read.
const KEEP: &str = r#","ttl":"keep","lease":"keep""#;

#[derive(Deserialize)]
struct Results {
    results: Vec<Found>,
}

/// The result of an operation. Each kind has only some of these members.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Found {
    value: String,
    version: u64,
    keys: Vec<IgnoredAny>,
    digest: String,
}

impl Http {
    /// Writes two values in one transaction.
    pub(super) async fn put_all(&mut self, cells: &[(u64, &str)]) -> Result<Success, Failure> {
        let puts: Vec<_> = cells.iter().map(|(key, value)| self.put_op(*key, value, "")).collect();
        self.txn(&[], &puts, Effect::Writes).await?;
        Ok(Success { absent: false, cells: cells.len() as u64 })
    }

    /// Adds amounts to keys, unless a number would become negative. Only several keys need a transaction.
    pub(super) async fn add(&mut self, changes: &[(u64, i64)]) -> Result<Success, Failure> {
        if let [(key, by)] = changes {
            let start = format!("PATCH /kv/{}?op=add&min=0", self.layout.key_name(*key));
            self.set_request(start.as_bytes(), by.to_string().as_bytes());
            self.body_of_success(Effect::Writes).await?;
        } else {
            let add = |(key, by): &(u64, i64)| self.item(*key, &format!(r#""op":"add","by":{by},"min":0"#));
            let adds: Vec<_> = changes.iter().map(add).collect();
            self.txn(&[], &adds, Effect::Writes).await?;
        }
        Ok(Success::default())
    }

    /// Reads numbers in one transaction.
    pub(super) async fn balances(&mut self, keys: &[u64]) -> Result<Vec<i64>, Failure> {
        Ok(self.numbers(keys).await?.into_iter().map(|(number, _)| number).collect())
    }

    /// Reads the keys that share a prefix with `key` and writes that key, in one request.
    pub(super) async fn list_and_put(&mut self, key: u64, value: &str) -> Result<Success, Failure> {
        let ops = [list_op(&self.layout.prefix(key)), self.put_op(key, value, "")];
        let list = self.results(&ops, Effect::Writes).await?.next().unwrap_or_default();
        Ok(Success { absent: false, cells: list.keys.len() as u64 })
    }

    /// Runs a function once; `None` after a conflict.
    pub(super) async fn attempt(&mut self, function: Function<'_>) -> Result<Option<Success>, Failure> {
        let (mut conditions, mut puts, mut cells) = (Vec::new(), Vec::new(), 0);
        match function {
            Function::Transfer(changes) => {
                let read = self.numbers(&changes.map(|(key, _)| key)).await?;
                for ((key, by), (number, version)) in changes.into_iter().zip(read) {
                    conditions.push(self.item(key, &format!(r#""version":{version}"#)));
                    puts.push(self.put_op(key, &number.saturating_add(by).to_string(), KEEP));
                }
            }
            Function::ListAndPut(key, value) => {
                let prefix = self.layout.prefix(key);
                let list = self.results(&[list_op(&prefix)], Effect::Reads).await?.next().unwrap_or_default();
                cells = list.keys.len() as u64;
                conditions.push(format!(r#"{{"prefix":"{prefix}","digest":"{}"}}"#, list.digest));
                // An absent key has no lease to keep, and only a full range is sure to have the key.
                puts.push(self.put_op(key, value, if cells == PREFIX_KEYS { KEEP } else { "" }));
            }
        }
        match self.txn(&conditions, &puts, Effect::Writes).await {
            Ok(_) => Ok(Some(Success { absent: false, cells })),
            Err(failure) if failure.cause == Cause::Status(412) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Reads the number and the version of each key.
    async fn numbers(&mut self, keys: &[u64]) -> Result<Vec<(i64, u64)>, Failure> {
        let gets: Vec<_> = keys.iter().map(|key| self.item(*key, r#""op":"get""#)).collect();
        let number = |found: Found| Some((parse_balance(found.value.as_bytes())?, found.version));
        let numbers: Vec<_> = self.results(&gets, Effect::Reads).await?.filter_map(number).collect();
        if numbers.len() == keys.len() { Ok(numbers) } else { Err(Failure::no_balance()) }
    }

    async fn results(&mut self, ops: &[String], effect: Effect) -> Result<vec::IntoIter<Found>, Failure> {
        let body = self.txn(&[], ops, effect).await?;
        let Results { results } = serde_json::from_slice(body).map_err(|error| broken(&error, effect))?;
        Ok(results.into_iter())
    }

    async fn txn(&mut self, conditions: &[String], ops: &[String], effect: Effect) -> Result<&[u8], Failure> {
        let body = match conditions {
            [] => format!(r#"{{"then":[{}]}}"#, ops.join(",")),
            _ => format!(r#"{{"if":[{}],"then":[{}]}}"#, conditions.join(","), ops.join(",")),
        };
        self.set_txn(&body, effect);
        self.body_of_success(effect).await
    }

    fn put_op(&self, key: u64, value: &str, options: &str) -> String {
        self.item(key, &format!(r#""op":"put","value":"{value}"{options}"#))
    }

    /// Returns a condition or an operation, from its key and its other members.
    fn item(&self, key: u64, members: &str) -> String {
        format!(r#"{{{members},"key":"{}"}}"#, self.layout.key_name(key))
    }
}

fn list_op(prefix: &str) -> String {
    format!(r#"{{"op":"list","prefix":"{prefix}","values":true}}"#)
}
