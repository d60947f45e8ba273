//! Turns chunks into a tree, in bounded steps.
//!
//! Inserting elements in a random order would write a page for each. Every section of the tree is therefore
//! sorted first, and written from left to right. The hashed section comes first, which removes repeated
//! members. The *index*, which is the section of scores or expiries, is then derived from it.
//!
//! ```text
//! builder = kind expiry phase received size is_indexed generation next tree{5} (start len)*
//! tree    = generation len payload
//! ```

use std::ops::Range;

use bytes::Bytes;
use tinykv_command::effects::Generation;
use tinykv_command::value::{Collection, CollectionKind, PlacementTime, StoredValue};

use super::runs::{Allowance, Runs};
use super::{DraftId, GENERATIONS};
use crate::collections::hash::{Hash, stored_field};
use crate::collections::sorted_set::{SortedSet, stored_score, to_ordered};
use crate::collections::stream::Stream;
use crate::collections::{HASHED_PREFIX_LEN, hashed_name, numbered_name};
use crate::context::Context;
use crate::failure::{Outcome, ensure};
use crate::portable::load::put_in_stream;
use crate::portable::validator::TOO_LARGE;
use crate::portable::{Chunk, Element};
use crate::state::{Key, Value};
use crate::tree::{COLLECTION_BYTES_MAX, Direction, OwnedEntry, Tree};
use crate::varint;

/// The number of pages whose size a step processes.
const STEP_PAGES: usize = 256;

/// The kind of all trees until one is published. Only a stream's head may have no entries.
const UNPUBLISHED: CollectionKind = CollectionKind::Stream;

/// The progress of an open draft.
pub(super) struct Builder {
    kind: CollectionKind,
    /// The key's expiry, as the first chunk has it.
    pub(super) expires_at: Option<PlacementTime>,
    phase: Phase,
    /// The number of elements so far, including repeated and expired ones.
    received: u64,
    /// The sum of their [`Element::stored_size_min`].
    size: u64,
    /// Whether any of them has a score or an expiry.
    is_indexed: bool,
    /// The last generation that a tree has taken.
    generation: Generation,
    /// The next run of `input` to merge, or the next position of `tree` to index.
    next: u64,
    /// The finished part of the collection.
    tree: Tree,
    /// The runs that the current pass merges.
    input: Runs,
    /// The runs for the next pass.
    output: Runs,
    /// The remaining positions of the runs that are being merged.
    unread: Vec<Range<u64>>,
}

/// The phases in their order, with their stored numbers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Receiving = 0,
    SortingMembers = 1,
    Indexing = 2,
    SortingIndex = 3,
    Complete = 4,
}

impl Builder {
    pub(super) fn new(cx: &mut Context<'_>, id: DraftId, first: &Chunk) -> Builder {
        let mut generation = Generation(id.0);
        Builder {
            kind: first.kind,
            expires_at: first.expires_at,
            phase: Phase::Receiving,
            received: 0,
            size: 0,
            is_indexed: false,
            next: 0,
            tree: new_tree(cx, &mut generation),
            input: new_runs(cx, &mut generation),
            output: new_runs(cx, &mut generation),
            generation,
            unread: Vec::new(),
        }
    }

    /// Adds those elements of a chunk that are new.
    pub(super) fn receive(&mut self, cx: &mut Context<'_>, chunk: &Chunk) -> Outcome<()> {
        ensure(
            chunk.kind == self.kind && chunk.offset <= self.received,
            "an earlier part of the collection is missing; start again",
        )?;
        if self.phase != Phase::Receiving || chunk.end() < self.received {
            return Ok(());
        }
        let new = &chunk.elements[(self.received - chunk.offset) as usize..];
        self.size += new.iter().map(Element::stored_size_min).sum::<u64>();
        ensure(self.size <= COLLECTION_BYTES_MAX, TOO_LARGE)?;
        self.is_indexed |= new.iter().any(|it| {
            matches!(
                it,
                Element::Scored { .. }
                    | Element::Field {
                        expires_at: Some(_),
                        ..
                    }
            )
        });
        let live = new
            .iter()
            .zip(self.received..)
            .filter(|(it, _)| !it.is_expired(cx.state.now));
        let entries: Vec<_> = live
            .filter_map(|(it, offset)| entry_of(it, offset))
            .collect();
        let next_phase = match self.kind {
            CollectionKind::List => {
                self.tree.append(cx, &entries)?;
                Phase::Complete
            }
            CollectionKind::Stream => {
                let mut stream = Stream(self.tree.clone());
                new.iter()
                    .try_for_each(|it| put_in_stream(cx, &mut stream, it))?;
                self.tree = stream.0;
                Phase::Complete
            }
            _ => {
                self.output.push(cx, entries)?;
                Phase::SortingMembers
            }
        };
        self.received = chunk.end();
        if chunk.is_last {
            self.phase = next_phase;
        }
        Ok(())
    }

    /// Does one step's share of the sorting. Returns whether the tree is complete.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>) -> Outcome<bool> {
        let mut allowance = Allowance(STEP_PAGES * cx.state.page_bytes);
        while allowance.0 > 0 {
            match self.phase {
                Phase::Receiving | Phase::Complete => break,
                Phase::Indexing => self.index(cx, &mut allowance)?,
                _ if self.unread.is_empty() && self.next >= self.input.count() => self.end_pass(cx),
                Phase::SortingMembers | Phase::SortingIndex => self.merge(cx, &mut allowance)?,
            }
        }
        Ok(self.phase == Phase::Complete)
    }

    /// Returns the stored head of the complete tree, or `None` if it stands for a missing key.
    pub(super) fn into_head(self, cx: &mut Context<'_>) -> Outcome<Option<Bytes>> {
        let mut tree = self.tree;
        (tree.collection.kind, tree.expires_at) = (self.kind, self.expires_at);
        tree.revision = cx.state.random.bits();
        if self.kind == CollectionKind::Hash {
            tree = Hash::from_entries(cx, tree, self.received)?.0;
        }
        Ok((!tree.is_absent()).then(|| tree.encode().encode()))
    }

    pub(super) fn encode(&self) -> Bytes {
        let numbers = [
            self.kind as u64,
            self.expires_at.map_or(0, |time| time.0),
            self.phase as u64,
            self.received,
            self.size,
            self.is_indexed.into(),
            self.generation.0,
            self.next,
        ];
        let mut out = varint::join(&numbers, &[]);
        let runs = [&self.input, &self.output].map(|it| [&it.entries, &it.starts]);
        for tree in [&self.tree].iter().chain(runs.as_flattened()) {
            let (generation, payload) = (tree.collection.generation.0, tree.encode().payload);
            out.extend(varint::join(&[generation, payload.len() as u64], &payload));
        }
        for positions in &self.unread {
            varint::put(&mut out, positions.start);
            varint::put(&mut out, positions.end - positions.start);
        }
        out.into()
    }

    /// Decodes a builder. Returns `None` if it is malformed.
    pub(super) fn decode(cx: &mut Context<'_>, mut stored: &[u8]) -> Option<Builder> {
        use Phase::{Complete, Indexing, Receiving, SortingIndex, SortingMembers};
        let phases = [Receiving, SortingMembers, Indexing, SortingIndex, Complete];
        let [kind, expiry, phase, received] = varint::take_array(&mut stored)?;
        let [size, is_indexed, generation, next] = varint::take_array(&mut stored)?;
        let mut tree = || take_tree(cx, &mut stored);
        let mut builder = Builder {
            kind: *CollectionKind::ALL.get(usize::try_from(kind).ok()?)?,
            expires_at: (expiry > 0).then_some(PlacementTime(expiry)),
            phase: *phases.get(usize::try_from(phase).ok()?)?,
            received,
            size,
            is_indexed: is_indexed > 0,
            generation: Generation(generation),
            next,
            tree: tree()?,
            input: Runs {
                entries: tree()?,
                starts: tree()?,
            },
            output: Runs {
                entries: tree()?,
                starts: tree()?,
            },
            unread: Vec::new(),
        };
        while !stored.is_empty() {
            let [start, len] = varint::take_array(&mut stored)?;
            builder.unread.push(start..start.checked_add(len)?);
        }
        Some(builder)
    }

    /// Continues a pass. The last pass over the index appends to the tree.
    fn merge(&mut self, cx: &mut Context<'_>, allowance: &mut Allowance) -> Outcome<()> {
        // A step reads a leaf of each run: with pages of 1 KiB, about as much as it writes.
        let fan_in = (cx.state.page_bytes as u64 / 4).max(4);
        if self.unread.is_empty() {
            let end = self.input.count().min(self.next + fan_in);
            for run in std::mem::replace(&mut self.next, end)..end {
                self.unread.push(self.input.positions(cx, run)?);
            }
        }
        let entries = self.input.merge(cx, &mut self.unread, allowance)?;
        if self.phase == Phase::SortingIndex && self.input.count() <= fan_in {
            self.tree.append(cx, &entries)
        } else {
            self.output.push(cx, entries)
        }
    }

    /// Begins another pass over the output, or the next phase if the section is sorted.
    fn end_pass(&mut self, cx: &mut Context<'_>) {
        let output = std::mem::replace(&mut self.output, new_runs(cx, &mut self.generation));
        self.next = 0;
        match (self.phase, output.count()) {
            (Phase::SortingMembers, 0 | 1) if self.is_indexed => {
                (self.tree, self.phase) = (output.entries, Phase::Indexing)
            }
            (Phase::SortingMembers, 0 | 1) => {
                (self.tree, self.phase) = (output.entries, Phase::Complete)
            }
            (_, 0) => self.phase = Phase::Complete,
            _ => self.input = output,
        }
    }

    /// Adds a run with the index entries of the next members.
    fn index(&mut self, cx: &mut Context<'_>, allowance: &mut Allowance) -> Outcome<()> {
        let (hash, set) = (Hash(self.tree.clone()), SortedSet(self.tree.clone()));
        let (rest, mut entries) = (self.next..self.tree.len(), Vec::new());
        self.tree
            .visit(cx, rest, Direction::Forward, &mut |cx, _, entry| {
                let number = match self.kind {
                    CollectionKind::Hash => hash.header(cx, entry)?.expires_at.map(|it| it.0),
                    _ => Some(to_ordered(set.score_of(cx, entry)?)),
                };
                if let Some(number) = number {
                    let member = self.tree.read(cx, entry.name, HASHED_PREFIX_LEN)?;
                    entries.push((numbered_name(number, &member).into(), Bytes::new()));
                }
                self.next += 1;
                allowance.spend(entry.name.len);
                Ok(allowance.0 > 0)
            })?;
        self.output.push(cx, entries)?;
        if self.next >= self.tree.len() {
            self.phase = Phase::SortingIndex;
            self.end_pass(cx);
        }
        Ok(())
    }
}

/// Returns the entry of a list's item or of a hashed section, or `None` for an element of a stream.
fn entry_of(element: &Element, offset: u64) -> Option<OwnedEntry> {
    let (member, value) = match element {
        Element::Item(item) => return Some((Bytes::new(), item.clone())),
        Element::Member(member) => (member, Vec::new()),
        Element::Scored { member, score } => (member, stored_score(*score)),
        Element::Field {
            name,
            value,
            expires_at,
        } => (name, stored_field(offset, *expires_at, value)),
        _ => return None,
    };
    Some((hashed_name(member).into(), value.into()))
}

fn new_runs(cx: &mut Context<'_>, last: &mut Generation) -> Runs {
    Runs {
        entries: new_tree(cx, last),
        starts: new_tree(cx, last),
    }
}

/// Creates a tree with the generation after `last`.
fn new_tree(cx: &mut Context<'_>, last: &mut Generation) -> Tree {
    assert!(
        last.0 % GENERATIONS < GENERATIONS - 1,
        "a section takes at most 16 passes"
    );
    last.0 += 1;
    let key = key_of(cx, *last);
    let mut tree = Tree::new(cx, key, UNPUBLISHED);
    tree.collection.generation = *last;
    tree
}

fn take_tree(cx: &mut Context<'_>, input: &mut &[u8]) -> Option<Tree> {
    let [generation, len] = varint::take_array(input)?;
    let generation = Generation(generation);
    let head = StoredValue {
        collection: Some(Collection {
            kind: UNPUBLISHED,
            generation,
            empty_at: None,
        }),
        paged: None,
        expires_at: None,
        payload: Bytes::copy_from_slice(varint::take_bytes(input, len)?),
    };
    Tree::decode(key_of(cx, generation), &head)
}

/// Returns a key that stands for a generation. A workspace reads one generation of each key, and returns the
/// pages only of changed keys.
fn key_of(cx: &mut Context<'_>, generation: Generation) -> Key {
    let (key, _) = cx.state.touch(&varint::join(&[generation.0], &[]).into());
    cx.state.change_value(key, Value::Missing);
    key
}
