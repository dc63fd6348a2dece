//! A token with a value in every field, and its encoding, for the tests of records and messages.

use quoring_api::command::Timestamp;

use super::*;

pub const TOKEN: &str = "02 | 01 't' | 02 | 00 01 '*' 01 '*' 03 00 01 02 | 01 03 00 01 02 | 03 | 01 04 \
    | 05*56 | 01 06*56 07 | 01 08 | 01 09 | 01 0a | 01 01 'u' 0b";

pub fn hash(byte: u8) -> SecretHash {
    SecretHash { check: [byte; 8], salt: [byte; 16], hash: [byte; 32] }
}

pub fn token() -> Token {
    let token = Token::new(TokenId(2), "t", Rights::root(), hash(5), Timestamp(3));
    let limits = Limits {
        requests_per_second: 8.try_into().ok(),
        bytes_per_second: 9.try_into().ok(),
        stored_bytes: Some(10),
        tables: [("u".into(), 11)].into(),
    };
    Token { expires_at: Some(Timestamp(4)), previous: Some((hash(6), Timestamp(7))), limits, ..token }
}

pub fn auth() -> Auth {
    Auth { enabled: true, last_id: 2, tokens: [("t".into(), token().into())].into() }
}
