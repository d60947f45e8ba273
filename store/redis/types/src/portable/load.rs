//! Compares a chunk with a key, or writes it there. Both look elements up one by one, so neither depends on
//! the order in which another release has dumped a set or a hash.

use bytes::Bytes;
use tinykv_command::value::CollectionKind;

use super::{Answer, Chunk, Element, dump};
use crate::collections::hash::{Columns, Hash};
use crate::collections::list::List;
use crate::collections::set::Set;
use crate::collections::sorted_set::SortedSet;
use crate::collections::stream::groups::Group;
use crate::collections::stream::{History, Stream};
use crate::context::Context;
use crate::failure::{Outcome, ensure, error};
use crate::tree::Direction;

const CHANGED_ERROR: &str =
    "the collection changed between two of its parts; stop its clients, and start again";
pub(super) const NO_OWNER: &str =
    "a consumer or a pending entry comes before its group or its consumer";

/// The treatment of an existing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnConflict {
    /// The collection replaces the key's value.
    Replace,
    /// The key keeps its value.
    Keep,
}

/// A collection of any type.
enum Target {
    List(List),
    Set(Set),
    Hash(Hash),
    SortedSet(SortedSet),
    Stream(Stream),
}

pub(super) fn compare(cx: &mut Context<'_>, word: &Bytes, chunk: &Chunk) -> Outcome<Answer> {
    let key = cx.key(word)?;
    if !cx.exists(key)? {
        return Ok(Answer::Absent);
    }
    if cx.kind(key)? != Some(chunk.kind) || cx.expiry(key)? != chunk.expires_at {
        return Ok(Answer::Different);
    }
    let (target, at) = (Target::open(cx, word, chunk.kind)?, cx.now());
    for (position, element) in (chunk.offset..chunk.end()).zip(&chunk.elements) {
        if !element.is_expired(at) && target.find(cx, position, element)?.as_ref() != Some(element)
        {
            return Ok(Answer::Different);
        }
    }
    Ok(Answer::Contained {
        len: target.len(cx)?,
        at,
    })
}

pub(crate) fn load(
    cx: &mut Context<'_>,
    word: &Bytes,
    chunk: &Chunk,
    existing: OnConflict,
) -> Outcome<Answer> {
    let (key, now) = (cx.key(word)?, cx.now());
    match existing {
        _ if chunk.expires_at.is_some_and(|time| time <= now) => return Ok(Answer::Loaded),
        OnConflict::Keep if chunk.offset == 0 && cx.exists(key)? => return Ok(Answer::Different),
        _ if chunk.offset == 0 => drop(cx.delete(key)?),
        _ => {}
    }
    let is_new = !cx.exists(key)?;
    ensure(is_new || cx.kind(key)? == Some(chunk.kind), CHANGED_ERROR)?;
    let mut target = Target::open(cx, word, chunk.kind)?;
    // The fields of a hash's earlier chunks may have expired.
    if chunk.offset > 0 && chunk.kind != CollectionKind::Hash {
        ensure(!is_new && target.len(cx)? >= chunk.offset, CHANGED_ERROR)?;
    }
    for (position, element) in (chunk.offset..chunk.end()).zip(&chunk.elements) {
        let is_kept = existing == OnConflict::Keep
            && !is_new
            && chunk.kind != CollectionKind::List
            && target.find(cx, position, element)?.is_some();
        if !is_kept && !element.is_expired(now) {
            target.put(cx, position, element)?;
        }
    }
    target.save(cx)?;
    if is_new && chunk.expires_at.is_some() {
        cx.set_expiry(key, chunk.expires_at)?;
    }
    Ok(Answer::Loaded)
}

impl Target {
    fn open(cx: &mut Context<'_>, word: &Bytes, kind: CollectionKind) -> Outcome<Target> {
        match kind {
            CollectionKind::List => List::open(cx, word).map(Target::List),
            CollectionKind::Set => Set::open(cx, word).map(Target::Set),
            CollectionKind::Hash => Hash::open(cx, word).map(Target::Hash),
            CollectionKind::SortedSet => SortedSet::open(cx, word).map(Target::SortedSet),
            CollectionKind::Stream => Stream::open(cx, word).map(Target::Stream),
        }
    }

    fn save(self, cx: &mut Context<'_>) -> Outcome<()> {
        match self {
            Target::List(list) => list.save(cx),
            Target::Set(set) => set.save(cx),
            Target::Hash(hash) => hash.save(cx),
            Target::SortedSet(set) => set.save(cx),
            Target::Stream(stream) => stream.save(cx),
        }
    }

    /// Returns the number of live elements.
    fn len(&self, cx: &mut Context<'_>) -> Outcome<u64> {
        match self {
            Target::List(list) => Ok(list.len()),
            Target::Set(set) => Ok(set.len()),
            Target::Hash(hash) => hash.len(cx),
            Target::SortedSet(set) => Ok(set.len()),
            Target::Stream(stream) => dump::stream_len(cx, stream),
        }
    }

    /// Returns the stored element with the same name, or for a list the one at `position`.
    fn find(
        &self,
        cx: &mut Context<'_>,
        position: u64,
        like: &Element,
    ) -> Outcome<Option<Element>> {
        Ok(match (self, like) {
            (Target::List(list), _) => item_at(cx, list, position)?.map(Element::Item),
            (Target::Set(set), Element::Member(member)) => {
                set.contains(cx, member)?.then(|| like.clone())
            }
            (Target::Hash(hash), Element::Field { name, .. }) => {
                let field = hash.get(cx, name, Columns::Both)?;
                field.map(|it| Element::Field {
                    name: it.name,
                    value: it.value,
                    expires_at: it.header.expires_at,
                })
            }
            (Target::SortedSet(set), Element::Scored { member, .. }) => {
                set.score(cx, member)?.map(|score| Element::Scored {
                    member: member.clone(),
                    score,
                })
            }
            (Target::Stream(stream), _) => find_in_stream(cx, stream, like)?,
            _ => None,
        })
    }

    /// Adds or replaces an element. A repetition changes nothing.
    fn put(&mut self, cx: &mut Context<'_>, position: u64, element: &Element) -> Outcome<()> {
        match (self, element) {
            (Target::List(list), Element::Item(item)) => match item_at(cx, list, position)? {
                Some(stored) => ensure(stored == item, CHANGED_ERROR),
                None => list.insert(cx, position, item),
            },
            (Target::Set(set), Element::Member(member)) => set.insert(cx, member).map(drop),
            (
                Target::Hash(hash),
                Element::Field {
                    name,
                    value,
                    expires_at,
                },
            ) => hash.insert(cx, name, value, *expires_at).map(drop),
            (Target::SortedSet(set), Element::Scored { member, score }) => {
                set.insert(cx, member, *score)
            }
            (Target::Stream(stream), _) => put_in_stream(cx, stream, element),
            _ => unreachable!("a decoded chunk has only elements of its kind"),
        }
    }
}

fn item_at(cx: &mut Context<'_>, list: &List, position: u64) -> Outcome<Option<Bytes>> {
    let range = Direction::Forward.window(0..list.len(), position, 1);
    Ok(list.range(cx, range, Direction::Forward)?.pop())
}

fn find_in_stream(
    cx: &mut Context<'_>,
    stream: &Stream,
    like: &Element,
) -> Outcome<Option<Element>> {
    Ok(match (like, group_of(cx, stream, like)?) {
        (Element::Stream { .. }, _) => Some(dump::counters_element(stream)),
        (&Element::Entry { id, .. }, _) => stream
            .get(cx, id.0)?
            .map(|words| Element::Entry { id, words }),
        (Element::Group { .. }, Some(group)) => Some(dump::group_element(&group)),
        (Element::Consumer { name, .. }, Some(group)) => stream
            .consumer(cx, &group, name)?
            .map(|it| dump::consumer_element(&group, &it)),
        (Element::Pending { id, .. }, Some(group)) => stream
            .pending(cx, &group, id.0)?
            .map(|it| dump::pending_element(&group, it)),
        _ => None,
    })
}

pub(super) fn put_in_stream(
    cx: &mut Context<'_>,
    stream: &mut Stream,
    element: &Element,
) -> Outcome<()> {
    match (element, group_of(cx, stream, element)?) {
        (
            Element::Stream {
                last_id,
                max_deleted_id,
                entries_added,
            },
            _,
        ) => stream.set_history(History {
            last_id: last_id.0,
            added: *entries_added,
            deleted_id_max: max_deleted_id.0,
        }),
        (Element::Entry { id, .. }, _) if id.0 <= stream.end_id(cx, Direction::Backward)? => {
            ensure(stream.contains(cx, id.0)?, CHANGED_ERROR)?
        }
        (Element::Entry { id, words }, _) => {
            let history = stream.history();
            stream.append(cx, id.0, words)?;
            if id.0 <= history.last_id {
                let added = history.added.max(stream.len());
                stream.set_history(History { added, ..history });
            }
        }
        (
            Element::Group {
                name,
                last_id,
                entries_read,
            },
            old,
        ) => {
            let number = old.map_or_else(|| stream.new_number(), |old| old.number);
            stream.put_group(
                cx,
                &Group {
                    name: name.clone(),
                    number,
                    last_id: last_id.0,
                    entries_read: *entries_read,
                },
            )?;
        }
        (Element::Consumer { name, seen_at, .. }, Some(group)) => {
            stream.put_consumer(cx, &group, name, seen_at.0.cast_signed())?;
        }
        (
            Element::Pending {
                id,
                consumer,
                delivered_at,
                deliveries,
                ..
            },
            Some(group),
        ) => {
            let consumer = stream
                .consumer(cx, &group, consumer)?
                .ok_or_else(|| error(NO_OWNER))?;
            let pending = consumer.pending(id.0, delivered_at.0.cast_signed(), *deliveries);
            stream.put_pending(cx, &group, &pending)?;
        }
        _ => return Err(error(NO_OWNER)),
    }
    Ok(())
}

/// Returns the stored group that an element names.
fn group_of(cx: &mut Context<'_>, stream: &Stream, element: &Element) -> Outcome<Option<Group>> {
    match element {
        Element::Group { name: group, .. }
        | Element::Consumer { group, .. }
        | Element::Pending { group, .. } => stream.group(cx, group),
        _ => Ok(None),
    }
}
