//! Quotes the arguments of commands that are printed for people to paste.

use std::borrow::Cow;

/// Returns a word that a POSIX shell reads as `argument`.
pub(crate) fn quote(argument: &str) -> Cow<'_, str> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "%+,-./:@_".contains(letter);
    match !argument.is_empty() && argument.chars().all(is_plain) {
        true => argument.into(),
        false => format!("'{}'", argument.replace('\'', r"'\''")).into(),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_shell_reads_what_was_quoted() {
        assert_eq!(quote("https://h:1,https://h:2"), "https://h:1,https://h:2");
        for argument in ["", "a b", "it's", "$HOME `id` *", "~", "[::1]:80", "a\\b\"c", "größe"] {
            let script = format!("printf '<%s>' {}", quote(argument));
            let output = Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("<{argument}>"));
        }
    }
}
