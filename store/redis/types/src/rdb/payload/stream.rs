//! Writes a stream, in the layout that [`crate::rdb::stream`] reads.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tinykv_command::value::PlacementTime;

use super::{Dialect, REDIS_6_VERSION, REDIS_7_VERSION, put_number, put_string, seal};
use crate::collections::stream::Id;
use crate::portable::Element;
use crate::rdb::packed::{LengthForm, Listpack};
use crate::rdb::stream::SAME_FIELDS;
use crate::rdb::tag;

/// A node ends with the entry that reaches either limit. These are Redis's defaults.
const NODE_ENTRIES: i64 = 100;
const NODE_BYTES: usize = 4096;

/// A stream that is being written.
#[derive(Default)]
pub(super) struct StreamEncoder {
    pub(super) length_form: LengthForm,
    /// The complete nodes, encoded.
    nodes: Vec<u8>,
    node_count: u64,
    /// The node that takes the next entry.
    open: Option<Node>,
    len: u64,
    first_id: Option<Id>,
    last_id: Id,
    max_deleted_id: Id,
    entries_added: u64,
    groups: BTreeMap<Bytes, Group>,
    /// The total size of the elements other than entries.
    other_bytes: usize,
}

struct Node {
    /// The id and the fields of the first entry.
    base: Id,
    fields: Vec<Bytes>,
    count: i64,
    entries: Listpack,
}

#[derive(Default)]
struct Group {
    last_id: Id,
    entries_read: Option<u64>,
    /// The time of the last delivery, and the number of deliveries.
    pending: BTreeMap<Id, (PlacementTime, u64)>,
    consumers: BTreeMap<Bytes, Consumer>,
}

#[derive(Default)]
struct Consumer {
    seen_at: PlacementTime,
    pending: BTreeSet<Id>,
}

impl StreamEncoder {
    pub(super) fn size(&self) -> usize {
        self.nodes.len() + self.other_bytes
    }

    pub(super) fn push(&mut self, element: &Element) {
        match element {
            Element::Entry { id, words } => return self.push_entry(id.0, words),
            Element::Stream {
                last_id,
                max_deleted_id,
                entries_added,
            } => {
                (self.last_id, self.max_deleted_id) = (last_id.0, max_deleted_id.0);
                self.entries_added = *entries_added;
            }
            Element::Group {
                name,
                last_id,
                entries_read,
            } => {
                let group = self.group(name);
                (group.last_id, group.entries_read) = (last_id.0, *entries_read);
            }
            Element::Consumer {
                group,
                name,
                seen_at,
            } => self.group(group).consumer(name).seen_at = *seen_at,
            Element::Pending {
                group,
                id,
                consumer,
                delivered_at,
                deliveries,
            } => {
                let group = self.group(group);
                if group
                    .pending
                    .insert(id.0, (*delivered_at, *deliveries))
                    .is_none()
                {
                    group.consumer(consumer).pending.insert(id.0);
                }
            }
            _ => unreachable!("the encoder handles the elements of other types"),
        }
        self.other_bytes += element.size();
    }

    pub(super) fn finish(mut self, dialect: Dialect) -> Bytes {
        self.close_node();
        let (tag, version) = match dialect {
            Dialect::Redis6 => (tag::STREAM_1, REDIS_6_VERSION),
            Dialect::Redis74 | Dialect::Valkey9 => (tag::STREAM_2, REDIS_7_VERSION),
        };
        let (mut header, mut out) = (vec![tag], self.nodes);
        put_number(&mut header, self.node_count);
        out.splice(..0, header);
        put_number(&mut out, self.len);
        put_id(&mut out, self.last_id);
        if tag == tag::STREAM_2 {
            put_id(&mut out, self.first_id.unwrap_or_default());
            put_id(&mut out, self.max_deleted_id);
            put_number(&mut out, self.entries_added);
        }
        put_number(&mut out, self.groups.len() as u64);
        for (name, group) in &self.groups {
            put_string(&mut out, name);
            put_id(&mut out, group.last_id);
            if tag == tag::STREAM_2 {
                put_number(&mut out, group.entries_read.unwrap_or(u64::MAX));
            }
            group.put_members(&mut out);
        }
        seal(out, version)
    }

    fn group(&mut self, name: &Bytes) -> &mut Group {
        self.groups.entry(name.clone()).or_default()
    }

    fn push_entry(&mut self, id: Id, words: &[Bytes]) {
        self.len += 1;
        self.first_id.get_or_insert(id);
        let fields = || words.iter().step_by(2);
        let node = self.open.get_or_insert_with(|| Node {
            base: id,
            fields: fields().cloned().collect(),
            count: 0,
            entries: Listpack::new(self.length_form),
        });
        let (has_same_fields, pairs) = (fields().eq(&node.fields), words.len() as i64 / 2);
        let out = &mut node.entries;
        out.push_integer(if has_same_fields { SAME_FIELDS } else { 0 });
        out.push_integer(id.ms().wrapping_sub(node.base.ms()).cast_signed());
        out.push_integer(
            id.sequence()
                .wrapping_sub(node.base.sequence())
                .cast_signed(),
        );
        if has_same_fields {
            words
                .iter()
                .skip(1)
                .step_by(2)
                .for_each(|it| out.push_string(it));
            out.push_integer(3 + pairs);
        } else {
            out.push_integer(pairs);
            words.iter().for_each(|it| out.push_string(it));
            out.push_integer(4 + 2 * pairs);
        }
        node.count += 1;
        if node.count >= NODE_ENTRIES || out.size() >= NODE_BYTES {
            self.close_node();
        }
    }

    fn close_node(&mut self) {
        let Some(node) = self.open.take() else {
            return;
        };
        let mut header = Listpack::new(self.length_form);
        for number in [node.count, 0, node.fields.len() as i64] {
            header.push_integer(number);
        }
        node.fields.iter().for_each(|it| header.push_string(it));
        header.push_integer(0);
        put_string(&mut self.nodes, &node.base.0.to_be_bytes());
        put_string(&mut self.nodes, &header.finish(&node.entries));
        self.node_count += 1;
    }
}

impl Group {
    fn consumer(&mut self, name: &Bytes) -> &mut Consumer {
        self.consumers.entry(name.clone()).or_default()
    }

    /// Appends the pending entries and the consumers.
    fn put_members(&self, out: &mut Vec<u8>) {
        put_number(out, self.pending.len() as u64);
        for (id, (delivered_at, deliveries)) in &self.pending {
            out.extend(id.0.to_be_bytes());
            out.extend(delivered_at.0.to_le_bytes());
            put_number(out, *deliveries);
        }
        put_number(out, self.consumers.len() as u64);
        for (name, consumer) in &self.consumers {
            put_string(out, name);
            out.extend(consumer.seen_at.0.to_le_bytes());
            put_number(out, consumer.pending.len() as u64);
            out.extend(consumer.pending.iter().flat_map(|id| id.0.to_be_bytes()));
        }
    }
}

fn put_id(out: &mut Vec<u8>, id: Id) {
    put_number(out, id.ms());
    put_number(out, id.sequence());
}
