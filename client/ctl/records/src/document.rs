//! Reads JSON that is not line-delimited: an array, multi-line objects, or the output of
//! `etcdctl get -w json`. Only one record is in memory at a time.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufRead, ErrorKind, Read};
use std::ops::ControlFlow;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::json::{self, Object};
use super::lines::RECORD_BYTES_MAX;
use super::{Problem, unknown_names_error};

/// The top-level fields that accompany the records in the output of `etcdctl`.
const ETCD_FIELDS: [&str; 3] = ["header", "more", "count"];

/// The reader's position.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    pub(super) line: u64,
    /// Number of bytes read since the last record.
    pub(super) bytes: usize,
}

/// Whether the document says that its source has further records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Completeness {
    Whole,
    /// The last `etcdctl` response has `"more": true`.
    Limited,
}

/// Passes each object to `each` until it returns `Break`.
///
/// # Errors
/// Fails if the input is not valid JSON or does not contain records.
pub(super) fn read(
    input: impl BufRead,
    mut each: impl FnMut(Object, Position) -> ControlFlow<()>,
) -> Result<Completeness, Problem> {
    let place = Cell::new(Position { line: 1, bytes: 0 });
    let mut stopped = false;
    let mut give = |object| {
        let end = each(object, place.get()).is_break();
        stopped |= end;
        place.set(Position {
            bytes: 0,
            ..place.get()
        });
        end
    };
    let bytes = CountingReader {
        input,
        place: &place,
    };
    let mut json = serde_json::Deserializer::from_reader(bytes);
    let mut result = Ok(Completeness::Whole);
    while result.is_ok() && json.end().is_err() {
        result = Document(&mut give).deserialize(&mut json);
    }
    match result {
        Err(error) if !stopped => Err(json_problem(&error, place.get().line)),
        other => Ok(other.unwrap_or(Completeness::Whole)),
    }
}

fn json_problem(error: &serde_json::Error, line: u64) -> Problem {
    let (what, column) = json::syntax_error(error);
    if error.line() == 0 || error.is_io() {
        return Problem::at(line, None, what);
    }
    let what = match error.is_eof() {
        true => format!("{what}: the file was cut off"),
        false if what.contains("unicode") => {
            format!("{what}; name the encoding, like --encoding windows-1252")
        }
        false => what,
    };
    Problem::at(error.line() as u64, Some(column), what)
}

/// A reader that counts lines and rejects oversized records. It yields one byte at a time, as the
/// parser requests them, so the position is exact.
struct CountingReader<'a, R> {
    input: R,
    place: &'a Cell<Position>,
}

impl<R: BufRead> Read for CountingReader<'_, R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let (Some(byte), Some(out)) = (self.input.fill_buf()?.first().copied(), out.first_mut())
        else {
            return Ok(0);
        };
        self.input.consume(1);
        *out = byte;
        let Position { mut line, bytes } = self.place.get();
        line += u64::from(byte == b'\n');
        let bytes = bytes + 1;
        self.place.set(Position { line, bytes });
        if bytes > RECORD_BYTES_MAX {
            let what =
                format!("more than {RECORD_BYTES_MAX} bytes, the most that a record may have");
            return Err(io::Error::new(ErrorKind::InvalidData, what));
        }
        Ok(1)
    }
}

/// A visitor for a top-level value: an array, an object with `kvs`, or a single record.
struct Document<'a, F>(&'a mut F);

impl<'de, F: FnMut(Object) -> bool> DeserializeSeed<'de> for Document<'_, F> {
    type Value = Completeness;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Completeness, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de, F: FnMut(Object) -> bool> Visitor<'de> for Document<'_, F> {
    type Value = Completeness;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("records like {\"key\":\"a\",\"value\":\"b\"}, or an array of them")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Completeness, A::Error> {
        while let Some(object) = seq.next_element()? {
            if self.0(object) {
                return Err(A::Error::custom("stopped"));
            }
        }
        Ok(Completeness::Whole)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Completeness, A::Error> {
        let mut object = Object::default();
        let mut is_list = false;
        while let Some(name) = map.next_key::<String>()? {
            if name == "kvs" {
                is_list = true;
                map.next_value_seed(Document(&mut *self.0))?;
            } else {
                object.push::<A::Error>(name, map.next_value()?)?;
            }
        }
        let fields = &object.0;
        let names: Vec<&str> = fields.iter().map(|(name, _)| name.as_str()).collect();
        let has_more = fields
            .iter()
            .any(|(name, value)| name == "more" && value.get() == "true");
        let is_answer = |names: &[&str]| names.iter().all(|name| ETCD_FIELDS.contains(name));
        match (is_list, is_answer(&names)) {
            (true, false) => Err(A::Error::custom(unknown_names_error("fields", &names))),
            (true, true) if has_more => Ok(Completeness::Limited),
            (true, true) => Ok(Completeness::Whole),
            // An `etcdctl` response without any keys.
            (false, true) if names.contains(&"header") => Ok(Completeness::Whole),
            (false, _) => {
                if self.0(object) {
                    Err(A::Error::custom("stopped"))
                } else {
                    Ok(Completeness::Whole)
                }
            }
        }
    }
}
