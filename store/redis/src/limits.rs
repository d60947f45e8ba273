//! How much a server takes, and what happens beyond.

use std::time::Duration;

/// Most open connections, if the process may have so many descriptors
/// ([`Shares::resp`](tinykv_node::descriptors::Shares::resp)); a further one is told so in Redis's
/// words and closed.
pub(super) const CONNECTIONS_MAX: usize = 10_000;

/// Most commands of a connection that are under way or wait; then it is not read from.
pub(super) const COMMANDS_PER_CONNECTION_MAX: usize = 1_024;

/// Most calls of a connection that are under way at once; further ones wait their turn.
pub(super) const CALLS_PER_CONNECTION_MAX: usize = 64;

/// Most calls of all connections that are under way at once.
pub(super) const CALLS_MAX: usize = 4_096;

/// Bytes of commands and answers that a connection holds before it is no longer read from, and no
/// further call begins; the answers to reads under way are taken to be as long as those before. One
/// command, or one answer, may go beyond.
pub(super) const CONNECTION_BYTES_MAX: usize = 1 << 20;

/// Time for which the answers of a connection cannot be written before its commands are read ahead. Many
/// clients write a whole pipeline before they read an answer.
pub(super) const READ_AHEAD_AFTER: Duration = Duration::from_millis(50);

/// Most bytes that a connection reads ahead. A client that sends more, and reads nothing for
/// [`ROOM_WAIT_MAX`], gets an error after its answers so far.
pub(super) const READ_AHEAD_BYTES_MAX: usize = 128 << 20;

/// What a connection may hold even if all connections together hold too much, so that small
/// commands always find a way.
pub(super) const CONNECTION_BYTES_MIN: usize = 16 << 10;

/// How long a connection in the middle of a command waits for others to hold less; then it is
/// told so and closed.
pub(super) const ROOM_WAIT_MAX: Duration = Duration::from_secs(10);

/// How often it looks.
pub(super) const ROOM_LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Most bytes of values in one answer; see [`tinykv_command::limits::ANSWER_BYTES_MAX`].
pub(super) const ANSWER_BYTES_MAX: usize = tinykv_command::limits::ANSWER_BYTES_MAX;

/// How long a connection that is being closed may go on sending, and how many bytes, so that it
/// reads its last answers before it is cut off.
pub(super) const LAST_BYTES_TIME_MAX: Duration = Duration::from_millis(500);
/// See [`LAST_BYTES_TIME_MAX`].
pub(super) const LAST_BYTES_MAX: usize = 1 << 20;

/// How long `INFO` waits for the keys to be counted; after that it tells nothing of them.
pub(super) const COUNT_TIME_MAX: Duration = Duration::from_millis(500);

/// How old that count may be.
pub(super) const COUNT_AGE_MAX: Duration = Duration::from_secs(10);
