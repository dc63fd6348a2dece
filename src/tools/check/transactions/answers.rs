//! Promises that a single answer can break: a batch reads a row at one instant, and a 412 names a condition
//! that is false.

use std::sync::OnceLock;

use http::{Method, uri::PathAndQuery};
use quoring_client::{FailedItem, Request};
use serde_json::{Value, json};

use super::bank;
use crate::tools::check::requests::{Manner, Outcome, Sender, status, transaction};

/// The row whose two columns are always written together.
const TWINS: &str = "twins";

/// What the clients know about those promises.
#[derive(Debug, Default)]
pub(super) struct Answers {
    /// The first answer that was wrong, as a sentence.
    pub wrong: OnceLock<String>,
}

/// Returns an operation with these members on each column of the twins.
pub(super) fn on_twins(sender: &Sender, members: &Value) -> [Value; 2] {
    ["value", "twin"].map(|column| {
        let is_put = members["op"] == "put";
        let mut item = match is_put {
            true => sender.workload.write(TWINS, members.clone()),
            false => sender.workload.item(TWINS, members.clone()),
        };
        item["column"] = column.into();
        item
    })
}

fn batch(operations: &[Value]) -> Request {
    let mut request = Request::new(Method::POST, PathAndQuery::from_static("/batch"));
    request.body = json!(operations).to_string().into();
    request
}

impl Answers {
    /// Tests one of the promises. The bank must be open.
    pub(super) async fn step(&self, sender: &Sender, manner: Manner) {
        match rand::random_range(0..3) {
            0 => self.fail_condition(sender, manner).await,
            _ => self.read_twins_beside_a_write(sender).await,
        }
    }

    async fn read_twins_beside_a_write(&self, sender: &Sender) {
        let put = json!({"op": "put", "value": rand::random::<u32>().to_string()});
        let (_, read) = tokio::join!(
            Box::pin(sender.send(transaction(&[], &on_twins(sender, &put)), Manner::Unkeyed, &[])),
            Box::pin(sender.send(batch(&on_twins(sender, &json!({"op": "get"}))), Manner::Read, &[])),
        );
        let results =
            read.answer.ok().and_then(|answer| serde_json::from_slice::<[Outcome; 2]>(&answer.body).ok());
        if let Some(why) = results.as_ref().and_then(torn) {
            self.wrong.get_or_init(|| why);
        }
    }

    /// Sends conditions on several shards, of which exactly one is false.
    async fn fail_condition(&self, sender: &Sender, manner: Manner) {
        let exists = |name: String| sender.workload.item(&name, json!({"exists": true}));
        let mut conditions: Vec<_> = bank::accounts().take(3).map(exists).collect();
        let false_one = rand::random_range(0..=conditions.len());
        conditions.insert(false_one, exists(format!("absent-{}", rand::random::<u8>())));
        let writes = on_twins(sender, &json!({"op": "put", "value": "refused"}));
        let why = match sender.send(transaction(&conditions, &writes), manner, &[412]).await.answer {
            Ok(_) => format!("A transaction was applied, although its condition {false_one} was false."),
            Err(error) if status(&error) != 412 => return,
            Err(error) if error.failed() == Some(FailedItem::Condition(false_one)) => return,
            Err(error) => format!("Only condition {false_one} was false, and the answer was: {error}"),
        };
        self.wrong.get_or_init(|| why);
    }
}

/// Says what is wrong with the results of reading the twins, if both are results.
fn torn([one, other]: &[Outcome; 2]) -> Option<String> {
    let are_results = [one, other].iter().all(|result| matches!(result.status, 200 | 404));
    let (shown, other_shown) = ((one.text(), one.version), (other.text(), other.version));
    (are_results && shown != other_shown).then(|| {
        format!("A batch read {shown:?} and {other_shown:?} in two columns that are written together.")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn twins_must_be_equal_unless_a_read_has_failed() {
        let judge = |other: Value| {
            let results = json!([{"status": 200, "value": "1", "version": 7}, other]);
            torn(&serde_json::from_value(results).unwrap()).is_some()
        };
        assert!(!judge(json!({"status": 200, "value": "1", "version": 7})) && !judge(json!({"status": 503})));
        assert!(judge(json!({"status": 200, "value": "2", "version": 8})) && judge(json!({"status": 404})));
    }
}
