//! The five collection types, each as entries of a [`Tree`].
//!
//! A type with several orders divides its tree into *sections* by the first byte of the names. Numbers
//! whose order matters are big-endian, and the others are varints.
//!
//! Sets, hashes and sorted sets begin with a section that is ordered by a 48-bit hash of the member and
//! then by the member. The hash is the cursor of a scan, which therefore stays valid on any store.

pub(crate) mod hash;
pub(crate) mod list;
pub(crate) mod set;
pub(crate) mod sorted_set;
pub(crate) mod stream;

use std::ops::Range;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::context::Context;
use crate::failure::Outcome;
use crate::tree::{Direction, Entry, Tree};

/// The length of the section byte and the hash, which precede a member.
pub(crate) const HASHED_PREFIX_LEN: usize = 7;

/// The number of different hashes.
const HASH_COUNT: u64 = 1 << 48;

/// Up to this many elements are returned in the order of Redis's compact encodings.
pub(crate) const ORDERED_LEN_MAX: usize = 512;

/// Returns the name of a member in the hashed section.
pub(crate) fn hashed_name(member: &[u8]) -> Vec<u8> {
    [&(xxh3_64(member) % HASH_COUNT).to_be_bytes()[1..], member].concat()
}

/// Returns the name of a member in section 1, which is ordered by a number.
pub(crate) fn numbered_name(number: u64, member: &[u8]) -> Vec<u8> {
    [&[1][..], &number.to_be_bytes(), member].concat()
}

/// Decodes a [`numbered_name`].
fn parse_numbered_name(
    cx: &mut Context<'_>,
    tree: &Tree,
    entry: Entry<'_>,
) -> Outcome<(u64, Bytes)> {
    let number = entry
        .name
        .inline
        .strip_prefix(&[1])
        .and_then(<[u8]>::first_chunk);
    Ok((
        u64::from_be_bytes(*tree.require(cx, number)?),
        tree.read(cx, entry.name, 9)?,
    ))
}

/// Checks that an entry of the hashed section has the hash of its member, and returns the member.
fn checked_member(cx: &mut Context<'_>, tree: &Tree, entry: Entry<'_>) -> Outcome<Bytes> {
    let member = tree.read(cx, entry.name, HASHED_PREFIX_LEN)?;
    tree.expect(cx, hashed_name(&member).starts_with(entry.name.inline))?;
    Ok(member)
}

/// Returns the positions of one page of a scan over the `len` hashed entries, and the next cursor.
///
/// A page has about `count` entries, or fewer if they are long. It never ends between equal hashes.
pub(crate) fn scan(
    cx: &mut Context<'_>,
    tree: &Tree,
    len: u64,
    cursor: u64,
    count: u64,
) -> Outcome<(Range<u64>, u64)> {
    const PAGE_BYTES_MAX: usize = 4 << 20;
    let start = tree.rank(cx, &cursor.min(HASH_COUNT).to_be_bytes()[1..])?;
    let (mut page, mut previous, mut bytes) = ((start..len, 0), 0, 0);
    tree.visit(
        cx,
        start..len,
        Direction::Forward,
        &mut |cx, position, entry| {
            let prefix = tree.require(cx, entry.name.inline.get(..HASHED_PREFIX_LEN))?;
            let hash = prefix
                .iter()
                .fold(0, |hash, byte| hash << 8 | u64::from(*byte));
            if (position - start >= count || bytes >= PAGE_BYTES_MAX) && hash != previous {
                page = (start..position, hash);
                return Ok(false);
            }
            previous = hash;
            bytes += entry.name.len + entry.value.len;
            Ok(true)
        },
    )?;
    Ok(page)
}
