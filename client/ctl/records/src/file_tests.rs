//! Tests of whole files: names, compression, foreign formats and warnings.

use std::io::Cursor;
use std::ops::ControlFlow;
use std::path::Path;

use super::*;

const PAIRS: [(&str, &str); 3] = [("=key", "'=1"), ("a", "-5"), ("b", "@x,\"y\"\n")];

fn export(name: &str, pairs: &[(&str, &str)]) -> Vec<u8> {
    let format = FileFormat::choose(Some(Path::new(name)), None).expect("a format");
    let mut text = Vec::new();
    let mut writer = Writer::begin(format, true, &mut text);
    for (key, value) in pairs {
        writer
            .add(&mut text, key.as_bytes(), value.as_bytes(), None)
            .expect("text");
    }
    writer.end(&mut text);
    let mut encoder = Encoder::new(Vec::new(), format.compression).expect("an encoder");
    encoder.write_all(&text).expect("written");
    encoder.finish().expect("written")
}

/// Returns the records and the warnings, or the first problem.
fn import(file: &[u8]) -> Result<(Vec<Record>, String), Problem> {
    let reader = Reader::open(
        Decompressed::open(Cursor::new(file.to_vec()), Lookahead::Whole)?,
        &FormatOptions::default(),
    )?;
    let mut records = Vec::new();
    let outcome = reader.run(|read, _| {
        records.push(read);
        ControlFlow::Continue(())
    });
    let records: Result<_, _> = records.into_iter().collect();
    Ok((records?, outcome.warnings.join("\n")))
}

#[test]
fn every_format_and_compression_is_read_back() {
    for format in ["tsv", "CSV", "jsonl", "json", "txt"] {
        for compression in ["", ".gz", ".zst"] {
            let name = format!("all.{format}{compression}");
            let file = export(&name, &PAIRS);
            assert_eq!(
                Compression::detect(&file).is_some(),
                !compression.is_empty()
            );
            let (records, _) = import(&file).expect(&name);
            let read = records.iter().map(|it| (&it.key[..], &it.value[..]));
            assert!(
                read.eq(PAIRS.map(|(key, value)| (key.as_bytes(), value.as_bytes()))),
                "{name}"
            );
            assert_eq!(import(&export(&name, &[])).expect(&name).0, []);
        }
    }
}

#[test]
fn a_json_file_is_one_document() {
    for pairs in [&PAIRS[..], &[]] {
        let array: Vec<serde_json::Value> =
            serde_json::from_slice(&export("a.json", pairs)).expect("JSON");
        assert_eq!(array.len(), pairs.len());
    }
}

#[test]
fn a_file_extension_of_another_format_is_refused() {
    for name in ["a.xlsx", "a.tar.gz", "a.csv.xz", "dump.rdb"] {
        assert!(
            FileFormat::choose(Some(Path::new(name)), None).is_err(),
            "{name}"
        );
    }
    assert!(FileFormat::choose(Some(Path::new("a.csv.gz")), Some(RecordFormat::Tsv)).is_err());
}

#[test]
fn truncated_compressed_files_are_refused() {
    for name in ["a.tsv.gz", "a.tsv.zst"] {
        let file = export(name, &PAIRS);
        for length in 4..file.len() {
            let problem = import(&file[..length]).expect_err("refused");
            assert!(
                problem.what.contains("cut off"),
                "{name}, {length}: {problem}"
            );
        }
    }
}

#[test]
fn foreign_formats_are_refused_by_name() {
    let tar = [&b"a.csv"[..], &[0; 252], b"ustar\0"].concat();
    let snapshot = [&[0; 16][..], b"\xed\xda\x0c\xed"].concat();
    let files: [(&[u8], &str); 7] = [
        (b"PK\x03\x04\x14\0a.csv", "zip"),
        (b"PK\x03\x04\x14\0xl/workbook.xml", "xlsx"),
        (b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n", "AOF"),
        (b"BZh91AY&SY\x01", "bzip2"),
        (b"\xfd7zXZ\0\0", "xz"),
        (&snapshot, "etcd snapshot"),
        (&tar, "tar"),
    ];
    for (file, name) in files {
        let problem = import(file).expect_err(name);
        assert!(problem.what.contains(name), "{name}: {problem}");
    }
    assert!(import(b"REDIS0011\tversion\n").is_ok());
    assert!(!container::is_rdb(b"REDIS0011\tversion\n"));
    assert!(container::is_rdb(b"REDIS0011\xfa\x09redis-ver"));
}

#[test]
fn utf16_without_a_mark_is_refused_with_the_option_to_use() {
    for text in [
        "a\tb\n",
        "a\tb",
        "\nключ,значение\r\n",
        "{\"key\":\"a\",\"value\":\"b\"}\n",
    ] {
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let file = Vec::from_iter(text.encode_utf16().flat_map(to_bytes));
            let problem = import(&file).expect_err(text);
            assert!(problem.what.contains("--encoding utf-16le"), "{problem}");
        }
    }
}

#[test]
fn suspicious_files_get_a_warning() {
    let warnings = |file: &str| import(file.as_bytes()).expect("records").1;
    for (file, warning) in [
        ("article,cost\nA,5.00\nB,6.50\n", "column names"),
        ("user_id\tname\nann\tAnn\n", "column names"),
        ("a\tb\nc\td", "no line end"),
        (
            r#"{"header":{},"kvs":[{"key":"YQ==","value":"Yg=="}],"more":true}"#,
            "incomplete",
        ),
        ("key,value,expires_at\na,'=1,\n", "apostrophe"),
    ] {
        assert!(warnings(file).contains(warning), "{file}");
    }
    for file in [
        "apple\tred\npear\tgreen\nplum\tblue\n",
        "a,1\nb,2\nc,3\n",
        "key,value\na,'=1\n",
    ] {
        assert_eq!(warnings(file), "", "{file}");
    }
}

#[test]
fn a_record_of_too_many_parts_is_refused_before_they_are_built() {
    let fields = format!(r#"{{{}"key":"k"}}"#, r#""":0,"#.repeat(70_000));
    let items = r#""","#.repeat(2 << 20);
    for (file, reason) in [
        (format!("{fields}\n"), "65536 fields"),
        (format!("[{fields}]"), "65536 fields"),
        (fields.replacen('{', "{\n", 1), "65536 fields"),
        (
            format!(r#"{{"key":"k","type":"list","items":[{items}""]}}"#),
            "2097152 values",
        ),
    ] {
        let problem = import(file.as_bytes()).expect_err(reason);
        assert!(problem.what.contains(reason), "{problem}");
    }
    let commas = ",".repeat(2 << 20);
    let file = format!(r#"{{"key":"k","type":"list","items":["\"{commas}"]}}"#);
    assert_eq!(import(file.as_bytes()).expect("one item").0.len(), 1);
}

#[test]
fn a_problem_quotes_only_the_start_of_a_long_record() {
    let file = format!(r#"{{"key":"k","value":"v","{}":0}}"#, "é".repeat(10_000));
    let problem = import(file.as_bytes()).expect_err("an unknown field");
    assert!(problem.what.len() < 5_000 && problem.what.ends_with('…'));
}
