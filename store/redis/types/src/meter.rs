//! Counts a unit's work and memory against its budget.

use tinykv_command::limits::Allowance;

use crate::failure::Outcome;
use crate::reply::Reply;
use crate::unit::{Budget, Limit, Stop};

/// The work of dispatching a command.
pub(crate) const COMMAND_WORK: u64 = 300;
/// The work of reading a record from the source, without its bytes.
pub(crate) const READ_WORK: u64 = 1_500;
/// The work of searching or changing a node in memory.
pub(crate) const NODE_WORK: u64 = 150;
/// The work of visiting, copying or comparing one short element.
pub(crate) const ELEMENT_WORK: u64 = 40;

/// The number of bytes that one unit of work copies or hashes.
const BYTES_PER_WORK: usize = 4;

/// The memory that a unit may hold before it asks its allowance. Threads bound the number of such units.
const UNRESERVED_BYTES_MAX: usize = 1 << 20;

/// The work after which a unit asks again whether its caller has left: about 5 ms.
const CHECKPOINT_WORK: u64 = 5_000_000;

/// The resources that a unit has used.
pub(crate) struct Meter<'a> {
    pub(crate) budget: Budget,
    pub(crate) work: u64,
    /// The work beyond which [`Meter::spend`] checks the budget and the caller; at most the budget's.
    checkpoint: u64,
    /// Returns whether the caller has stopped waiting for the unit.
    pub(crate) is_abandoned: Option<&'a dyn Fn() -> bool>,
    /// The bytes that are held until the unit ends.
    retained: usize,
    /// The bytes that are held until the command ends.
    temporary: usize,
    /// The bytes of encoded replies and of messages.
    output: usize,
    /// The bytes of the unit's changes.
    written: usize,
    /// The bytes of the running script's heap.
    heap: usize,
    /// The limit for the sum of all these bytes.
    pub(crate) allowance: Option<&'a dyn Allowance>,
}

impl Meter<'_> {
    pub(crate) fn new(budget: Budget) -> Self {
        Meter {
            budget,
            work: 0,
            checkpoint: budget.work.min(CHECKPOINT_WORK),
            is_abandoned: None,
            retained: 0,
            temporary: 0,
            output: 0,
            written: 0,
            heap: 0,
            allowance: None,
        }
    }

    pub(crate) fn spend(&mut self, work: u64) -> Outcome<()> {
        self.work = self.work.saturating_add(work);
        if self.work <= self.checkpoint {
            return Ok(());
        }
        self.pass_checkpoint()
    }

    /// Stops a unit that has spent its budget. An abandoned unit has none left.
    #[cold]
    fn pass_checkpoint(&mut self) -> Outcome<()> {
        let is_abandoned = self.is_abandoned.is_some_and(|it| it());
        check(self.work <= self.budget.work && !is_abandoned, Limit::Work)?;
        self.checkpoint = self
            .budget
            .work
            .min(self.work.saturating_add(CHECKPOINT_WORK));
        Ok(())
    }

    /// Charges the work of one pass over an element of `len` bytes.
    pub(crate) fn charge_pass(&mut self, len: usize) -> Outcome<()> {
        self.spend(ELEMENT_WORK + (len / BYTES_PER_WORK) as u64)
    }

    /// Charges the work of sorting `count` elements that have `bytes` bytes in total.
    pub(crate) fn charge_sort(&mut self, count: usize, bytes: usize) -> Outcome<()> {
        let round = count as u64 * ELEMENT_WORK / 2 + bytes as u64 / 16;
        self.spend(round * u64::from(count.max(1).ilog2()))
    }

    /// Charges the work of finding an element of `len` bytes in an ordered map of `count`. Most of its
    /// comparisons miss the processor's cache.
    pub(crate) fn charge_search(&mut self, count: usize, len: usize) -> Outcome<()> {
        let comparison = 2 * ELEMENT_WORK + len as u64 / 16;
        self.spend(comparison * u64::from(count.max(1).ilog2()))
    }

    /// Charges an element of an intermediate result or a reply, until the command ends.
    pub(crate) fn charge_for_command(&mut self, len: usize) -> Outcome<()> {
        self.temporary = self.temporary.saturating_add(len.max(size_of::<Reply>()));
        self.check_memory()?;
        self.charge_pass(len)
    }

    /// Charges memory until the unit ends.
    pub(crate) fn charge_for_unit(&mut self, len: usize) -> Outcome<()> {
        self.retained = self.retained.saturating_add(len);
        self.check_memory()?;
        self.charge_pass(len)
    }

    /// Returns memory that was [charged for the unit](Meter::charge_for_unit).
    pub(crate) fn refund(&mut self, len: usize) {
        self.retained = self.retained.saturating_sub(len);
    }

    /// Charges an encoded reply or a message.
    pub(crate) fn charge_output(&mut self, len: usize) -> Outcome<()> {
        self.output = self.output.saturating_add(len);
        check(self.output <= self.budget.memory_bytes, Limit::Memory)?;
        self.reserve()?;
        self.spend(len as u64)
    }

    /// Returns a mark for [`Meter::release`].
    pub(crate) fn mark(&self) -> usize {
        self.temporary
    }

    /// Releases what was [held](Meter::charge_for_command) since the mark.
    pub(crate) fn release(&mut self, mark: usize) {
        self.temporary = mark;
    }

    /// Checks the growth of the workspace's changes.
    pub(crate) fn check_written(&mut self, bytes: usize) -> Outcome<()> {
        self.written = bytes;
        check(bytes <= self.budget.written_bytes, Limit::Written)?;
        self.reserve()
    }

    /// Records the size of the running script's heap.
    pub(crate) fn set_heap(&mut self, bytes: usize) -> Outcome<()> {
        self.heap = bytes;
        self.reserve()
    }

    fn reserve(&self) -> Outcome<()> {
        // A reply is copied when it is encoded, and a node in memory is larger than its page.
        let parts = [
            self.retained,
            self.temporary,
            self.heap,
            self.output,
            self.output,
            self.written,
            self.written / 2,
        ];
        let held = parts.into_iter().fold(0, usize::saturating_add);
        check(
            held <= UNRESERVED_BYTES_MAX || self.allowance.is_none_or(|it| it.grow_to(held)),
            Limit::Memory,
        )
    }

    fn check_memory(&self) -> Outcome<()> {
        check(
            self.retained.saturating_add(self.temporary) <= self.budget.memory_bytes,
            Limit::Memory,
        )?;
        self.reserve()
    }
}

fn check(is_within: bool, limit: Limit) -> Outcome<()> {
    if is_within {
        Ok(())
    } else {
        Err(Stop::Exceeded(limit).into())
    }
}
