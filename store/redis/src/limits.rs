//! The server's resource limits, and its behavior at each limit.

use std::time::Duration;

/// Maximum number of open connections, if the process has enough file descriptors
/// ([`Shares::resp`](tinykv_process::descriptors::Shares::resp)). Further connections receive Redis's
/// error message and are closed.
pub(super) const CONNECTIONS_MAX: usize = 10_000;

/// Maximum number of running or waiting commands per connection. At the limit, reading pauses.
pub(super) const COMMANDS_PER_CONNECTION_MAX: usize = 1_024;

/// Maximum number of concurrent calls across all connections.
pub(super) const CALLS_MAX: usize = 4_096;

/// Maximum number of concurrent wait requests of blocked commands. It is half the streams of a connection
/// between stores. Further commands poll their keys.
pub(super) const WAITS_MAX: usize = 2_048;

/// The part of a store's memory budget for each argument that a command or a transaction may have. On its
/// way through the port and the leader, an argument takes about a third of this.
pub(super) const BUDGET_BYTES_PER_ARGUMENT: usize = 1_024;

/// The part of a message that a transaction leaves for watched keys and grants.
pub(super) const MESSAGE_SLACK_BYTES: usize = 1 << 20;

/// Maximum bytes of commands and replies per connection. At the limit, reading pauses and no
/// further call starts. A single command, and the replies of one call, may exceed the limit.
pub(super) const CONNECTION_BYTES_MAX: usize = 1 << 20;

/// Time after which a connection stops planning commands, and lets the other tasks of its thread run.
pub(super) const PLANNING_TIME_MAX: Duration = Duration::from_millis(5);

/// Time for which a connection's writes must be blocked before its commands are read ahead. Many
/// clients write a whole pipeline before they read a reply.
pub(super) const READ_AHEAD_AFTER: Duration = Duration::from_millis(50);

/// Maximum number of bytes that a connection reads ahead. A client that sends more and reads
/// nothing for [`MEMORY_WAIT_MAX`] receives an error after its pending replies.
pub(super) const READ_AHEAD_BYTES_MAX: usize = 128 << 20;

/// Number of bytes that a connection may hold even when the server-wide limit is exceeded, so that
/// small commands always make progress.
pub(super) const CONNECTION_BYTES_MIN: usize = 16 << 10;

/// Maximum time that a connection with a partial command waits for other connections to free
/// memory. It then receives an error and is closed.
pub(super) const MEMORY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Polling interval of a connection that is waiting for memory.
pub(super) const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum total size of the values in one reply; see [`tinykv_command::limits::ANSWER_BYTES_MAX`]. Stores
/// with less memory for calls allow only that much.
pub(super) const ANSWER_BYTES_MAX: usize = tinykv_command::limits::ANSWER_BYTES_MAX;

/// Maximum time to drain the input of a closing connection, so that the client can read its last
/// replies before it is disconnected.
pub(super) const DRAIN_TIME_MAX: Duration = Duration::from_millis(500);
/// Maximum number of bytes to drain; see [`DRAIN_TIME_MAX`].
pub(super) const DRAIN_BYTES_MAX: usize = 1 << 20;

/// Time for which a draining connection still serves commands that do not block. A worker needs it to
/// record a job that it has just popped.
pub(super) const GRACE_PERIOD: Duration = Duration::from_millis(500);

/// Time for which a read continues after its client has closed the connection. A client that has closed only
/// its own side looks the same, and still waits for the reply.
pub(super) const ABANDONED_READ_TIME_MAX: Duration = Duration::from_secs(2);

/// Timeout for counting the keys in `INFO`. On a timeout, the keyspace section is omitted.
pub(super) const COUNT_TIME_MAX: Duration = Duration::from_millis(500);

/// Maximum age of the cached key count.
pub(super) const COUNT_AGE_MAX: Duration = Duration::from_secs(10);

/// Time after the grace period for which a store in cluster mode answers `MOVED`, before it closes the connection.
pub(super) const REDIRECT_PERIOD: Duration = Duration::from_secs(1);
