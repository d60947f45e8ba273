//! Size limits for commands and their replies.

/// Maximum size of an encoded command in bytes: one put of the largest value, or a batch of up to
/// this size.
pub const COMMAND_BYTES_MAX: usize = 9 << 20;

/// Maximum memory of the lists of a command that arrives in a request, in bytes. An item takes many times its
/// encoded size.
pub const REQUEST_LISTS_BYTES_MAX: usize = 32 << 20;

/// Maximum number of steps in one step list. The limit exists because applying a step list
/// reads the values of all its keys.
pub const STEPS_MAX: usize = 1024;

/// Maximum time to live in milliseconds, small enough that adding it to a time cannot overflow.
pub const TTL_MS_MAX: u64 = 1 << 62;

/// Maximum bytes of keys and values in one response. A scan that the caller can resume is cut off
/// well below this limit; any other response that would exceed it is rejected.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The memory and the time that a running call may use. A store grants the memory from its budget.
pub trait Allowance: std::fmt::Debug {
    /// Raises the allowance to at least `bytes`, and returns whether that succeeded.
    fn grow_to(&self, bytes: usize) -> bool;

    /// Returns the size that the call should wait for after a refusal, or 0.
    fn refused_bytes(&self) -> usize {
        0
    }

    /// Returns whether the call should stop, because its caller has left or its deadline has passed.
    fn has_ended(&self) -> bool {
        false
    }
}
