//! Encodes the commands that a store proposes.

use tinykv_command::Command;
use tinykv_replica::{Command as Envelope, RegionEpoch};

/// Encodes a command as a log entry for a region at `epoch`.
pub(crate) fn encode(epoch: RegionEpoch, command: &Command) -> Envelope {
    Envelope::build(epoch, command.encoded_len(), |out| command.encode_into(out))
}
