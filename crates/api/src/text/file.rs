//! Reads a small file whole. Any of them may hold a secret, so no buffer grows, and each is zeroed.

use std::{
    borrow::Cow,
    fs::File,
    io::{self, Read as _},
    path::Path,
};

use zeroize::Zeroizing;

use super::{
    encoding::{Unreadable, decode},
    lines::Lines,
};

/// Returns the bytes of a file that has at most `most_bytes`.
pub fn read_bytes(path: &Path, most_bytes: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    let file = File::open(path)?;
    // A pipe has no length.
    let length = file.metadata().ok().filter(|file| file.is_file()).map(|file| file.len());
    let room = length.and_then(|length| usize::try_from(length).ok()).unwrap_or(most_bytes).min(most_bytes);
    let mut bytes = Zeroizing::new(Vec::with_capacity(room + 1));
    file.take(most_bytes as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > most_bytes { Err(Unreadable::LargeFile(most_bytes).into()) } else { Ok(bytes) }
}

/// Returns a text without marks, in which each line ends with LF. It may still have bytes that are not UTF-8.
pub fn normalize(bytes: &[u8]) -> io::Result<Zeroizing<Vec<u8>>> {
    let converted;
    let decoded = match decode(bytes)? {
        Cow::Borrowed(text) => text,
        Cow::Owned(text) => {
            converted = Zeroizing::new(text);
            &converted[..]
        }
    };
    let [mut text, mut line] = [(); 2].map(|()| Zeroizing::new(Vec::with_capacity(decoded.len() + 1)));
    let mut lines = Lines::new(decoded, decoded.len());
    while lines.read(&mut line)? {
        text.extend_from_slice(&line);
        text.push(b'\n');
    }
    Ok(text)
}

/// Returns the [normalized](normalize) text of a file that has at most `most_bytes`.
pub fn read(path: &Path, most_bytes: usize) -> io::Result<Zeroizing<String>> {
    let text = normalize(&read_bytes(path, most_bytes)?)?;
    match str::from_utf8(&text) {
        Ok(text) => Ok(text.to_owned().into()),
        Err(error) => {
            let line = 1 + memchr::memchr_iter(b'\n', &text[..error.valid_up_to()]).count();
            Err(io::Error::new(io::ErrorKind::InvalidData, format!("line {line}: {}", Unreadable::NotUtf8)))
        }
    }
}
