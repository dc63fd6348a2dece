//! `POST /message`, for programs that speak in messages about flat keys.

use http::Method;
use serde::Deserialize;
use serde_json::json;

use super::{Client, Error, url::Path};

/// What [`Client::message`] does with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Message<'a> {
    /// Reads it.
    Get,
    /// Writes this text.
    Set(&'a str),
    /// Removes it.
    Delete,
}

/// The reply to a [`Message`].
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct MessageReply {
    /// The text of the key.
    pub value: Option<String>,
    /// Why the message has failed, such as a missing key.
    pub error: Option<String>,
}

/// # Messages
impl Client {
    /// Sends a message. It has no idempotency key, so prefer [`Client::get`], [`Client::put`] and
    /// [`Client::delete`].
    pub async fn message(&self, key: &str, message: Message<'_>) -> Result<MessageReply, Error> {
        let body = match message {
            Message::Get => json!({"type": "GET", "key": key}),
            Message::Set(value) => json!({"type": "SET", "key": key, "value": value}),
            Message::Delete => json!({"type": "DELETE", "key": key}),
        };
        self.exchange_json(Method::POST, Path::new().segment("message"), body.to_string().into()).await
    }
}
