//! Reads a snapshot as a sequence of events.
//!
//! Memory holds one string at a time, and the ids of one consumer group's pending entries. The checksum comes
//! last, so a caller that must not act on damaged data reads the file twice.

use std::io::Read;
use std::ops::ControlFlow;

use bytes::Bytes;
use tinykv_command::value::PlacementTime;

use super::input::Input;
use super::value::{ValueReader, skip_module, skip_module_values};
use super::{Error, VALKEY_VERSION, check_version, tag};
use crate::portable::Element;

/// The length of the signature with the version.
pub const HEADER_BYTES: usize = 9;

/// The first version whose files end with a checksum.
const CHECKSUM_VERSION: u16 = 5;

/// A part of a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The name and value of a property of the snapshot, such as `redis-ver`.
    Property(Bytes, Bytes),
    /// The text of a library of functions.
    Library(Bytes),
    /// The name of a module's type, whose data outside of keys was skipped.
    ModuleData(String),
    /// The ids of idempotent producers were skipped in at least one stream.
    ProducerIds,
    /// Begins a key. Its elements follow, if it has any, and then `End`.
    Key(Key),
    /// An element, which has not been [validated](crate::portable::Validator). A stream's counters come after
    /// its entries.
    Element(Element),
    /// Ends a key.
    End(Ending),
}

/// A key of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Key {
    /// The number of the database.
    pub database: u64,
    /// The name.
    pub name: Bytes,
    /// The Unix time of the expiry.
    pub expires_at: Option<PlacementTime>,
}

/// The value of a key that has been read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The value is this string.
    String(Bytes),
    /// The value consists of the preceding elements.
    Collection,
    /// TinyKV cannot hold the value, for this reason. The preceding elements are incomplete.
    Unsupported(String),
}

/// Returns the version of a file that begins with these bytes, or `None` if it is no snapshot.
pub fn version(start: &[u8]) -> Option<u16> {
    let header = std::str::from_utf8(start.get(..HEADER_BYTES)?).ok()?;
    header
        .strip_prefix("REDIS")
        .or(header.strip_prefix("VALKEY"))?
        .parse()
        .ok()
}

/// Reads a snapshot, and no byte beyond its end. The source should be buffered.
///
/// # Errors
/// The snapshot is invalid, the source failed, or `each` asked to stop.
pub fn read(
    source: &mut dyn Read,
    each: &mut dyn FnMut(Event) -> ControlFlow<()>,
) -> Result<(), Error> {
    let mut unlimited = |_| true;
    let input = &mut Input::new(source, &mut unlimited);
    let mut emit = |event| each(event).continue_value().ok_or(Error::Stopped);
    let version = version(&input.array::<HEADER_BYTES>()?);
    let version = check_version(version.ok_or(Error::Malformed("the signature is missing"))?)?;
    let (mut database, mut expires_at) = (0, None);
    loop {
        input.has_skipped = false;
        match input.byte()? {
            tag::END => break,
            tag::DATABASE => database = input.number()?,
            tag::EXPIRY_MS => expires_at = Some(input.time()?.unwrap_or_default()),
            tag::EXPIRY_SECONDS => {
                let seconds = u64::from(u32::from_le_bytes(input.array()?));
                expires_at = Some(PlacementTime(seconds * 1000));
            }
            tag::FREQUENCY => input.byte().map(drop)?,
            tag::IDLE_TIME => input.skip_numbers(1)?,
            tag::DATABASE_SIZES => input.skip_numbers(2)?,
            tag::SLOT_SIZES => input.skip_numbers(3)?,
            tag::PROPERTY => emit(Event::Property(input.string()?, input.string()?))?,
            tag::LIBRARY => emit(Event::Library(input.library()?))?,
            tag::MODULE_DATA => emit(Event::ModuleData(skip_module(input)?))?,
            tag::KEY_METADATA if version < VALKEY_VERSION => {
                for _ in 0..input.number()? {
                    let _class = input.array::<4>()?;
                    skip_module_values(input)?;
                }
                emit(Event::ModuleData("key metadata".to_owned()))?;
            }
            tag @ ..=tag::VALUE_MAX => {
                emit(Event::Key(Key {
                    database,
                    name: input.string()?,
                    expires_at: expires_at.take(),
                }))?;
                let each = &mut |element| emit(Event::Element(element));
                let ending = ValueReader { input, each }.read(tag, version)?;
                emit(Event::End(ending))?;
            }
            tag => return Err(Error::UnknownType { tag }),
        }
    }
    if input.has_producer_ids {
        emit(Event::ProducerIds)?;
    }
    // A server with `rdbchecksum no` writes 0.
    let valid = [input.checksum, 0];
    if version >= CHECKSUM_VERSION && !valid.contains(&u64::from_le_bytes(input.array()?)) {
        return Err(Error::Checksum);
    }
    Ok(())
}
