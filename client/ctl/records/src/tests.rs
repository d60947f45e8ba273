//! Tests with files written by people, spreadsheets, other programs and `export`.

use std::io::Cursor;
use std::ops::ControlFlow;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const FORMATS: [RecordFormat; 3] = [RecordFormat::Tsv, RecordFormat::Csv, RecordFormat::Jsonl];

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Returns the records and problems of a file.
fn read(file: &[u8], choices: &FormatOptions) -> (Vec<Record>, Vec<String>) {
    let (mut records, mut problems) = (Vec::new(), Vec::new());
    let reader = Decompressed::open(Cursor::new(file.to_vec()), Lookahead::Whole)
        .and_then(|it| Reader::open(it, choices));
    match reader {
        Err(problem) => problems.push(problem.to_string()),
        Ok(reader) => {
            reader.run(|read, _| {
                match read {
                    Ok(record) => records.push(record),
                    Err(problem) => problems.push(problem.to_string()),
                }
                ControlFlow::Continue(())
            });
        }
    }
    (records, problems)
}

fn pairs(file: &[u8], choices: &FormatOptions) -> Pairs {
    let (records, problems) = read(file, choices);
    assert_eq!(problems, [""; 0], "{}", file.escape_ascii());
    let pair = |record: Record| (record.key.to_vec(), record.value.to_vec());
    records.into_iter().map(pair).collect()
}

fn text(file: &str) -> Vec<(String, String)> {
    let string = |bytes| String::from_utf8(bytes).expect("text");
    pairs(file.as_bytes(), &FormatOptions::default())
        .into_iter()
        .map(|(key, value)| (string(key), string(value)))
        .collect()
}

fn refused(file: &[u8]) -> String {
    let (_, problems) = read(file, &FormatOptions::default());
    problems.into_iter().next().expect("a problem")
}

fn columns(key: &str, values: &[&str]) -> FormatOptions {
    FormatOptions {
        columns: Columns {
            key: Some(key.to_owned()),
            values: values.iter().map(|name| (*name).to_owned()).collect(),
            ignore_others: false,
        },
        ..FormatOptions::default()
    }
}

fn written(format: RecordFormat, records: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u8>, String> {
    let mut file = Vec::new();
    let mut writer = Writer::begin(FileFormat::choose(None, Some(format))?, true, &mut file);
    for (key, value) in records {
        writer.add(&mut file, key, value, None)?;
    }
    Ok(file)
}

/// Generates texts that would be misread unless the writer escapes them.
fn awkward() -> impl Strategy<Value = Vec<u8>> {
    let words = prop::sample::select(vec![
        "key",
        "value",
        "\"",
        "\"\"",
        "\t",
        "\n",
        "\r\n",
        "\r",
        "\\",
        "\\t",
        "C:\\new",
        "C:\tnew",
        "{\"a\":\"x\ny\"}",
        "{\"a\":\"\\n\"}",
        "{\"a\":1}",
        "[",
        "{",
        ",",
        ";",
        " ",
        "\u{feff}",
        "sep=;",
        "ä",
        "😀",
        "\0",
        "1",
        "expires_at=",
        "a",
    ]);
    let text = prop::collection::vec(words, 1..5).prop_map(|words| words.concat().into_bytes());
    prop_oneof![text, prop::collection::vec(any::<u8>(), 1..12)]
}

fn records() -> impl Strategy<Value = Pairs> {
    let value = prop_oneof![awkward(), Just(Vec::new())];
    prop::collection::vec((awkward(), value), 1..6)
}

/// Encodes records as version 0.1 did: four escapes, and all other bytes unchanged.
fn written_at_first(records: &[(Vec<u8>, Vec<u8>)]) -> Vec<u8> {
    let escape = |bytes: &[u8]| -> Vec<u8> {
        let escape = |byte: &u8| match byte {
            b'\t' => b"\\t".to_vec(),
            b'\n' => b"\\n".to_vec(),
            b'\r' => b"\\r".to_vec(),
            b'\\' => b"\\\\".to_vec(),
            other => vec![*other],
        };
        bytes.iter().flat_map(escape).collect()
    };
    let line = |(key, value): &(Vec<u8>, Vec<u8>)| {
        [&escape(key)[..], b"\t", &escape(value), b"\n"].concat()
    };
    records.iter().flat_map(line).collect()
}

/// Returns a configuration with a fixed seed, so that every run tests the same cases.
fn config() -> ProptestConfig {
    ProptestConfig {
        rng_seed: RngSeed::Fixed(17),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(config())]

    /// Exports of version 0.1 are read back unchanged, or rejected if ambiguous. Cells that start
    /// with a quote are excluded, because they look like a spreadsheet's quoted cells.
    #[test]
    fn first_version_files_are_read_exactly_or_refused(records in records()) {
        let behind = |bytes: Vec<u8>| [b"/".to_vec(), bytes].concat();
        let records: Pairs = records.into_iter().map(|(k, v)| (behind(k), behind(v))).collect();
        let file = written_at_first(&records);
        let (read, problems) = read(&file, &FormatOptions::default());
        let read: Pairs = read.into_iter().map(|it| (it.key.into(), it.value.into())).collect();
        prop_assert!(read == records || !problems.is_empty(), "{}", file.escape_ascii());
    }

    /// Any record survives a round trip without options.
    #[test]
    fn written_records_round_trip(records in records()) {
        for format in FORMATS {
            let Ok(file) = written(format, &records) else {
                prop_assert_eq!(format, RecordFormat::Csv);
                continue;
            };
            let (read, problems) = read(&file, &FormatOptions::default());
            prop_assert_eq!(problems, Vec::<String>::new(), "{}", file.escape_ascii());
            let read: Pairs = read.into_iter().map(|it| (it.key.into(), it.value.into())).collect();
            prop_assert_eq!(&read, &records, "{}", file.escape_ascii());
        }
    }

    /// Records also survive re-encoding, with or without a byte-order mark, and Windows line
    /// endings.
    #[test]
    fn files_resaved_with_crlf_bom_or_utf16_round_trip(records in records(), big in any::<bool>(), mark in any::<bool>()) {
        for format in [RecordFormat::Tsv, RecordFormat::Jsonl] {
            let file = written(format, &records).expect("both hold everything");
            let text = String::from_utf8(file).expect("text");
            let text = text.replace('\n', "\r\n");
            let text = if mark { format!("\u{feff}{text}") } else { text };
            prop_assert_eq!(&pairs(text.as_bytes(), &FormatOptions::default()), &records);
            let bytes = |unit: u16| if big { unit.to_be_bytes() } else { unit.to_le_bytes() };
            let utf16: Vec<u8> = text.encode_utf16().flat_map(bytes).collect();
            let choices = FormatOptions {
                encoding: (!mark).then(|| {
                    TextEncoding::parse(if big { "utf-16be" } else { "utf-16le" }).expect("known")
                }),
                ..FormatOptions::default()
            };
            prop_assert_eq!(&pairs(&utf16, &choices), &records);
        }
    }

    #[test]
    fn arbitrary_bytes_are_parsed_or_refused(file in prop::collection::vec(any::<u8>(), 0..200)) {
        read(&file, &FormatOptions::default());
    }
}

/// Exports of version 0.1 use four escapes and leave all other bytes unchanged.
#[test]
fn exports_of_the_first_version_are_read() {
    let value = b"\x01\xff\"\\t\\n\\r\\\\";
    let file = [
        b"a\\tb\t".as_slice(),
        value,
        b"\nk\t\"text\"\n\xfe\t{\"a\":\"b\"}\n",
    ]
    .concat();
    let expected = [
        (b"a\tb".to_vec(), b"\x01\xff\"\t\n\r\\".to_vec()),
        (b"k".to_vec(), b"\"text\"".to_vec()),
        (b"\xfe".to_vec(), b"{\"a\":\"b\"}".to_vec()),
    ];
    assert_eq!(pairs(&file, &FormatOptions::default()), expected);
}

#[test]
fn variants_of_a_clean_file_give_the_same_records() {
    let clean = [
        ("fruit".into(), "apple".into()),
        ("näh".into(), "x, y".into()),
    ];
    for file in [
        "fruit\tapple\nnäh\tx, y\n",
        "\u{feff}fruit\tapple\r\nnäh\tx, y\r\n\r\n",
        "fruit\tapple\rnäh\tx, y\r",
        "key\tvalue\nfruit\tapple\nnäh\tx, y",
        "\"fruit\"\t\"apple\"\n\"näh\"\t\"x, y\"\n",
        "fruit,apple\n\nnäh,\"x, y\"\n,\n",
        "Key;Value\nfruit;apple\nnäh;x, y\n",
        "sep=;\r\nvalue;key\r\napple;fruit\r\nx, y;näh\r\n",
        "value,key,\napple,fruit,\n\"x, y\",näh,\n",
        "{\"key\":\"fruit\",\"value\":\"apple\"}\n\n{\"value\":\"x, y\",\"key\":\"n\\u00e4h\"}\n",
        "[{\"key\":\"fruit\",\"value\":\"apple\"},\n {\"key\":\"näh\",\"value\":\"x, y\"}]",
        "{\n  \"key\": \"fruit\",\n  \"value\": \"apple\"\n}\n{\n  \"key\": \"näh\",\n  \"value\": \"x, y\"\n}\n",
    ] {
        assert_eq!(text(file), clean, "{file}");
    }
}

#[test]
fn tabs_and_commas_inside_cells_separate_nothing() {
    let tabs = [
        ("a".to_owned(), "x\ty".to_owned()),
        ("b".to_owned(), "z\t".to_owned()),
    ];
    assert_eq!(text("a,\"x\ty\"\nb,\"z\t\"\n"), tabs);
    let commas = [
        ("a, b".to_owned(), "1,5".to_owned()),
        ("5\" disk, c".to_owned(), "2,5".to_owned()),
    ];
    assert_eq!(text("a, b\t1,5\n5\" disk, c\t2,5\n"), commas);
}

#[test]
fn cells_of_spreadsheets_and_python_lose_their_quotes() {
    let file = "user/1\t\"{\"\"name\"\":\"\"Ann\"\"}\"\nuser/2\tplain\nuser/3\t\"two\nlines\"\n";
    let values = text(file).into_iter().map(|(_, value)| value);
    let values: Vec<String> = values.collect();
    assert_eq!(values, ["{\"name\":\"Ann\"}", "plain", "two\nlines"]);
    let json = text("a\t{\"name\":\"Ann\"}\nb\t\"text\"\n");
    assert_eq!(json[1].1, "\"text\"");
}

#[test]
fn etcdctl_output_is_parsed() {
    let file = "{\"header\":{\"revision\":6},\"kvs\":[{\"key\":\"YQ==\",\"create_revision\":6,\
                \"mod_revision\":6,\"version\":1,\"value\":\"Yg==\"},{\"key\":\"Yw==\",\
                \"create_revision\":2,\"mod_revision\":2,\"version\":1}],\"count\":2}\n";
    assert_eq!(
        text(file),
        [("a".into(), "b".into()), ("c".into(), String::new())]
    );
    assert_eq!(text("{\"header\":{\"revision\":6}}\n"), []);
    let lease = file.replace("\"version\":1,", "\"version\":1,\"lease\":7,");
    assert!(refused(lease.as_bytes()).contains("unknown fields lease"));
}

#[test]
fn selected_columns_form_the_key_and_value() {
    let file = b"sku,name,price\nA-1,\"Jam, red\",1.50\n";
    let one = pairs(file, &columns("sku", &["name"]));
    assert_eq!(one, [(b"A-1".to_vec(), b"Jam, red".to_vec())]);
    let several = pairs(file, &columns("sku", &["price", "name"]));
    assert_eq!(several[0].1, b"{\"price\":\"1.50\",\"name\":\"Jam, red\"}");
    let json = b"{\"id\":7,\"n\":1.50,\"o\":{\"b\":1,\"a\":2}}\n";
    assert_eq!(
        pairs(json, &columns("id", &["o"])),
        [(b"7".to_vec(), b"{\"b\":1,\"a\":2}".to_vec())]
    );
    let several = pairs(json, &columns("id", &["n", "id"]));
    assert_eq!(several[0].1, b"{\"n\":1.50,\"id\":7}");
    let (_, problems) = read(file, &columns("id", &["name"]));
    assert_eq!(
        problems,
        ["line 1: no column id; the columns are sku, name, price"]
    );
}

#[test]
fn unknown_fields_are_listed_in_one_error() {
    let json = "{\"db\":0,\"key\":\"a\",\"ttl\":-1,\"value\":\"b\"}\n";
    let told = "unknown fields db, ttl; leave them out with --ignore-fields";
    assert!(refused(json.as_bytes()).contains(told));
    assert!(refused(b"key,value,note\na,b,c\n").contains("unknown columns note;"));
    let mut choices = FormatOptions::default();
    choices.columns.ignore_others = true;
    assert_eq!(
        pairs(json.as_bytes(), &choices),
        [(b"a".to_vec(), b"b".to_vec())]
    );
}

#[test]
fn an_ambiguity_error_names_the_option_that_resolves_it() {
    for (file, option) in [
        (&b"path\tC:\\temp\\new\n"[..], "--escapes"),
        (b"a\t\"x \"\"y\"\"\"\nb\t{\"c\":1}\n", "--quotes"),
        (b"a,b;c\nd,e;f\n", "--separator"),
        (b"k\xe4se\tgut\n", "--encoding windows-1252"),
        (b"Report\t\n\t\nkey\tvalue\na\tb\n", "--header=no"),
        (b"[{\"key\":\"k\xe4se\",\"value\":\"\"}]\n", "--encoding"),
        (b"{\"key\":\"k\xe4se\",\"value\":\"\"}\n", "--encoding"),
    ] {
        let told = refused(file);
        assert!(told.contains(option), "{told}");
    }
}

#[test]
fn errors_are_reported_with_their_position() {
    for (file, told) in [
        (
            &b"a\tb\nalone\n"[..],
            "line 2: no tab between key and value",
        ),
        (b"a\tb\tc\n", "line 1: a second tab"),
        (b"\tvalue\n", "line 1: the key is empty"),
        (
            b"key,value\na,b\nc\n",
            "line 3: 1 column where the first row names 2",
        ),
        (
            b"key,value\nuser,\"Ann \\\"Ace\\\" Lee\"\n",
            "line 2, column 2: text after the closing quote",
        ),
        (
            b"key,value\na,\"b\nc,d\n",
            "line 2: a quoted cell without an end",
        ),
        (
            b"a\tb\nc\td\xc3",
            "line 2, column 2: the text ends inside a character",
        ),
        (
            b"{\"key\":1,\"value\":\"b\"}\n",
            "line 1: key is the number 1; give a string: \"1\"",
        ),
        (
            b"{\"key\":\"a\",\"value\":null}\n",
            "line 1: value is null; give a string",
        ),
        (
            b"{\"key\":\"a\"",
            "line 1, column 10: EOF while parsing an object",
        ),
        (
            b"[{\"key\":\"a\",\"value\":\"b\"},\n{\"key\":",
            "line 2, column 7: EOF",
        ),
        (
            b"{\"key\":\"a\",\"value_base64\":\"?\"}",
            "line 1: value_base64 is not base64",
        ),
        (
            b"a\tb\texpires_at=soon\n",
            "line 1, column 3: `soon` is not a valid time",
        ),
    ] {
        let found = refused(file);
        assert!(found.starts_with(told), "{found}");
    }
}

#[test]
fn expiry_times_round_trip_in_every_format() {
    let at = UtcTime::new(1_797_613_200_123);
    for format in FORMATS {
        let mut file = Vec::new();
        let file_format = FileFormat::choose(None, Some(format)).expect("a format");
        let mut writer = Writer::begin(file_format, true, &mut file);
        writer.add(&mut file, b"a", b"b", Some(at)).expect("text");
        writer.add(&mut file, b"c", b"d", None).expect("text");
        let (records, problems) = read(&file, &FormatOptions::default());
        assert_eq!(problems, [""; 0]);
        let moments: Vec<_> = records.iter().map(|record| record.expires_at).collect();
        assert_eq!(moments, [Some(at), None], "{format:?}");
    }
    let mut line = Vec::new();
    json::write(&mut line, b"a", b"b", Some(at));
    let text = String::from_utf8(line).expect("text");
    assert!(
        text.contains("\"expires_at\":\"2026-12-18T17:00:00.123Z\""),
        "{text}"
    );
}

#[test]
fn store_size_limits_are_enforced() {
    let key = vec![b'k'; tinykv_keys::KEY_BYTES_MAX + 1];
    let value = vec![b'v'; tinykv_keys::VALUE_BYTES_MAX + 1];
    for format in FORMATS {
        let file = |key: &[u8], value: &[u8]| {
            written(format, &[(key.to_vec(), value.to_vec())]).expect("text")
        };
        assert!(refused(&file(&key, b"")).contains("65536 are allowed"));
        assert!(refused(&file(b"k", &value)).contains("8388608 are allowed"));
        assert_eq!(
            pairs(&file(&key[1..], &value[1..]), &FormatOptions::default()).len(),
            1
        );
    }
}

#[test]
fn fields_named_type_and_redis_db_may_hold_user_data() {
    let file = br#"{"key":"a","value":"b","type":"list","items":["x"],"redis_db":3}"#;
    let mut ignoring = FormatOptions::default();
    ignoring.columns.ignore_others = true;
    ignoring.columns.key = Some("key".to_owned());
    assert_eq!(pairs(file, &ignoring), [("a".into(), "b".into())]);
    assert_eq!(
        pairs(file, &columns("key", &["type"])),
        [("a".into(), "list".into())]
    );
    assert!(refused(file).contains("unknown fields type, items;"));
}

#[test]
fn ignoring_other_fields_keeps_databases_and_collections() {
    let [mut ignoring, mut selecting] = [(); 2].map(|()| FormatOptions::default());
    ignoring.columns.ignore_others = true;
    selecting.columns.values = vec!["value".to_owned()];
    for file in [
        r#"{"key":"a","value":"b","type":"list","items":["x"],"redis_db":3}"#,
        "key,value,redis_db,note\na,b,3,c\n",
    ] {
        for options in [&ignoring, &selecting] {
            let expected = (b"\xff\xffredis-db/03/a".to_vec(), b"b".to_vec());
            assert_eq!(pairs(file.as_bytes(), options), [expected], "{file}");
        }
    }
    let list = br#"{"redis_db":3,"key":"a","type":"list","items":["x"]}"#;
    assert_eq!(
        pairs(list, &ignoring),
        pairs(list, &FormatOptions::default())
    );
    assert!(refused(b"key,value,redis_db\na,b,16\n").contains("from 0 to 15"));
}

#[test]
fn an_invalid_or_incomplete_collection_is_refused() {
    for (rest, expected) in [
        (r#""list""#, "it has no elements"),
        (r#""list","members":["a"]"#, "elements of another type"),
        (r#""list","itmes":["a"]"#, "unknown field `itmes`"),
        (r#""list","items":[1]"#, "give a string"),
        (r#""list","items":["a"],"redis_db":16"#, "from 0 to 15"),
        (r#""zset","scores":[["a","nan"]]"#, "not a number"),
        (r#""hash","fields":[["a"]]"#, "[field, value]"),
        (r#""stream","entries":[["1-1",["f"]]]"#, "needs pairs"),
        (r#""stream","entries":[["0-0",["f","v"]]]"#, "must ascend"),
        (r#""set","members":["a"],"more":true"#, "ends inside a set"),
        (r#""set","members":["a"],"offset":1"#, "are missing"),
        (
            r#""stream","entries":[["2-0",["f","v"]]],"more":true}|{"key":"k","type":"stream","offset":1,"entries":[["1-0",["f","v"]]]"#,
            "must ascend",
        ),
        (
            r#""stream","consumers":[{"group":"g","name":"c","seen_at":"2026-01-01T00:00:00Z"}]"#,
            "before its group",
        ),
        (
            r#""set","members":["a"],"more":true}|{"key":"b","value":"""#,
            "must continue here, at offset 1",
        ),
    ] {
        let file = format!(r#"{{"key":"k","type":{rest}}}"#).replace('|', "\n");
        let problem = refused(file.as_bytes());
        assert!(problem.contains(expected), "{file}: {problem}");
    }
}

#[test]
fn utf32_is_refused_although_its_mark_begins_like_that_of_utf16() {
    let characters = "\u{feff}key\tvalue".chars();
    let file = Vec::from_iter(characters.flat_map(|it| u32::from(it).to_le_bytes()));
    assert!(refused(&file).contains("UTF-32"));
}
