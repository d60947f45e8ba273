//! Pins: the bounds, replicas and leaders that an administrator has placed.
//!
//! A pin belongs to a bound, so it survives every change of region ids. Its stores apply to the region
//! that begins there, and not to parts that split off later. Each pin is a row of its own, of which
//! stores keep no copy.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_keys::cluster_version::PINS_FROM;
use tinykv_replica::{Decoder, Encoder, FormatError, StoreId};

use super::{Refusal, Reply, RowChange, State};

/// Maximum number of pins.
const PINS_MAX: usize = 100_000;

/// Maximum size of all pinned bounds.
const BOUNDS_BYTES_MAX: usize = 16 << 20;

/// Maximum size of the bounds in one command.
const COMMAND_BYTES_MAX: usize = 2 << 20;

/// The stores of the region that begins at a pinned bound. The default pins only the bound.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pin {
    /// The stores whose replicas balancing leaves in place, in ascending order.
    pub stores: Vec<StoreId>,
    /// The store that leads if it can. Its replica stays too.
    pub leader: Option<StoreId>,
}

/// The new pin of each bound; `None` releases it.
pub type PinChanges = BTreeMap<Bytes, Option<Pin>>;

/// All pins. It is read as a map by bound, which is a routing key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pins {
    by_bound: BTreeMap<Bytes, Pin>,
    /// The size of all bounds.
    bytes: usize,
}

impl Pin {
    /// Returns whether the replica on this store is pinned.
    pub fn names(&self, store: StoreId) -> bool {
        self.leader == Some(store) || self.stores.contains(&store)
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        out.list(&self.stores, |out, store| out.u64(store.0));
        out.option(self.leader, |out, store| out.u64(store.0));
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Result<Pin, FormatError> {
        Ok(Pin {
            stores: from.list(|from| from.u64().map(StoreId))?,
            leader: from.option(|from| from.u64().map(StoreId))?,
        })
    }
}

impl Pins {
    /// Returns the changes that pin those of `bounds` that have no pin yet.
    pub(crate) fn missing(&self, bounds: &[Bytes]) -> PinChanges {
        let missing = bounds.iter().filter(|it| !self.contains_key(*it));
        missing
            .map(|it| (it.clone(), Some(Pin::default())))
            .collect()
    }

    /// Checks that the pins stay within their limits after these changes.
    pub(crate) fn check(&self, changes: &PinChanges) -> Result<(), Refusal> {
        let (mut count, mut bytes) = (self.len(), self.bytes);
        for (bound, pin) in changes {
            match (self.contains_key(bound), pin) {
                (false, Some(_)) => (count, bytes) = (count + 1, bytes + bound.len()),
                (true, None) => (count, bytes) = (count - 1, bytes - bound.len()),
                (false, None) | (true, Some(_)) => {}
            }
        }
        let remedy = "release some with `region unpin`, or give --no-pin";
        let what = if changes.keys().map(Bytes::len).sum::<usize>() > COMMAND_BYTES_MAX {
            let mib = COMMAND_BYTES_MAX >> 20;
            format!("at most {mib} MiB of bounds can be pinned at once")
        } else if count > PINS_MAX {
            format!("a cluster has at most {PINS_MAX} pins: {remedy}")
        } else if bytes > BOUNDS_BYTES_MAX {
            let mib = BOUNDS_BYTES_MAX >> 20;
            format!("the pinned bounds may take at most {mib} MiB: {remedy}")
        } else {
            return Ok(());
        };
        Err(Refusal::OutOfRange { what })
    }

    /// Sets or releases one pin.
    pub(crate) fn set(&mut self, bound: &[u8], pin: Option<Pin>) {
        if self.by_bound.remove(bound).is_some() {
            self.bytes -= bound.len();
        }
        if let Some(pin) = pin {
            self.bytes += bound.len();
            // A slice of a command would keep the whole command in memory.
            self.by_bound.insert(Bytes::copy_from_slice(bound), pin);
        }
    }
}

impl Deref for Pins {
    type Target = BTreeMap<Bytes, Pin>;

    fn deref(&self) -> &Self::Target {
        &self.by_bound
    }
}

impl State {
    /// Returns all pins.
    pub fn pins(&self) -> &Arc<Pins> {
        &self.pins
    }

    /// Returns whether every member can read pins.
    pub(crate) fn supports_pins(&self) -> bool {
        self.cluster_version >= PINS_FROM
    }

    pub(super) fn change_pins(
        &mut self,
        pins: PinChanges,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        if !self.supports_pins() {
            let what = format!("pins need cluster version {PINS_FROM}");
            return Err(Refusal::BadSettings { what });
        }
        self.pins.check(&pins)?;
        for (bound, pin) in pins {
            if self.pins.get(&bound) != pin.as_ref() {
                changes.push(RowChange::set_pin(&bound, pin.as_ref()));
                Arc::make_mut(&mut self.pins).set(&bound, pin);
            }
        }
        Ok(Reply::Done)
    }
}

pub(super) fn encode_changes(changes: &PinChanges, out: &mut Encoder) {
    out.list(changes, |out, (bound, pin)| {
        out.bytes(bound);
        out.option(pin.as_ref(), |out, pin| pin.encode(out));
    });
}

pub(super) fn decode_changes(from: &mut Decoder<'_>) -> Result<PinChanges, FormatError> {
    from.list(|from| Ok((from.bytes()?, from.option(Pin::decode)?)))
}
