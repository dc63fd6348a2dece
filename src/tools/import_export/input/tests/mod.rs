//! Inputs of each format, good and bad. `etcd.json` and `consul.json` are dumps of real servers.

mod records;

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
    for empty in ["[]\n", r#"{"header":{"revision":1}}"#, r#"{"header":{},"count":"0"}"#] {
        assert_eq!(read(&Input::default(), empty.as_bytes()), Ok(Vec::new()));
    }
}

#[test]
fn lines_have_lifetimes() {
    let text = br#"{"key":"a","value":"1","ttl":"2s"}

        {"table":"t","row":"r","column":"c","base64":"/w==","expires_at":"1970-01-01T00:00:01.500Z"}"#;
    assert_eq!(read(&Input::default(), text).unwrap(), ["kv a value 1 2000ms", r"t r c \xff 500ms"]);
    let local = br#"{"key":"a","value":"1","expires_at":"1970-01-01T01:00:03+01:00"}"#;
    assert_eq!(read(&Input::default(), local).unwrap(), ["kv a value 1 2000ms"]);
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
        plain.replace(',', ", "),
        plain.replace(',', " | "),
        "\"id\", \"size\", \"note\"\n\"007\", \"1.5\", \"a\"\"b\"\n\"8\", \"\", \"5\"\" disk\"".into(),
        plain.replace("\n8", "\n\u{feff}\"8\""),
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
        (b"1001,Ann,2024-03-05\n1002,Bob,2023-11-17", "line 1: '1001' looks like a value"),
        (b"ann@example.com,Ann Lee\nbob@example.com,Bob Ray", "line 1: 'ann@example.com' looks like a value"),
        (b"app/host,10.0.0.7\napp/port,5432", "line 1: '10.0.0.7' looks like a value"),
        (b"Ann;34,5\nBob;41", "line 1: the header has both"),
        (b"Ann,34\nBob,41", "line 1: '34' looks like a value"),
        (b"Ann,34", "line 1: '34' looks like a value"),
        (b"id,name,city\n1,Ann,Oslo\nid,city,name\n2,Paris,Bob", "line 3: this looks like the header of another"),
        (b"id,name,city\n1,Ann,Oslo\nName,City,ID\nBob,Paris,2", "line 3: this looks like the header of another"),
        (b"id,name\n1,Ann\nid,city\n2,Paris", "line 3: this looks like the header of another"),
        (b"a,b\nx,1\nx,2", "line 3: 'x' is repeated in 'a'"),
        (br#"{"key":"a","value":"","expires_at":"9999-12-31T00:00:00Z"}"#, "line 1: a TTL"),
        (b"a,b,b", "line 1: two columns"),
        (b"a,b;c", "line 1: the header has both"),
        (b"Title,,\na,b,c", "line 1: the first line must"),
        (b"a\0,\0b\0", "line 1: this is UTF-16 without"),
        (b"{\"key\":\"a\",\"value\":\"Zo\xeb\"}", "line 1: this is not UTF-8, but perhaps Windows-1252"),
        (b"# exported 2024-03-04, by Ann\nid,size\nu1,7", "line 1: this looks like a title or a comment"),
        (b"Customers, Europe\nemail,city\na@b,Rome", "line 1: this looks like a title"),
        (b"Report,2024-03-04\nemail,city\na@b,Rome", "line 1: this looks like a title"),
        (b"Sales,Europe,\nid,city,size\nu1,Rome,7", "line 1: this looks like a title"),
        (b"Customer list, March\n_id,price ($)\n1,5", "line 1: this looks like a title"),
        (b"Title, one\nSubtitle, two\nid,name\nu1,Ann", "line 1: this looks like a title"),
        (b"#exported,by Ann\nemail,city\na,Rome", "line 1: this looks like a title"),
        (b"id,name\n\"u1\",\t\"Ann\"", "line 2: a space stands outside the quotes"),
        (b"id,name\nu1,Ann\nu\x002\x00,\x00", "line 3: UTF-16 follows UTF-8"),
        (b"{\"key\":\"a\",\"value\":\"\"}\xef\xbb\xbf{}", "line 1: specify either"),
        (br#"{"key":"a","value":"1","expires_at":"30-01-31T12:00:00Z"}"#, "line 1: 'expires_at' must"),
        (b"id,name,\n1,a,\nid,name\n2,b", "line 3: the header is repeated"),
        (b"id,size\nu1,7\n# the end, by Ann", "line 3: this looks like a comment"),
        (b"| id | size |\n|:--|--:|\n| u1 | 7 |", "line 2: this line of dashes belongs to a Markdown"),
        (b"id,name\n\"u1\", \"Ann\"", "line 2: a space stands outside the quotes"),
        (b"sensor,value\ns1,10\ns1,11", "line 3: 's1' is repeated"),
        (b"\xef\xbb\xbfa,b\n1,2\n\xef\xbb\xbfa,b\n3,4", "line 3: the header is repeated"),
        (br#"{"header":{},"kvs":[{"key":"YQ=="}]}"#, "line 1, entry 1: no key has a value, as in a dump with --keys-only"),
        (b"\n{\"key\":\"a\",\"value\":\"\",\"tll\":\"1s\"}", "line 2: unknown field `tll`"),
        (br#"{"key":"","value":""}"#, "line 1: the name of the row or key has 0 bytes"),
        (br#"{"key":"a","value":"","ttl":"0s"}"#, "line 1: a TTL"),
        (br#"{"key":"a","value":"1"#, "line 1: the JSON ends too early"),
        (
            b"{\"key\":\"a\",\"value\":\"\"}\n{\"table\":\"u\",\"row\":\"r\",\"column\":\"c\",\"value\":\"\"}",
            "line 2: --table would mix",
        ),
        (b"[{\"key\":\"a\",\"flags\":0,\"value\":\"\"},\n{\"key\":\"a\",\"value\":\"text\"}]", "line 2, entry 2: missing field `flags`"),
        (br#"{"header":{},"kvs":[{"key":"/w=="}]}"#, "line 1, entry 1: the key /w=="),
        (br#"{"header":{},"kvs":[],"more":true}"#, "line 1: etcd has more keys"),
        (br#"{"header":{},"count":5}"#, "line 1: the keys are counted, and not listed"),
        (br#"{"header":{},"kvs":"text"}"#, "line 1: invalid type: string, expected"),
        (br#"{"header":{},"kvs":["text"]}"#, "line 1, entry 1: invalid type: string, expected"),
        (br#"{"header":{},"kvs":[{"lease":"text"}]}"#, "line 1, entry 1: invalid type: string, expected"),
        (b"{\"key\":\"a\",\"value\":\"\"}\n\"text\"", "line 2: this is a string"),
        (b"[{\"key\":\"Zo\xeb\",\"flags\":0}]", "line 1, entry 1: this is not UTF-8, but perhaps Windows-1252"),
        (b"Report,2024-03-04,12:30\nemail,city,size\na,Rome,7", "line 1: this looks like a title"),
        (b"Sales, Europe\ncountry,2024\nItaly,7", "line 1: this looks like a title"),
        (ETCD, "line 1, entry 4: the key 'leader' has a lease"),
    ] {
        let error = read(&into_table(), text).unwrap_err();
        assert!(error.starts_with(expected), "{}: {error}", text.escape_ascii());
    }
}

#[test]
fn every_format_is_read_in_utf_16_and_with_any_line_end() {
    let ndjson = "{\"key\":\"a\",\"value\":\"Zoë\"}\n\u{feff}{\"key\":\"b\",\"value\":\"\"}\n";
    let input = Input { leased: Some(Leased::Keep), ..Input::default() };
    for text in
        [ndjson, "key,value\na,Zoë\nb,\n", str::from_utf8(ETCD).unwrap(), str::from_utf8(CONSUL).unwrap()]
    {
        let saved = format!("\u{feff}{}", text.replace('\n', "\r"));
        let saved: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read(&input, &saved).unwrap(), read(&input, text.as_bytes()).unwrap());
    }
}

#[test]
fn key_and_value_make_flat_keys_in_any_case_and_order() {
    for table in [None, Some("kv".into())] {
        for text in ["Key,Value\na,1\na,", "value,key\n1,a\n,a", "KEY, VALUE\na, 1\na, "] {
            let input = Input { table: table.clone(), ..Input::default() };
            assert_eq!(read(&input, text.as_bytes()).unwrap(), ["kv a value 1", "kv a value "], "{text}");
        }
    }
}

#[test]
fn flat_keys_may_have_further_columns_but_need_a_value() {
    let flat = Input { table: Some("kv".into()), ..Input::default() };
    let cells = read(&flat, b"Comment,Key,Value\nthe primary,db/host,db1\n,db/user,").unwrap();
    assert_eq!(cells, ["kv db/host Comment the primary", "kv db/host value db1", "kv db/user value "]);
    assert!(read(&flat, b"db/host,db1\ndb/user,ann").unwrap_err().contains("need the columns key,value"));
    assert!(read(&flat, b"id,key,value\n1,color,red\n2,color,blue").unwrap_err().contains("is repeated"));
}

#[test]
fn text_that_only_resembles_a_title_or_padding_stays() {
    let named = Input { row_column: Some("# id".into()), ..into_table() };
    for (input, text, cell) in [
        (&named, "# id,c\n# 1,x", "t # 1 c x"),
        (&into_table(), "#,c\n#1, x ", "t #1 c  x "),
        (&into_table(), "country,2024\nItaly,7", "t Italy 2024 7"),
        (&into_table(), "id, c\nann,Ann", "t ann c Ann"),
        (&into_table(), "team,1st\nRed,Ann", "t Red 1st Ann"),
        (&into_table(), "column_name,data_type\nid,bigint", "t id data_type bigint"),
        (&into_table(), "a,c\nr, \"x\" and \"y\"", r#"t r c  \"x\" and \"y\""#),
        (&into_table(), "Field,Type\nid,int", "t id Type int"),
        (&into_table(), "Name:,City:\nAnn,Rome", "t Ann City: Rome"),
        (&into_table(), "a,c\n-,-", "t - c -"),
        (&into_table(), "id,1\nann,7", "t ann 1 7"),
        (&into_table(), "id,name\nNO,\nID,Indonesia", "t ID name Indonesia"),
        (&into_table(), "word,count\nthe,\nword,17", "t word count 17"),
        (&into_table(), "[id],[name]\n1,Ann", "t 1 [name] Ann"),
        (&into_table(), "a,c\nr,\"x\r\u{feff}y\"", r"t r c x\r\xef\xbb\xbfy"),
    ] {
        assert_eq!(read(input, text.as_bytes()).unwrap(), [cell], "{text}");
    }
}

#[test]
fn empty_values_of_etcd_need_a_value_beside_them_or_a_named_format() {
    let dump = |rest: &str| format!(r#"{{"header":{{}},"kvs":[{{"key":"YQ=="}}{rest}]}}"#);
    let mixed = read(&Input::default(), dump(r#",{"key":"Yg==","value":"MQ=="}"#).as_bytes());
    assert_eq!(mixed.unwrap(), ["kv a value ", "kv b value 1"]);
    let (named, many) = (
        Input { format: Some(Format::Etcd), ..Input::default() },
        dump(&r#",{"key":"Yg=="}"#.repeat(10_001)),
    );
    assert_eq!(read(&named, dump("").as_bytes()).unwrap(), ["kv a value "]);
    assert_eq!(read(&named, many.as_bytes()).unwrap().len(), 10_002);
    assert!(read(&Input::default(), many.as_bytes()).unwrap_err().contains("--keys-only"));
}

#[test]
fn a_row_of_countless_fields_is_named() {
    assert!(read(&into_table(), &[b','; 200_000]).unwrap_err().contains("more than 100000 fields"));
}

#[test]
fn a_named_row_column_vouches_for_no_ruler_and_for_no_comment_above_its_header() {
    let by_name = Input { row_column: Some("name".into()), ..into_table() };
    for (text, expected) in [
        ("| name | size |\n|--|-|\n| Ann | 7 |", "line 2: this line of dashes"),
        ("# columns: id, name\nid,name\nu1,Ann", "line 1: this looks like a title or a comment"),
    ] {
        let error = read(&by_name, text.as_bytes()).unwrap_err();
        assert!(error.starts_with(expected), "{text}: {error}");
    }
    let by_key = Input { row_column: Some("key".into()), ..Input::default() };
    assert!(read(&by_key, b"key,value\na,1\nvalue,key\n2,b").unwrap_err().contains("the header is repeated"));
    let pairs = b"name,value\nValue,Key";
    assert!(read(&Input::default(), pairs).unwrap_err().contains("the header is repeated"));
    assert_eq!(read(&Input { table: None, ..by_name }, pairs).unwrap(), ["kv Value value Key"]);
}

/// A copy of the name for each column would take 500 GB.
#[test]
fn a_long_row_name_is_refused_before_it_is_copied_for_every_column() {
    let header: String = (0..50_000).map(|column| format!(",c{column}")).collect();
    let text = format!("id{header}\n{}{}", "r".repeat(10 << 20), ",1".repeat(50_000));
    assert!(read(&into_table(), text.as_bytes()).unwrap_err().starts_with("line 2: the name of the row"));
}
