//! Inputs of each format, good and bad. `etcd.json` and `consul.json` are dumps of real servers.

use super::*;

const ETCD: &[u8] = include_bytes!("etcd.json");
const CONSUL: &[u8] = include_bytes!("consul.json");

fn read(input: &Input, mut bytes: &[u8]) -> Result<Vec<String>, String> {
    let mut cells = Vec::new();
    let read = input.read(&mut bytes, &mut |_, cell| {
        let ttl = cell.ttl_ms(1_000).map(|ms| format!(" {ms}ms")).unwrap_or_default();
        cells.push(format!("{} {} {} {}{ttl}", cell.table, cell.row, cell.column, cell.value.escape_ascii()));
        Ok(())
    });
    read.map(|()| cells).map_err(|error| error.to_string())
}

fn into_table() -> Input {
    Input { table: Some("t".into()), ..Input::default() }
}

#[test]
fn dumps_become_flat_keys() {
    let app = ["kv app/ value ", r"kv app/logo value \xff\x00", r"kv app/name value Zo\xc3\xab"];
    for (dump, leased, leader) in [
        (ETCD, Some(Leased::Skip), &[][..]),
        (ETCD, Some(Leased::Keep), &["kv leader value n1"]),
        (ETCD, Some(Leased::Ttl(5)), &["kv leader value n1 5ms"]),
        (CONSUL, None, &["kv leader value n1", "kv leader flags 42"]),
    ] {
        let input = Input { leased, ..Input::default() };
        assert_eq!(read(&input, dump).unwrap(), [&app, leader].concat());
        for end in 0..dump.trim_ascii_end().len() {
            assert!(read(&input, &dump[..end]).is_err(), "cut off after {end} bytes");
        }
    }
    for empty in ["[]\n", r#"{"header":{"revision":1}}"#] {
        assert_eq!(read(&Input::default(), empty.as_bytes()), Ok(Vec::new()));
    }
}

#[test]
fn lines_have_lifetimes() {
    let text = br#"{"key":"a","value":"1","ttl":"2s"}

        {"table":"t","row":"r","column":"c","base64":"/w==","expires_at":"1970-01-01T00:00:01.500Z"}"#;
    assert_eq!(read(&Input::default(), text).unwrap(), ["kv a value 1 2000ms", r"t r c \xff 500ms"]);
}

#[test]
fn csv_is_read_as_spreadsheets_save_it() {
    let plain = "id,size,note\n007,\"1.5\",\"a\"\"b\"\n8,,5\" disk\n";
    for text in [
        plain.to_owned(),
        plain.trim_end().replace('\n', "\r"),
        plain.replace(',', "\t"),
        plain.replace('\n', ",,\n,,,,\n\n"),
        format!("\u{feff}{}", plain.replace(',', ";").replace('\n', "\r\n")),
        format!("sep=|\r\n{}", plain.replace(',', "|")),
    ] {
        let expected = ["t 007 size 1.5", r#"t 007 note a\"b"#, r#"t 8 note 5\" disk"#];
        assert_eq!(read(&into_table(), text.as_bytes()).unwrap(), expected, "{text:?}");
    }
    let by_id = Input { row_column: Some("id".into()), ..into_table() };
    assert_eq!(read(&by_id, b"\"a,b\";id\n\"x;\r\ny\";1,5").unwrap(), [r"t 1,5 a,b x;\r\ny"]);
    assert_eq!(read(&Input::default(), b"key,value\na,1\na,").unwrap(), ["kv a value 1", "kv a value "]);
    assert!(read(&Input::default(), plain.as_bytes()).unwrap_err().contains("--table"));
}

#[test]
fn errors_name_the_line() {
    for (text, expected) in [
        (&b"a,b\r\n\r\n1,\"x\r\ny\"\r\n2\r\n"[..], "line 5: the row has 1 of"),
        (b"a,b\n1,\"x\n2,y\n", "line 2: a quoted field"),
        (b"a,b\n1,\"x\n2,\"y\"\n", "line 2: a quoted field"),
        (b"a,b\n1,2,5", "line 2: field 3 has no name"),
        (b"a,b\n,2", "line 2: 'a' names the row"),
        (b"a,b\n1,\xe9", "line 2: this is not UTF-8"),
        (b"a,b\na,b", "line 2: the header is repeated"),
        (b"a,b\nx,1\nx,2", "line 3: 'x' is repeated in 'a'"),
        (br#"{"key":"a","value":"","expires_at":"9999-12-31T00:00:00Z"}"#, "line 1: a TTL"),
        (b"a,b,b", "line 1: two columns"),
        (b"a,b;c", "line 1: the header has both"),
        (b"Title,,\na,b,c", "line 1: the first line must"),
        (b"\xff\xfea\0", "line 1: this is UTF-16"),
        (b"\n{\"key\":\"a\",\"value\":\"\",\"tll\":\"1s\"}", "line 2: unknown field `tll`"),
        (br#"{"key":"","value":""}"#, "line 1: the name of the row or key has 0 bytes"),
        (br#"{"key":"a","value":"","ttl":"0s"}"#, "line 1: a TTL"),
        (br#"{"key":"a","value":"1"#, "line 1: the JSON ends too early"),
        (
            b"{\"key\":\"a\",\"value\":\"\"}\n{\"table\":\"u\",\"row\":\"r\",\"column\":\"c\",\"value\":\"\"}",
            "line 2: --table would mix",
        ),
        (b"[\n{\"key\":\"a\",\"value\":\"text\"}]", "line 2, entry 1: missing field `flags`"),
        (br#"{"header":{},"kvs":[{"key":"/w=="}]}"#, "line 1, entry 1: the key /w=="),
        (br#"{"header":{},"kvs":[],"more":true}"#, "line 1: etcd has more keys"),
        (ETCD, "line 1, entry 4: the key 'leader' has a lease"),
    ] {
        let error = read(&into_table(), text).unwrap_err();
        assert!(error.starts_with(expected), "{}: {error}", text.escape_ascii());
    }
}
