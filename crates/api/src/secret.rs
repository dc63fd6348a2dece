//! The secret of a token, `NAME-RANDOM`. No `Debug` shows it.

use std::{
    fmt::{self, Write as _},
    str::FromStr,
};

use zeroize::Zeroizing;

/// The file with the secret of the local token, in a node's directory.
pub const LOCAL_TOKEN_FILE: &str = "local.token";

/// A secret. Its memory is zeroed when it is dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Zeroizing<String>);

/// The error for a text that no `Authorization` header can carry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a token is one word of printable ASCII, as quoring auth has printed it")]
pub struct InvalidSecret;

impl Secret {
    /// Makes a secret for the token with this name.
    pub fn new(name: &str, random: &[u8; 32]) -> Self {
        // A text that grows would leave copies behind.
        let mut text = Zeroizing::new(String::with_capacity(name.len() + 1 + 2 * random.len()));
        text.extend([name, "-"]);
        for byte in random {
            // Writing to a String cannot fail.
            let _ = write!(text, "{byte:02x}");
        }
        Self(text)
    }

    /// Returns the name of the token that a text claims to be the secret of.
    pub fn name_in(text: &str) -> Option<&str> {
        memchr::memrchr(b'-', text.as_bytes()).map(|end| &text[..end])
    }

    /// Returns the text.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl FromStr for Secret {
    type Err = InvalidSecret;

    fn from_str(text: &str) -> Result<Self, InvalidSecret> {
        let text = text.trim();
        let is_word = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
        if is_word { Ok(Self(text.to_owned().into())) } else { Err(InvalidSecret) }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}
