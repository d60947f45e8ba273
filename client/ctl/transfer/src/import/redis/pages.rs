//! Reads the elements of a collection page by page. The pages of a stream hold only its entries.

use bytes::Bytes;
use tinykv_command::value::{CollectionKind, PlacementTime};
use tinykv_console::failure::Failure;
use tinykv_types::portable::{Element, EntryId};

use crate::redis::connection::{Connection, Reply, unexpected_reply};

/// Maximum number of elements to ask for at once.
pub(super) const PAGE_ELEMENTS: usize = 512;

/// The size that a page should not exceed, judging by the previous one.
pub(super) const PAGE_BYTES: usize = 1 << 20;

/// The receiver of pages.
pub(super) type PageSink<'a> = &'a mut dyn FnMut(Vec<Element>) -> Result<(), Failure>;

/// A position in a collection.
pub(super) struct Pages {
    key: Bytes,
    kind: CollectionKind,
    /// The number of elements read so far.
    rank: usize,
    /// The cursor of a set or a hash, or the next id of a stream.
    cursor: String,
    /// The number of elements to ask for next.
    count: usize,
    pub(super) is_over: bool,
}

impl Pages {
    pub(super) fn new(key: Bytes, kind: CollectionKind, count: usize) -> Pages {
        Pages {
            key,
            kind,
            rank: 0,
            cursor: "0".to_owned(),
            count,
            is_over: false,
        }
    }

    pub(super) fn read_all(
        mut self,
        connection: &mut Connection,
        pass: PageSink<'_>,
    ) -> Result<(), Failure> {
        while !self.is_over {
            self.request(connection);
            let mut elements = self.on_reply(connection.receive()?)?;
            request_expiries(connection, &self.key, &elements);
            receive_expiries(connection, &mut elements)?;
            pass(elements)?;
        }
        Ok(())
    }

    /// Queues the command for the next page.
    pub(super) fn request(&self, connection: &mut Connection) {
        let numbers = [self.rank, self.rank + self.count - 1, self.count].map(|it| it.to_string());
        let [first, last, count] = numbers.each_ref().map(String::as_bytes);
        let (key, cursor) = (&self.key[..], self.cursor.as_bytes());
        match self.kind {
            CollectionKind::List => connection.send(&[b"LRANGE", key, first, last]),
            CollectionKind::Set => connection.send(&[b"SSCAN", key, cursor, b"COUNT", count]),
            CollectionKind::Hash => connection.send(&[b"HSCAN", key, cursor, b"COUNT", count]),
            CollectionKind::SortedSet => {
                connection.send(&[b"ZRANGE", key, first, last, b"WITHSCORES"])
            }
            CollectionKind::Stream => {
                connection.send(&[b"XRANGE", key, cursor, b"+", b"COUNT", count])
            }
        }
    }

    /// Returns the elements of a page, and advances past them.
    pub(super) fn on_reply(&mut self, mut reply: Reply) -> Result<Vec<Element>, Failure> {
        let is_scan = matches!(self.kind, CollectionKind::Set | CollectionKind::Hash);
        if is_scan {
            let [cursor, page] = reply.tuple()?;
            (self.cursor, reply) = (cursor.text()?, page);
        }
        let (mut items, mut elements) = (reply.array()?.into_iter(), Vec::new());
        while let Some(item) = items.next() {
            let mut second = || items.next().ok_or_else(unexpected_reply);
            elements.push(match self.kind {
                CollectionKind::List => Element::Item(item.bytes()?),
                CollectionKind::Set => Element::Member(item.bytes()?),
                CollectionKind::Hash => Element::Field {
                    name: item.bytes()?,
                    value: second()?.bytes()?,
                    expires_at: None,
                },
                CollectionKind::SortedSet => Element::Scored {
                    member: item.bytes()?,
                    score: second()?.number()?,
                },
                CollectionKind::Stream => {
                    let [id, words] = item.tuple()?;
                    Element::Entry {
                        id: parse_entry_id(id)?,
                        words: words.strings()?,
                    }
                }
            });
        }
        self.rank += elements.len();
        self.is_over = if is_scan {
            self.cursor == "0"
        } else {
            elements.len() < self.count
        };
        if let Some(Element::Entry { id, .. }) = elements.last() {
            match id.successor() {
                Some(next) => self.cursor = next.to_string(),
                None => self.is_over = true,
            }
        }
        let largest = elements.iter().map(Element::size).max().unwrap_or(1);
        self.count = (PAGE_BYTES / largest).clamp(1, PAGE_ELEMENTS.min(8 * self.count));
        Ok(elements)
    }
}

/// Queues the command for the expiries of the elements, if they can have any.
pub(super) fn request_expiries(connection: &mut Connection, key: &[u8], elements: &[Element]) {
    if may_expire(connection, elements) {
        let count = elements.len().to_string();
        let mut words: Vec<&[u8]> = vec![b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
        for element in elements {
            if let Element::Field { name, .. } = element {
                words.push(name);
            }
        }
        connection.send(&words);
    }
}

/// Sets the expiries that [`request_expiries`] has asked for.
pub(super) fn receive_expiries(
    connection: &mut Connection,
    elements: &mut [Element],
) -> Result<(), Failure> {
    if may_expire(connection, elements) {
        for (element, time) in elements.iter_mut().zip(connection.receive()?.array()?) {
            if let Element::Field { expires_at, .. } = element {
                // A field that is gone by now has -2, and counts as expired.
                let ms: i64 = time.number()?;
                *expires_at = (ms != -1).then(|| PlacementTime(ms.max(1).unsigned_abs()));
            }
        }
    }
    Ok(())
}

pub(super) fn parse_entry_id(reply: Reply) -> Result<EntryId, Failure> {
    EntryId::parse(&reply.text()?).ok_or_else(unexpected_reply)
}

fn may_expire(connection: &Connection, elements: &[Element]) -> bool {
    connection.has_field_expiry && matches!(elements.first(), Some(Element::Field { .. }))
}
