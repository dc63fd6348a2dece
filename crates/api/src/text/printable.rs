//! Makes names and foreign texts safe for a terminal: characters that it would act on are shown as escapes.
//! The escapes are those of JSON, so JSON stays valid and the shell can read back what it has shown.

use std::{
    borrow::Cow,
    fmt::{Display, Write as _},
};

/// The most characters that [`shortened`] keeps at each end of a message.
const MESSAGE_END_CHARS: usize = 200;

/// Returns a parser's message without its middle, if it quotes a long piece of the input.
pub fn shortened(message: &impl Display) -> String {
    let mut message = message.to_string();
    let head_end = message.char_indices().nth(MESSAGE_END_CHARS);
    let tail_start = message.char_indices().nth_back(MESSAGE_END_CHARS - 1);
    if let Some(((from, _), (to, _))) = head_end.zip(tail_start).filter(|(head, tail)| head.0 < tail.0) {
        message = [&message[..from], "…", &message[to..]].concat();
    }
    message
}

/// Escapes a text of one or more lines.
pub fn text(text: &str) -> Cow<'_, str> {
    escape(text, |c| needs_escape(c) && !matches!(c, '\n' | '\t'))
}

/// Escapes a text as a single line, line ends and tabs included.
pub fn line(text: &str) -> Cow<'_, str> {
    escape(text, needs_escape)
}

/// Formats a name on a line of its own: unchanged or, if that would be ambiguous, as a JSON string. Only
/// JSON strings begin with `"`.
pub fn name(name: &str) -> Cow<'_, str> {
    if name.starts_with('"') || name.contains(needs_escape) { json(name) } else { name.into() }
}

/// Formats a name as a JSON string.
pub fn json(name: &str) -> Cow<'_, str> {
    Cow::Owned(line(&serde_json::Value::from(name).to_string()).into_owned())
}

/// Returns whether a terminal would act on a character instead of showing it: control characters, and those
/// that end lines or reverse the order of the text (Unicode, `Bidi_Control`).
fn needs_escape(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape(text: &str, is_escaped: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_escaped) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        match c {
            c if !is_escaped(c) => escaped.push(c),
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            // All others have at most four hex digits. Writing to a String does not fail.
            c => {
                let _ = write!(escaped, "\\u{:04x}", u32::from(c));
            }
        }
    }
    escaped.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TITLE: &str = "\x1b]0;title\x07";

    #[test]
    fn names_are_one_line_and_distinguishable() {
        for (raw, shown) in [
            ("users:1 é 👩‍🚀 'x' a\"b \\n", "users:1 é 👩‍🚀 'x' a\"b \\n"),
            ("a\nb", r#""a\nb""#),
            ("\"a\\nb\"", r#""\"a\\nb\"""#),
            (TITLE, r#""\u001b]0;title\u0007""#),
            ("\u{9b}2J\u{7f}", r#""\u009b2J\u007f""#),
            ("a\u{202e}b\u{2028}", r#""a\u202eb\u2028""#),
        ] {
            assert_eq!(name(raw), shown);
            if shown.starts_with('"') {
                assert_eq!(serde_json::from_str::<String>(shown).unwrap(), raw);
            }
            assert_eq!(serde_json::from_str::<String>(&json(raw)).unwrap(), raw);
        }
    }

    #[test]
    fn text_keeps_line_breaks_and_no_other_control_character() {
        let raw = format!("A\tB\n{TITLE}\r\n");
        assert_eq!(text(&raw), "A\tB\n\\u001b]0;title\\u0007\\r\n");
        assert_eq!(line(&raw), "A\\tB\\n\\u001b]0;title\\u0007\\r\\n");
    }
}
