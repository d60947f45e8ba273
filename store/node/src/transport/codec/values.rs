//! The encoding of entries, configurations and durations within messages.

use std::collections::BTreeSet;
use std::time::Duration;

use tinykv_raft::{
    Configuration, Entry, MembershipChange, MembershipStep, Payload, PeerId, SnapshotMetadata,
};
use tinykv_replica::{Decoder, Encoder, FormatError};

/// Encodes a duration in nanoseconds, saturating at 64 bits (584 years).
pub(super) fn put_duration(out: &mut Encoder, duration: Duration) {
    out.u64(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX));
}

pub(super) fn get_duration(input: &mut Decoder<'_>) -> Result<Duration, FormatError> {
    input.u64().map(Duration::from_nanos)
}

pub(super) fn put_entry(out: &mut Encoder, entry: &Entry) {
    out.entry_id(entry.id);
    match &entry.payload {
        Payload::Empty => out.u8(0),
        Payload::Command(command) => {
            out.u8(1);
            out.bytes(command);
        }
        Payload::Membership(change) => {
            out.u8(2);
            out.list(&change.steps, put_step);
            out.bytes(&change.context);
        }
    }
}

pub(super) fn get_entry(input: &mut Decoder<'_>) -> Result<Entry, FormatError> {
    let id = input.entry_id()?;
    let payload = match input.u8()? {
        0 => Payload::Empty,
        1 => Payload::Command(input.bytes()?),
        2 => Payload::Membership(MembershipChange {
            steps: input.list(get_step)?,
            context: input.bytes()?,
        }),
        _ => return Err(input.error("unknown kind of entry")),
    };
    Ok(Entry { id, payload })
}

fn put_step(out: &mut Encoder, step: &MembershipStep) {
    let (kind, peer) = match step {
        MembershipStep::AddVoter(peer) => (0, peer),
        MembershipStep::AddLearner(peer) => (1, peer),
        MembershipStep::Remove(peer) => (2, peer),
    };
    out.u8(kind);
    out.u64(peer.0);
}

fn get_step(input: &mut Decoder<'_>) -> Result<MembershipStep, FormatError> {
    let kind = input.u8()?;
    let peer = PeerId(input.u64()?);
    match kind {
        0 => Ok(MembershipStep::AddVoter(peer)),
        1 => Ok(MembershipStep::AddLearner(peer)),
        2 => Ok(MembershipStep::Remove(peer)),
        _ => Err(input.error("unknown step of a membership change")),
    }
}

pub(super) fn put_metadata(out: &mut Encoder, metadata: &SnapshotMetadata) {
    out.entry_id(metadata.last);
    let configuration = &metadata.configuration;
    for peers in [
        &configuration.voters,
        &configuration.voters_outgoing,
        &configuration.learners,
        &configuration.learners_next,
    ] {
        out.list(peers, |out, peer| out.u64(peer.0));
    }
}

pub(super) fn get_metadata(input: &mut Decoder<'_>) -> Result<SnapshotMetadata, FormatError> {
    let last = input.entry_id()?;
    let mut peers =
        || -> Result<BTreeSet<PeerId>, FormatError> { input.list(|input| input.u64().map(PeerId)) };
    Ok(SnapshotMetadata {
        last,
        configuration: Configuration {
            voters: peers()?,
            voters_outgoing: peers()?,
            learners: peers()?,
            learners_next: peers()?,
        },
    })
}
