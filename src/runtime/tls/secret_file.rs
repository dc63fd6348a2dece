//! The content of a file of shared secrets.

/// The shortest secret, in bytes.
const MIN_SECRET_BYTES: usize = 16;

/// The largest file of secrets, in bytes.
pub(super) const MAX_SECRET_FILE_BYTES: usize = 4096;

/// Returns the one or two secrets in a file: its lines, or all of it if it is not text.
pub(super) fn secrets(content: &[u8]) -> Result<Vec<&[u8]>, String> {
    let secrets: Vec<_> = match str::from_utf8(content) {
        Ok(text) => text.lines().map(|line| line.trim().as_bytes()).filter(|line| !line.is_empty()).collect(),
        Err(_) => vec![content],
    };
    // A comment, or the first line of a PEM file, would be a secret that anyone can guess.
    let has_comment =
        secrets.len() > 1 && secrets.iter().any(|line| line.starts_with(b"#") || line.contains(&b' '));
    if !(1..=2).contains(&secrets.len()) || has_comment {
        Err("must hold one or two secrets, each a line without spaces, and nothing else".into())
    } else if secrets.iter().any(|secret| secret.len() < MIN_SECRET_BYTES) {
        Err(format!("holds a secret of fewer than {MIN_SECRET_BYTES} bytes"))
    } else {
        Ok(secrets)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_holds_one_or_two_secrets() {
        let (one, two) = ("0123456789abcdef", "fedcba9876543210");
        assert_eq!(secrets(one.as_bytes()).unwrap(), [one.as_bytes()]);
        assert_eq!(
            secrets(format!(" {one}\r\n\n{two}\n").as_bytes()).unwrap(),
            [one, two].map(str::as_bytes)
        );
        let binary = b"\xff123456\n89abcde\n";
        assert_eq!(secrets(binary).unwrap(), [binary]);
        for (content, why) in [
            ("\n".into(), "one or two"),
            (format!("{one}\n{two}\n{one}"), "one or two"),
            (format!("#{two}\n{one}"), "nothing else"),
            (format!("{one}\n{}", &one[1..]), "fewer than 16"),
            (format!("the secret of the cluster\n{one}"), "nothing else"),
        ] {
            assert!(secrets(content.as_bytes()).unwrap_err().contains(why), "{content}");
        }
    }
}
