//! Records in JSON and CSV, and compressed inputs.

use std::io::Write as _;

use flate2::{Compression, write::GzEncoder};

use super::*;
use crate::tools::import_export::Expiry;

/// Returns the cells, and then the warnings. `options` has the table, the row's columns and the TTL's.
fn read(options: [&str; 3], text: impl AsRef<[u8]>) -> Result<Vec<String>, String> {
    let [table, row, ttl_column] = options.map(|name| Some(name.to_owned()).filter(|name| !name.is_empty()));
    let options = Options { table, row_columns: Vec::from_iter(row), ttl_column };
    let (mut cells, mut warnings) = (Vec::new(), Vec::new());
    let mut take = |_, Cell { row, column, value, content_type, expiry, .. }| {
        let kind = content_type.map(|name| format!(" {name}")).unwrap_or_default();
        let expiry = expiry.map(|expiry| format!(" {expiry:?}")).unwrap_or_default();
        cells.push(format!("{row} {column} {}{kind}{expiry}", String::from_utf8_lossy(&value)));
        Ok(())
    };
    let read = Reader { options, ..Reader::default() }
        .read(&mut text.as_ref(), &mut take, &mut |why| warnings.push(why));
    read.map(|()| [cells, warnings].concat()).map_err(|error| error.to_string())
}

const FLAT: [&str; 3] = ["", "", ""];
const GUESSED: [&str; 3] = ["t", "", ""];
const BY_ID: [&str; 3] = ["t", "id", ""];

fn gzip(text: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::none());
    encoder.write_all(text).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn records_are_the_same_on_lines_and_in_arrays_however_they_are_saved() {
    let ann = r#"{"id":12345678901234567890,"name":"A \"}\\","more":{"z":[1.10,{}],"a":"b c"},"none":null}"#;
    let bob = r#"{"ok":true,"id":"007","name":""}"#;
    let indented = format!("[\n{ann},\n\n{bob}\n]\n").replace(",\"", ",\n  \"").replace("\":", "\": ");
    let expected = [
        r#"12345678901234567890 name A "}\"#,
        r#"12345678901234567890 more {"z":[1.10,{}],"a":"b c"} application/json"#,
        "007 ok true application/json",
        "007 name ",
    ];
    for text in [
        format!("{ann}\n{bob}"),
        format!("\u{feff}\r\n{ann}\r\n\r\n\u{feff}{bob}\r\n"),
        format!("[{ann},{bob}]"),
        format!("[{ann}]\u{feff}[]\n[{bob}]"),
        indented.replace('\n', "\r\n"),
        indented.replace('\n', "\r"),
    ] {
        let wide: Vec<_> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read(BY_ID, &text).unwrap(), expected, "{text}");
        assert_eq!(read(GUESSED, wide).unwrap(), expected, "{text}");
    }
    for end in 0..indented.trim_end().len() {
        assert!(read(BY_ID, &indented[..end]).is_err(), "cut off after {end} bytes");
    }
}

#[test]
fn records_may_resemble_cells_and_dumps() {
    let sparse = r#"{"key":"a","value":"1"} {"key":"b","note":"2"}"#;
    assert_eq!(read(["t", "key", ""], sparse).unwrap(), ["a value 1", "b note 2"]);
    assert_eq!(read(BY_ID, r#"{"count":"3","id":1}"#).unwrap(), ["1 count 3"]);
    assert_eq!(read(["t", "header", ""], r#"{"header":"a","count":"3"}"#).unwrap(), ["a count 3"]);
    let flags = r#"[{"id":1,"key":"k","value":"v","flags":"f"}]"#;
    assert_eq!(read(BY_ID, flags).unwrap(), ["1 key k", "1 value v", "1 flags f"]);
}

#[test]
fn the_value_of_a_key_may_be_any_json() {
    let text = r#"[{"key":"a","value":"YQ=="}, {"key":7,"value":{"z": 1e400, "a": 0.10}}, {"key":"c","value":null},
        {"key":"d","value":[],"content_type":"a/b"}, {"key":"e","value":null,"base64":"YQ==","ttl":null}]"#;
    let json = r#"7 value {"z":1e400,"a":0.10} application/json"#;
    let expected = ["a value YQ==", json, "c value null application/json", "d value [] a/b", "e value a"];
    assert_eq!(read(FLAT, text).unwrap(), expected);
    assert_eq!(read(FLAT, r#"{"Value":"1","Key":"a"}"#).unwrap(), ["a value 1"]);
}

#[test]
fn a_bad_record_names_its_line_and_its_field() {
    for (options, text, expected) in [
        (BY_ID, "{\"id\":1}\r\n\r\n{\"a\":1}", "line 3: 'id' names the row, and is missing"),
        (BY_ID, "[{\"id\":1},\n{\"a\":1,\r\"id\":null}]", "line 3, entry 2: 'id' names the row, and is null"),
        (BY_ID, r#"{"id":{"$oid":"1"}}"#, "line 1: 'id' names the row, and is an object"),
        (BY_ID, r#"{"ID":1}"#, "line 1: 'id' is missing; --row-column must be one of: ID"),
        (BY_ID, "{\"id\":1,\"a\":1,\n\"a\":2}", "line 2: two fields are named 'a'"),
        (BY_ID, "[{\"id\":1,\n\"a\":NaN}]", "line 2, entry 1: expected value (in the field 'a')"),
        (
            BY_ID,
            "{\"id\":1,\"a\":\"x\n{\"id\":2}",
            "line 1: the JSON ends too early; is it cut off? (in the field 'a')",
        ),
        (
            BY_ID,
            "{\"id\":1,\n{\"id\":2}",
            "line 1: the JSON ends too early; is it cut off? (after the field 'id')",
        ),
        (BY_ID, r#"{"id":1,"a":"\ud800"}"#, "line 1: 'a' has half of a surrogate pair"),
        (BY_ID, r#"{"id":1,"":2}"#, "line 1: a field has an empty name"),
        (BY_ID, r#"[{"id":1} {"id":2}]"#, "line 1, entry 2: expected ',' or ']'"),
        (BY_ID, r#"[{"id":1},]"#, "line 1, entry 2: the array ends with a comma"),
        (BY_ID, "[[1,2]]", "line 1, entry 1: this is an array"),
        (GUESSED, "{\"a\":1,\"b\":2}\n{\"a\":1,\"b\":3}", "line 2: '1' is repeated in 'a'"),
        (GUESSED, "{}", "line 1: the first record has no field"),
        (FLAT, r#"{"id":1,"name":"Ann"}"#, "line 1: name the table with --table"),
        (
            FLAT,
            r#"{"key":"a","value":"","ttl":60}"#,
            "line 1: 'ttl' must be a string such as \"60s\"; for numbers",
        ),
        (FLAT, "{\"k\":1,\"value\":2}\n{\"k\":2}", "line 2: 'value' is missing"),
        (FLAT, "{\"k\":1,\"value\":2}\n{\"k\":2,\"value\":2,\"x\":3}", "line 2: 'x' is neither"),
        (["t", "", "ttl"], "id,ttl\n1,soon", "line 2: 'ttl': 'soon' is no expiry"),
        (["t", "", "ttl"], "id,ttl\n1,-5", "line 2: 'ttl': a TTL must be"),
        (
            ["t", "", "ttl"],
            "id,ttl\n1,2030-01-01 10:00:00",
            "line 2: 'ttl': '2030-01-01 10:00:00' is no expiry",
        ),
        (
            ["", "", "ttl"],
            r#"{"key":"a","value":"","ttl":1,"expires_at":"2030-01-01T10:00:00Z"}"#,
            "line 1: the cell has a second",
        ),
        (BY_ID, "PAR1\x15\x04", "this is a Parquet file"),
        (["t", "", "tll"], "id,ttl\n1,5", "line 1: --ttl-column must be one of: id, ttl"),
        (GUESSED, ",a\n0,x\n0,y", "line 3: '0' is repeated in the index"),
    ] {
        let error = read(options, text).unwrap_err();
        assert!(error.starts_with(expected), "{text}: {error}");
    }
}

#[test]
fn the_index_of_pandas_names_the_rows_unless_a_column_does() {
    assert_eq!(read(GUESSED, ",id,name\n0,u1,Ann").unwrap(), ["0 id u1", "0 name Ann"]);
    assert_eq!(read(GUESSED, ",0,1\n0,,1\n1,0,2").unwrap(), ["0 1 1", "1 0 0", "1 1 2"]);
    assert_eq!(read(GUESSED, ",,n\na,b,x").unwrap(), ["a/b n x"]);
    assert_eq!(read(GUESSED, ",id,name\n,u1,Ann").unwrap(), ["u1 name Ann"]);
    let by_id = read(BY_ID, ",id,name\n0,u1,Ann\n1,u2,Bob").unwrap();
    assert!(by_id[..2] == ["u1 name Ann", "u2 name Bob"] && by_id[2].contains("index") && by_id.len() == 3);
}

#[test]
fn different_parts_make_different_names() {
    let names = read(["", "a,b", ""], "a,b,value\nx/y,z,1\nx,y/z,2\nx%2Fy,z,3").unwrap();
    assert_eq!(names, ["x%2Fy/z value 1", "x/y/z value 2", "x%252Fy/z value 3"]);
    assert_eq!(read(["t", "b,a", ""], r#"{"a":"x","b":"y"}"#).unwrap(), ["y/x a x", "y/x b y"]);
}

#[test]
fn a_ttl_column_is_used_or_gets_a_warning() {
    let text = "key,value,ttl\na,1,60.0\nb,1,2m\nc,1,\nd,1,-1\ne,1,1900000000\nf,1,1900000000001\ng,1,2030-03-17T17:46:40Z";
    let (at, after) = (|ms| format!(" {:?}", Expiry::At(ms)), |ms| format!(" {:?}", Expiry::After(ms)));
    let time = 1_900_000_000_000;
    let expiries =
        [after(60_000), after(120_000), String::new(), String::new(), at(time), at(time + 1), at(time)];
    let expected: Vec<_> =
        ('a'..).zip(expiries).map(|(key, expiry)| format!("{key} value 1{expiry}")).collect();
    assert_eq!(read(["", "", "ttl"], text).unwrap(), expected);
    assert!(read(FLAT, text).unwrap_err().ends_with("--ttl-column ttl"));
    for (options, text, cells, warning) in [
        (BY_ID, "id,TTL\n1,5\n2,5", 2, "use --ttl-column TTL"),
        (BY_ID, r#"{"id":1,"a":1} {"id":2,"ttl":5}"#, 2, "use --ttl-column ttl"),
        (["t", "id", "tll"], r#"{"id":1,"a":1}"#, 1, "no record has the field 'tll'"),
        (["", "", "tll"], r#"{"key":"a","value":"1"}"#, 1, "no record has the field 'tll'"),
        (BY_ID, r#"{"id":1,"a":null} {"id":2}"#, 0, "makes no row (2 in all)"),
    ] {
        let read = read(options, text).unwrap();
        assert!(read.len() == cells + 1 && read[cells].contains(warning), "{read:?}");
    }
}

#[test]
fn archives_are_unpacked_and_their_damage_is_named() {
    let (first, second) = (&b"id,name\n1,Ann\n2,"[..], &b"Bob\n"[..]);
    let zstd = |text: &[u8]| zstd::encode_all(text, 1).unwrap();
    for (name, [one, other]) in [("gzip", [gzip(first), gzip(second)]), ("zstd", [zstd(first), zstd(second)])]
    {
        let whole = [&one[..], &other].concat();
        assert_eq!(read(BY_ID, &whole).unwrap(), ["1 name Ann", "2 name Bob"]);
        for end in (4..whole.len()).filter(|end| *end != one.len()) {
            assert_eq!(
                read(BY_ID, &whole[..end]).unwrap_err(),
                format!("the {name} archive is cut off"),
                "{end}"
            );
        }
        let error = read(BY_ID, [&whole[..], b"some other bytes"].concat()).unwrap_err();
        assert!(error.starts_with(&format!("the {name} archive is damaged")), "{error}");
    }
    // The garbled record is read long before the checksum.
    let mut garbled = gzip("{\"id\":1,\"a\":2}\n".repeat(10_000).as_bytes());
    garbled[100..120].fill(b'!');
    assert!(read(BY_ID, garbled).unwrap_err().starts_with("the gzip archive is damaged"));
    for (head, advice) in
        [(&b"\xfd7zXZ\0"[..], "`xz -dc`"), (b"BZh91AY&SY", "`bzip2 -dc`"), (b"PK\x03\x04", "`funzip`")]
    {
        assert!(read(BY_ID, head).unwrap_err().ends_with(advice));
    }
}

#[test]
fn an_index_that_starts_again_is_noticed_however_late() {
    let rows: String = (0..100_001).chain([0]).map(|index| format!("{index},x\n")).collect();
    let error = read(GUESSED, format!(",name\n{rows}")).unwrap_err();
    assert!(error.starts_with("line 100003: '0' is repeated in the index"), "{error}");
}

#[test]
fn cells_stay_cells_with_a_ttl_column() {
    let text = r#"{"table":"x","row":"r","column":"c","value":"red","ttl":60} {"key":"k","base64":"YQ==","ttl":0}
        {"key":"duck","value":"1","ttl":"2030-03-17 18:46:40+01"}
        {"key":"panda","value":"1","ttl":"2030-03-17 17:46:40.000000+00:00"}"#;
    let expected = [
        "r c red After(60000)",
        "k value a",
        "duck value 1 At(1900000000000)",
        "panda value 1 At(1900000000000)",
    ];
    assert_eq!(read(["", "", "ttl"], text).unwrap(), expected);
}

#[test]
fn a_document_that_wraps_its_records_is_told_its_filter() {
    let scan = r#"{"Count":2,"Items":[{"id":"a"},{"id":"b"}]}"#;
    assert!(read(GUESSED, scan).unwrap()[1].ends_with("`jq '.Items[]'`"));
    assert!(read(BY_ID, scan).unwrap_err().ends_with("`jq '.Items[]'`"));
    let nested = r#"{"took":1,"links":[{}],"hits":{"the hits":[ {"id":"a"}]}}"#;
    assert!(read(GUESSED, nested).unwrap()[2].ends_with(r#"`jq '.hits."the hits"[]'`"#));
    for (records, cells) in [(r#"{"id":1,"a":[{}]} {"id":2,"a":[{}]}"#, 2), (r#"{"id":1,"a":[2]}"#, 1)] {
        assert_eq!(read(BY_ID, records).unwrap().len(), cells, "{records}");
    }
}
