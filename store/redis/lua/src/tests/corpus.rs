//! Compares replies with those that `corpus/record.py` has recorded from Redis 7.0.15.

use tinykv_types::reply::Reply;

use super::run;
use crate::script_id;

#[test]
fn script_replies_match_redis() {
    let (mut count, mut differences) = (0, Vec::new());
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus");
    for entry in std::fs::read_dir(folder).expect("the corpus exists") {
        let path = entry.expect("the corpus is readable").path();
        if path.extension() != Some("txt".as_ref()) {
            continue;
        }
        let cases = std::fs::read_to_string(path).expect("the corpus is text");
        let mut lines = cases.lines();
        while let Some(line) = lines.next() {
            let expected = lines
                .next()
                .and_then(|line| line.strip_prefix("=> "))
                .expect(line);
            let script = line.replace('⏎', "\n");
            let id = script_id(script.as_bytes()).to_string();
            let actual = render(&run(&script).expect(line)).replace(&id, "<sha>");
            if actual != expected {
                differences.push(format!("{line}\n  Redis:  {expected}\n  TinyKV: {actual}"));
            }
            count += 1;
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(count > 500, "only {count} scripts");
}

/// Returns a reply in the notation of the corpus.
fn render(reply: &Reply) -> String {
    let all = |items: &[Reply]| items.iter().map(render).collect::<String>();
    match reply {
        Reply::Encoded(_) => panic!("a script returns no encoded reply"),
        Reply::Simple(text) => format!("+{}|", escape(text)),
        Reply::Error(text) => format!("-{}|", escape(text)),
        Reply::Integer(integer) => format!(":{integer}|"),
        Reply::Bulk(text) => format!("${}|{}|", text.len(), escape(text)),
        Reply::Null | Reply::NullArray => "_|".to_owned(),
        Reply::Array(items) => format!("*{}|{}", items.len(), all(items)),
        Reply::Set(items) => format!("~{}|{}", items.len(), all(items)),
        Reply::Map(pairs) => pairs
            .iter()
            .fold(format!("%{}|", pairs.len()), |text, (key, value)| {
                text + &render(key) + &render(value)
            }),
        Reply::Double(number) => format!(",{number}|"),
        Reply::Boolean(value) => format!("#{}|", if *value { 't' } else { 'f' }),
        Reply::BigNumber(digits) => format!("({}|", escape(digits)),
        Reply::Verbatim(format, text) => {
            format!("={}|{}:{}|", text.len() + 4, escape(format), escape(text))
        }
    }
}

fn escape(bytes: &[u8]) -> String {
    let escape = |&byte| match byte {
        b' '..=b'~' => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    bytes
        .iter()
        .map(escape)
        .collect::<String>()
        .replace("\\x0d\\x0a", "|")
}
