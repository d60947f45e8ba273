//! The encoding of a change to a draft.
//!
//! ```text
//! draft = bytes generation:u64 number:u64 optional valid_until:u64 pages (0 | 1 optional keeps_value:u8)
//! ```

use bytes::{BufMut, Bytes, BytesMut};

use super::effects::{get_page, pages_len, put_pages};
use super::{CommandError, Input, bytes_len, put_bytes, put_optional};
use crate::draft::{DraftChange, Publication};
use crate::effects::{Generation, PageId};
use crate::value::PlacementTime;

pub(super) fn len(change: &DraftChange) -> usize {
    let optional = |it: &Option<Bytes>| 1 + it.as_ref().map_or(0, bytes_len);
    let publication = change.publication.as_ref();
    let publication = 1 + publication.map_or(0, |it| optional(&it.head) + 1);
    let conditions = 8 + 8 + optional(&change.revision) + 8;
    bytes_len(&change.key) + conditions + pages_len(&change.pages) + publication
}

pub(super) fn put(out: &mut BytesMut, change: &DraftChange) {
    put_bytes(out, &change.key);
    out.put_u64_le(change.state.generation.0);
    out.put_u64_le(change.state.number);
    put_optional(out, change.revision.as_ref());
    out.put_u64_le(change.valid_until.0);
    put_pages(out, &change.pages);
    out.put_u8(change.publication.is_some().into());
    if let Some(publication) = &change.publication {
        put_optional(out, publication.head.as_ref());
        out.put_u8(publication.keeps_value.into());
    }
}

pub(super) fn get(input: &mut Input) -> Result<DraftChange, CommandError> {
    Ok(DraftChange {
        key: input.bytes()?,
        state: PageId {
            generation: Generation(input.u64()?),
            number: input.u64()?,
        },
        revision: input.optional()?,
        valid_until: PlacementTime(input.u64()?),
        pages: input.list(get_page)?,
        publication: if input.tag()? {
            Some(Publication {
                head: input.optional()?,
                keeps_value: input.tag()?,
            })
        } else {
            None
        },
    })
}
