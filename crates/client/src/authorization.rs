//! The token that a client sends, and its replacement after a rotation.

use std::{
    fmt,
    sync::{PoisonError, RwLock},
};

use bytes::Bytes;
use http::HeaderValue;
use zeroize::Zeroizing;

use super::types::Secret;

/// Returns the present secret of a token, if it can be had.
pub(super) type Source = Box<dyn Fn() -> Option<Secret> + Send + Sync>;

pub(super) struct Authorization {
    header: RwLock<HeaderValue>,
    source: Option<Source>,
}

impl Authorization {
    pub(super) fn new(secret: &Secret, source: Option<Source>) -> Self {
        Self { header: RwLock::new(header_of(secret)), source }
    }

    pub(super) fn header(&self) -> HeaderValue {
        self.header.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns whether a secret that is refused may be replaced.
    pub(super) fn is_renewable(&self) -> bool {
        self.source.is_some()
    }

    /// Asks the source after a header was refused, and returns the header that it gives if that is another
    /// one.
    pub(super) fn renew(&self, refused: &HeaderValue) -> Option<HeaderValue> {
        let header = header_of(&self.source.as_ref()?()?);
        self.header.write().unwrap_or_else(PoisonError::into_inner).clone_from(&header);
        (header != refused).then_some(header)
    }
}

impl fmt::Debug for Authorization {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authorization(..)")
    }
}

fn header_of(secret: &Secret) -> HeaderValue {
    let text = Bytes::from_owner(Zeroizing::new(["Bearer ", secret.expose()].concat()));
    let mut value = HeaderValue::from_maybe_shared(text).expect("a secret is printable ASCII");
    value.set_sensitive(true);
    value
}
