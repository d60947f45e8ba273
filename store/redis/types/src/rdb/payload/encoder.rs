//! Writes the payload of a collection, element by element.

use bytes::Bytes;
use tinykv_command::value::{CollectionKind, PlacementTime};

use super::stream::StreamEncoder;
use super::{LengthForm, REDIS_6_VERSION, put_number, put_string, seal};
use crate::portable::Element;
use crate::rdb::{REDIS_7_4_VERSION, VALKEY_VERSION, tag};

/// The server for which a payload is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Redis 5 and 6. A stream loses the counters that they lack. They refuse a hash with field expiry.
    Redis6,
    /// Redis from 7.0 and Valkey. Only Redis from 7.4 accepts a hash with field expiry.
    Redis74,
    /// Valkey from 9.0, which has its own encoding of field expiry.
    Valkey9,
}

/// A payload that is being written.
pub struct Encoder {
    kind: CollectionKind,
    /// The number of elements.
    count: u64,
    /// The encoded elements, without expiries; empty for a stream.
    body: Vec<u8>,
    /// The end in `body` and the expiry of each field.
    fields: Vec<(usize, Option<PlacementTime>)>,
    stream: StreamEncoder,
}

impl Encoder {
    /// Begins a collection.
    pub fn new(kind: CollectionKind) -> Encoder {
        Encoder {
            kind,
            count: 0,
            body: Vec::new(),
            fields: Vec::new(),
            stream: StreamEncoder::default(),
        }
    }

    /// Chooses the form of lengths in a stream, before its first element.
    pub fn with_length_form(mut self, form: LengthForm) -> Encoder {
        self.stream.length_form = form;
        self
    }

    /// Adds the next element. The elements must be such as pass a [`Validator`](crate::portable::Validator).
    pub fn push(&mut self, element: &Element) {
        self.count += 1;
        match element {
            Element::Item(only) | Element::Member(only) => put_string(&mut self.body, only),
            Element::Scored { member, score } => {
                put_string(&mut self.body, member);
                self.body.extend(score.to_le_bytes());
            }
            Element::Field {
                name,
                value,
                expires_at,
            } => {
                put_string(&mut self.body, name);
                put_string(&mut self.body, value);
                self.fields.push((self.body.len(), *expires_at));
            }
            _ => self.stream.push(element),
        }
    }

    /// Returns whether no element was added. No server accepts such a payload.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the approximate length of the payload so far.
    pub fn size(&self) -> usize {
        self.body.len() + self.stream.size()
    }

    /// Returns the payload.
    pub fn finish(mut self, dialect: Dialect) -> Bytes {
        let earliest = self.fields.iter().filter_map(|it| it.1).min();
        let mut header = vec![match (self.kind, earliest) {
            (CollectionKind::List, _) => tag::LIST,
            (CollectionKind::Set, _) => tag::SET,
            (CollectionKind::SortedSet, _) => tag::SORTED_SET,
            (CollectionKind::Hash, None) => tag::HASH,
            (CollectionKind::Hash, Some(_)) if dialect == Dialect::Valkey9 => {
                return self.valkey_hash();
            }
            (CollectionKind::Hash, Some(earliest)) => return self.redis_hash(earliest),
            (CollectionKind::Stream, _) => return self.stream.finish(dialect),
        }];
        put_number(&mut header, self.count);
        self.body.splice(..0, header);
        seal(self.body, REDIS_6_VERSION)
    }

    fn redis_hash(&self, earliest: PlacementTime) -> Bytes {
        let (mut out, mut start) = (vec![tag::EXPIRING_HASH], 0);
        out.extend(earliest.0.to_le_bytes());
        put_number(&mut out, self.count);
        for &(end, expires_at) in &self.fields {
            put_number(
                &mut out,
                expires_at.map_or(0, |it| (it.0 - earliest.0).saturating_add(1)),
            );
            out.extend_from_slice(&self.body[start..end]);
            start = end;
        }
        seal(out, REDIS_7_4_VERSION)
    }

    fn valkey_hash(&self) -> Bytes {
        let (mut out, mut start) = (vec![tag::VALKEY_EXPIRING_HASH], 0);
        put_number(&mut out, self.count);
        for &(end, expires_at) in &self.fields {
            out.extend_from_slice(&self.body[start..end]);
            out.extend(expires_at.map_or(u64::MAX, |it| it.0).to_le_bytes());
            start = end;
        }
        seal(out, VALKEY_VERSION)
    }
}
