//! Reads a stream with its groups, their consumers and their pending entries.

use bytes::Bytes;
use tinykv_command::value::{CollectionKind, PlacementTime};
use tinykv_console::failure::Failure;
use tinykv_records::UtcTime;
use tinykv_types::portable::{Element, EntryId};

use super::pages::{PAGE_ELEMENTS, PageSink, Pages, parse_entry_id};
use crate::redis::connection::{Connection, Reply};

pub(super) fn read(
    connection: &mut Connection,
    key: &Bytes,
    pass: PageSink<'_>,
) -> Result<(), Failure> {
    let info = connection.call(&[b"XINFO", b"STREAM", key])?;
    // Redis 6 lacks `max-deleted-entry-id`, `entries-added` and `entries-read`.
    pass(vec![Element::Stream {
        last_id: parse_entry_id(info.field("last-generated-id"))?,
        max_deleted_id: parse_entry_id(info.field("max-deleted-entry-id")).unwrap_or_default(),
        entries_added: info
            .field("entries-added")
            .number()
            .or(info.field("length").number())?,
    }])?;
    Pages::new(key.clone(), CollectionKind::Stream, 8).read_all(connection, pass)?;
    for group in connection.call(&[b"XINFO", b"GROUPS", key])?.array()? {
        let name = group.field("name").bytes()?;
        let mut elements = vec![Element::Group {
            name: name.clone(),
            last_id: parse_entry_id(group.field("last-delivered-id"))?,
            entries_read: group.field("entries-read").number().ok(),
        }];
        for consumer in connection
            .call(&[b"XINFO", b"CONSUMERS", key, &name])?
            .array()?
        {
            elements.push(Element::Consumer {
                group: name.clone(),
                name: consumer.field("name").bytes()?,
                seen_at: idle_since(consumer.field("idle"))?,
            });
        }
        pass(elements)?;
        read_pending(connection, key, &name, pass)?;
    }
    Ok(())
}

fn read_pending(
    connection: &mut Connection,
    key: &Bytes,
    group: &Bytes,
    pass: PageSink<'_>,
) -> Result<(), Failure> {
    let (mut next, count) = (Some(EntryId::default()), PAGE_ELEMENTS.to_string());
    let mut has_released = false;
    while let Some(start) = next.take().map(|id| id.to_string()) {
        let page = connection.call(&[
            b"XPENDING",
            key,
            group,
            start.as_bytes(),
            b"+",
            count.as_bytes(),
        ])?;
        let mut elements = Vec::new();
        for pending in page.array()? {
            let [id, consumer, idle, deliveries] = pending.tuple()?;
            let id = parse_entry_id(id)?;
            next = id.successor();
            let (consumer, is_released) = (consumer.bytes()?, idle == Reply::String("-1".into()));
            // After `XNACK`, an entry has a consumer with the empty name, which Redis does not list.
            if is_released && !std::mem::replace(&mut has_released, true) {
                elements.push(Element::Consumer {
                    group: group.clone(),
                    name: consumer.clone(),
                    seen_at: PlacementTime(0),
                });
            }
            elements.push(Element::Pending {
                group: group.clone(),
                id,
                consumer,
                delivered_at: if is_released {
                    PlacementTime(0)
                } else {
                    idle_since(idle)?
                },
                deliveries: deliveries.number()?,
            });
        }
        pass(elements)?;
    }
    Ok(())
}

/// Converts an idle time in milliseconds to the time at which it began.
fn idle_since(idle: Reply) -> Result<PlacementTime, Failure> {
    Ok(PlacementTime(
        UtcTime::now().ms.saturating_sub(idle.number()?),
    ))
}
