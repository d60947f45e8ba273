//! Derives extreme requests for every RPC from the shapes of the .proto files.
//!
//! A case makes one field of a request extreme. The other fields get plausible values, chosen by their names,
//! so that the request passes the first checks of its method.

use std::collections::BTreeSet;
use std::fmt;

use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tinykv_env::Prng;
use tinykv_proto::footprint::{FOOTPRINT_BYTES_MAX, measure};
use tinykv_proto::shape::{Field, Kind, Method, Shape};

use super::site::Route;

/// Sizes just below the limits of small messages, of values, and of large messages.
const MESSAGE_BYTES: [usize; 3] = [4_000_000, 8_000_000, 16_000_000];

/// A size just below the limit of texts.
const TEXT_BYTES: usize = 1_000_000;

/// The lengths of lists at which methods have limits of their own.
const COUNTS: [usize; 4] = [1_024, 4_096, 16_384, 131_072];

/// The length of a long key.
const LONG_BYTES: usize = 60_000;

/// Messages that many requests contain, and that the same code handles for all. One request varies each.
const SHARED: [&str; 3] = ["context", "header", "error"];

/// A message with more messages than this holds one of them.
const ALTERNATIVES_MIN: usize = 8;

#[derive(Clone)]
pub(super) struct Case {
    pub(super) method: &'static Method,
    /// The extreme field, after the fields of the messages around it.
    path: Vec<&'static Field>,
    extreme: Extreme,
    seed: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Extreme {
    /// No field is extreme.
    None,
    /// The field has this many bytes.
    Huge(usize),
    /// The list has this many bytes of empty entries.
    Empty(usize),
    /// The list has this many distinct entries, or the most that are decoded.
    Numerous(usize),
    /// The same, and the keys outside the list are long.
    Lopsided(usize),
    /// The same as `Numerous` with equal entries, and the other lists of its message are long too.
    Repetitive(usize),
    /// The list has this many bytes of long entries.
    Long(usize),
}

/// Writes the request of a case.
struct Writer<'a> {
    extreme: Extreme,
    /// The number of entries in the extreme list.
    count: usize,
    route: &'a Route,
    random: Prng,
}

/// The key or text that a field gets: one of this length, which differs for each index.
#[derive(Clone, Copy)]
struct Text {
    index: usize,
    len: usize,
}

/// Returns the cases of all methods.
pub(super) fn all(random: &mut Prng) -> Vec<Case> {
    let (mut cases, mut varied) = (Vec::new(), BTreeSet::new());
    for method in Method::all() {
        let mut extremes = vec![(Vec::new(), Extreme::None)];
        for path in paths(method.request) {
            let names = path.iter().map(|it| it.name);
            let shared = Vec::from_iter(names.skip_while(|it| !SHARED.contains(it)));
            if shared.is_empty() || varied.insert(shared) {
                let field = path.last().expect("a path has a field");
                extremes.extend(extremes_of(field).into_iter().map(|it| (path.clone(), it)));
            }
        }
        cases.extend(extremes.into_iter().map(|(path, extreme)| Case {
            method,
            path,
            extreme,
            seed: random.next_u64(),
        }));
    }
    cases
}

/// Returns the path to each field of a message and of the messages inside it.
fn paths(shape: &'static Shape) -> Vec<Vec<&'static Field>> {
    let mut found = Vec::new();
    for field in shape.fields {
        found.push(vec![field]);
        if let Kind::Message(inner) = field.kind {
            found.extend(
                paths(inner)
                    .into_iter()
                    .map(|it| [vec![field], it].concat()),
            );
        }
    }
    found
}

fn extremes_of(field: &Field) -> Vec<Extreme> {
    let [small, value, large] = MESSAGE_BYTES;
    let mut extremes = Vec::new();
    match (field.kind, field.is_repeated) {
        (Kind::Bytes, false) => extremes.extend(MESSAGE_BYTES.map(Extreme::Huge)),
        (Kind::String, false) => extremes.extend([TEXT_BYTES, large].map(Extreme::Huge)),
        (_, false) => {}
        (Kind::Varint | Kind::Fixed(_), true) => {
            extremes.extend([small, large].map(Extreme::Empty));
            extremes.push(Extreme::Numerous(usize::MAX));
        }
        (_, true) => {
            extremes.extend([small, large].map(Extreme::Empty));
            extremes.extend([small, value].map(Extreme::Long));
            extremes.push(Extreme::Numerous(usize::MAX));
            extremes.extend(COUNTS.map(Extreme::Numerous));
            extremes.extend(COUNTS.map(Extreme::Lopsided));
            extremes.extend(COUNTS.map(Extreme::Repetitive));
        }
    }
    extremes
}

impl Case {
    /// Returns whether the request may split regions, and so leaves a cluster busy for long.
    pub(super) fn splits(&self) -> bool {
        self.method.path.ends_with("/SplitRegion") || self.path.iter().any(|it| it.name == "split")
    }

    /// Returns the encoded request.
    pub(super) fn encode(&self, route: &Route) -> Vec<u8> {
        let write = |count| {
            let mut writer = Writer {
                extreme: self.extreme,
                count,
                route,
                random: Prng::new(self.seed),
            };
            writer.message(self.method.request, &self.path, Text::short(0))
        };
        let (Extreme::Numerous(count) | Extreme::Lopsided(count) | Extreme::Repetitive(count)) =
            self.extreme
        else {
            return write(0);
        };
        // A request that is not decoded does not reach its method, so a sample shows how many entries fit.
        const SAMPLE: usize = 256;
        let [none, some] = [write(0), write(SAMPLE)];
        let footprint = |it: &[u8]| measure(self.method.request, it).expect("a small request");
        let fitting = |limit: usize, none: usize, some: usize| {
            (limit - none) / 20 * 19 / (some - none).div_ceil(SAMPLE).max(1)
        };
        let decoded = fitting(FOOTPRINT_BYTES_MAX, footprint(&none), footprint(&some));
        let bytes_max = MESSAGE_BYTES[if self.method.path.starts_with("/tinykv.placement") {
            0
        } else {
            2
        }];
        write(
            count
                .min(decoded)
                .min(fitting(bytes_max, none.len(), some.len())),
        )
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Vec::from_iter(self.path.iter().map(|it| it.name));
        write!(
            f,
            "{} {} {:?}",
            self.method.path,
            names.join("."),
            self.extreme
        )
    }
}

impl Text {
    fn short(index: usize) -> Text {
        Text { index, len: 0 }
    }
}

impl Writer<'_> {
    /// Encodes a message. If `path` is not empty, it leads to the extreme field.
    fn message(&mut self, shape: &Shape, path: &[&Field], text: Text) -> Vec<u8> {
        let (mut out, focus) = (Vec::new(), path.first().map(|it| it.number));
        let is_message = |it: &&Field| matches!(it.kind, Kind::Message(_));
        let mut others = Vec::from_iter(shape.fields);
        if shape.fields.iter().filter(is_message).count() > ALTERNATIVES_MIN {
            others = Vec::from_iter(self.random.pick(shape.fields).filter(|_| focus.is_none()));
        }
        let is_holder = path.len() == 1;
        for field in others.into_iter().filter(|it| Some(it.number) != focus) {
            let (count, text) = match self.extreme {
                // Each call of a batch needs an id.
                _ if is_holder && field.name == "request_ids" => (self.count, text),
                Extreme::Repetitive(_) if is_holder && field.is_repeated => (self.count, text),
                Extreme::Lopsided(_) if is_holder => (
                    1,
                    Text {
                        len: LONG_BYTES,
                        ..text
                    },
                ),
                _ => (1, text),
            };
            (0..count).for_each(|_| self.plausible(field, text, &mut out));
        }
        match path {
            [] => {}
            [field] => self.extreme(field, &mut out),
            [field, rest @ ..] => {
                let Kind::Message(inner) = field.kind else {
                    unreachable!("a path leads through messages");
                };
                put_delimited(field, &self.message(inner, rest, text), &mut out);
                // The fields of this copy replace those of the first, and its lists are empty.
                if matches!(field.name, "context" | "header") {
                    self.plausible(field, text, &mut out);
                }
            }
        }
        out
    }

    fn extreme(&mut self, field: &Field, out: &mut Vec<u8>) {
        match (self.extreme, field.kind) {
            (Extreme::None, _) => {}
            (Extreme::Huge(len), _) => put_text(field, Text { index: 0, len }, out),
            (Extreme::Empty(bytes), Kind::Varint | Kind::Fixed(_)) => {
                put_delimited(field, &vec![0; bytes], out);
            }
            (Extreme::Empty(bytes), _) => {
                let mut entry = Vec::new();
                put_delimited(field, &[], &mut entry);
                out.extend(entry.repeat(bytes / entry.len()));
            }
            (Extreme::Long(bytes), _) => {
                let len = LONG_BYTES;
                for index in 0..bytes / len {
                    // An entry may have several keys.
                    if out.len() < bytes {
                        self.entry(field, Text { index, len }, out);
                    }
                }
            }
            (Extreme::Repetitive(_), _) => {
                (0..self.count).for_each(|_| self.entry(field, Text::short(0), out));
            }
            (Extreme::Numerous(_) | Extreme::Lopsided(_), _) => {
                (0..self.count).for_each(|index| self.entry(field, Text::short(index), out));
            }
        }
    }

    /// Appends one entry of the extreme list.
    fn entry(&mut self, field: &Field, text: Text, out: &mut Vec<u8>) {
        match field.kind {
            Kind::Varint => put_number(field, text.index as u64, out),
            Kind::Fixed(width) => put_delimited(field, &vec![1; width], out),
            Kind::Bytes | Kind::String => put_text(field, text, out),
            Kind::Message(inner) => put_delimited(field, &self.message(inner, &[], text), out),
        }
    }

    /// Appends a value that a client might send, unless the field is best left out.
    fn plausible(&mut self, field: &Field, text: Text, out: &mut Vec<u8>) {
        let Route {
            context,
            header,
            timestamp,
        } = self.route;
        match (field.name, field.kind) {
            ("context", Kind::Message(_)) => put_delimited(field, &context.encode_to_vec(), out),
            ("header", Kind::Message(_)) => put_delimited(field, &header.encode_to_vec(), out),
            ("error" | "cf" | "end_key" | "command" | "split_key", _) | (_, Kind::Fixed(_)) => {}
            (name, Kind::Varint) => {
                let number = match name {
                    "start_version" | "version" | "max_version" | "lock_ts" | "txn" => *timestamp,
                    "commit_version" => timestamp + 1,
                    "region_id" => context.region_id,
                    "store_id" => context.peer.map_or(0, |it| it.store_id),
                    "limit" | "each_limit" | "count" | "split_count" => i32::MAX as u64,
                    "use_async_commit" | "try_one_pc" | "return_values" => self.random.below(2),
                    "request_ids" => self.random.below(100),
                    _ => return,
                };
                put_number(field, number, out);
            }
            _ => self.entry(field, text, out),
        }
    }
}

fn put_text(field: &Field, Text { index, len }: Text, out: &mut Vec<u8>) {
    // With a zero byte it names no file and no host, so no process goes there.
    let is_location = ["url", "address", "placement"]
        .iter()
        .any(|it| field.name.contains(it));
    let mut text = format!("{}{index:07}", if is_location { '\0' } else { 'k' }).into_bytes();
    text.extend(vec![b'k'; len.saturating_sub(text.len())]);
    put_delimited(field, &text, out);
}

fn put_delimited(field: &Field, contents: &[u8], out: &mut Vec<u8>) {
    encode_key(field.number, WireType::LengthDelimited, out);
    encode_varint(contents.len() as u64, out);
    out.extend_from_slice(contents);
}

fn put_number(field: &Field, number: u64, out: &mut Vec<u8>) {
    encode_key(field.number, WireType::Varint, out);
    encode_varint(number, out);
}
