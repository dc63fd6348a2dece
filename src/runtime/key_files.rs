//! Keeps a command's output out of a file that holds a key. A shell completes the wrong name easily, and
//! even one appended line spoils a backup key or a shared secret.

use std::{io, path::Path};

use quoring_api::text;

/// A larger file is not examined, bytes.
const MAX_EXAMINED_BYTES: usize = 64 << 10;

/// A shorter word is no key, bytes.
const MIN_KEY_WORD_BYTES: usize = 16;

/// Fails if the file exists and looks like a key, a certificate, a shared secret or a token.
pub(crate) fn refuse(path: &Path) -> io::Result<()> {
    // Reading a pipe or a terminal would take somebody's input.
    let content = path.is_file().then(|| text::read_bytes(path, MAX_EXAMINED_BYTES).ok()).flatten();
    let Some(content) = content.filter(|content| !content.is_empty()) else { return Ok(()) };
    let has_key_name = path.extension().is_some_and(|extension| extension == "key");
    if has_key_name || text::normalize(&content).is_ok_and(|text| str::from_utf8(&text).is_ok_and(is_key)) {
        return Err(io::Error::other("it seems to hold a key or a certificate; name another file"));
    }
    Ok(())
}

fn is_key(text: &str) -> bool {
    let is_encoded = |word: &str| {
        word.len() >= MIN_KEY_WORD_BYTES
            && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=-_.".contains(&byte))
    };
    text.lines().any(|line| line.trim_start().starts_with("-----BEGIN "))
        || (!text.trim().is_empty() && text.split_whitespace().all(is_encoded))
}

#[cfg(test)]
mod tests {
    use quoring_api::secret::Secret;

    use super::*;

    #[test]
    fn keys_are_told_from_earlier_output() {
        let token = Secret::new("root", &[7; 32]);
        for key in ["-----BEGIN PRIVATE KEY-----\nAAAA\n", "0123456789abcdef\n", token.expose()] {
            assert!(is_key(key), "{key}");
        }
        for output in ["\n", "{\"operations_per_second\":1}\n", "2026-03-01T09:30:00Z INFO listening\n"] {
            assert!(!is_key(output), "{output}");
        }
    }
}
