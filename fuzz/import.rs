//! The inputs of `quoring import`. A text gives the same cells in UTF-8 and in UTF-16.

use super::{Cell, Input, Leased};
use crate::fuzz::Target;

pub(crate) const TARGET: Target = ("import", check, || {
    let texts = [
        "\u{feff}sep=;\r\nid; name\r\n\"u1\"; \"A\"\"nn\"\r\n;\r\nu2; Zoë\r",
        "{\"key\":\"a\",\"value\":\"1\",\"expires_at\":\"2030-01-31T13:00:00+01:00\"}\n{\"key\":\"b\",\"base64\":\"/w==\"}",
        r#"{"header":{},"kvs":[{"key":"YQ==","lease":1},{"key":"Yg==","value":"MQ=="}]}"#,
        r#"[{"key":"a","flags":1,"value":"MQ=="}]"#,
    ];
    texts.map(Vec::from).into()
});

fn cells(mut bytes: &[u8]) -> Option<Vec<Cell>> {
    let (input, mut cells) =
        (Input { table: Some("t".into()), leased: Some(Leased::Keep), ..Input::default() }, Vec::new());
    let read = input.read(&mut bytes, &mut |_, cell| {
        cells.push(cell);
        Ok(())
    });
    read.inspect_err(|error| assert!(error.to_string().len() < 2_000, "{error}")).ok().map(|()| cells)
}

fn check(input: &[u8]) -> bool {
    let Some(read) = cells(input) else { return false };
    // A NUL after the mark would make it that of UTF-32.
    if let Some(text) = str::from_utf8(input).ok().filter(|text| !text.contains('\0')) {
        let marked = format!("\u{feff}{}", text.strip_prefix('\u{feff}').unwrap_or(text));
        let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(cells(&wide), Some(read));
    }
    true
}
