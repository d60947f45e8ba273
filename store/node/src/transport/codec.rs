//! The encoding of messages between peers.
//!
//! A frame's payload is a format byte, a count and that number of messages, as written by
//! [`Encoder`]. A malformed payload does not indicate disk damage; it only closes the stream on
//! which it arrived.

mod values;

use bytes::{Bytes, BytesMut};
use tinykv_raft::{
    Append, AppendOutcome, AppendReply, GroupId, HeartbeatRound, LogIndex, Message, MessageBody,
    Refusal, Seq, Snapshot, SupportEpoch, Term, TimeoutNow, TransferToken, VoteKind, VoteReply,
    VoteRequest,
};
use tinykv_replica::{
    Decoder, Encoder, FormatError, HibernationMessage, MergeMessage, MergeRequest, MergeTarget,
    PeerBody, PeerMessage, RegionState, RoutingRange,
};

use values::{get_duration, get_entry, get_metadata, put_duration, put_entry, put_metadata};

/// The only format that this program writes and reads.
pub(super) const FORMAT: u8 = 1;

/// Returns a message's size for queue accounting: its payload bytes plus a fixed overhead.
pub(crate) fn accounted_bytes(message: &PeerMessage) -> usize {
    const OVERHEAD: usize = 160;
    let payload = match &message.body {
        PeerBody::Raft(Message {
            body: MessageBody::Append(append),
            ..
        }) => append.entries.iter().map(|entry| entry.size()).sum(),
        PeerBody::Raft(_)
        | PeerBody::Gone
        | PeerBody::Probe
        | PeerBody::AskedBy(_)
        | PeerBody::Hibernation(_)
        | PeerBody::Merge(_) => 0,
    };
    OVERHEAD + payload
}

/// Encodes a batch of messages as one payload.
pub fn encode_messages(messages: &[PeerMessage]) -> Bytes {
    let mut out = Encoder::with_capacity(
        FORMAT,
        64 + messages.iter().map(accounted_bytes).sum::<usize>(),
    );
    out.list(messages, put_message);
    out.finish()
}

/// Appends the payload of [`encode_messages`] to `buffer`.
pub(super) fn append_messages(
    buffer: &mut BytesMut,
    messages: impl ExactSizeIterator<Item = PeerMessage>,
) {
    let mut out = Encoder::appending(std::mem::take(buffer), FORMAT);
    out.list(messages, |out, message| put_message(out, &message));
    *buffer = out.into_buffer();
}

/// Decodes a payload produced by [`encode_messages`].
///
/// # Errors
/// The payload is not a valid batch of messages.
pub fn decode_messages(payload: &[u8]) -> Result<Vec<PeerMessage>, FormatError> {
    let mut messages = Vec::new();
    decode_into(payload, &mut messages)?;
    Ok(messages)
}

/// Like [`decode_messages`], but replaces the content of `messages`.
pub(super) fn decode_into(
    payload: &[u8],
    messages: &mut Vec<PeerMessage>,
) -> Result<(), FormatError> {
    messages.clear();
    let mut input = Decoder::new(payload, FORMAT, "peer message")?;
    for _ in 0..input.u32()? {
        messages.push(get_message(&mut input)?);
    }
    input.end()
}

/// The header that precedes the data of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHeader {
    /// The Raft message that accompanies the data.
    pub message: PeerMessage,
    /// The region's state at the snapshot's last entry, in that type's own encoding.
    pub state: RegionState,
}

/// Encodes a snapshot's header.
pub fn encode_snapshot_header(header: &SnapshotHeader) -> Bytes {
    let mut out = Encoder::with_capacity(FORMAT, 1024);
    put_message(&mut out, &header.message);
    out.bytes(header.state.encode());
    out.finish()
}

/// Decodes a payload produced by [`encode_snapshot_header`].
///
/// # Errors
/// The payload is not a valid header.
pub fn decode_snapshot_header(payload: &[u8]) -> Result<SnapshotHeader, FormatError> {
    let mut input = Decoder::new(payload, FORMAT, "peer message")?;
    let header = SnapshotHeader {
        message: get_message(&mut input)?,
        state: get_state(&mut input)?,
    };
    input.end()?;
    Ok(header)
}

fn put_message(out: &mut Encoder, message: &PeerMessage) {
    out.u64(message.group.0);
    out.peer(message.from);
    out.peer(message.to);
    out.epoch(message.epoch);
    out.u64(message.keep_after.0);
    out.option(message.range.as_ref(), |out, range| {
        out.bytes(&range.start);
        out.bytes(&range.end);
    });
    match &message.body {
        PeerBody::Gone => out.u8(0),
        PeerBody::Probe => out.u8(7),
        PeerBody::AskedBy(peer) => {
            out.u8(13);
            out.peer(*peer);
        }
        PeerBody::Hibernation(rest) => put_hibernation(out, *rest),
        PeerBody::Merge(word) => put_merge_message(out, word),
        PeerBody::Raft(raft) => {
            assert_eq!(
                (raft.from, raft.to),
                (message.from.id, message.to.id),
                "envelope and message of group {} name different peers",
                message.group
            );
            put_raft(out, raft);
        }
    }
}

fn get_message(input: &mut Decoder<'_>) -> Result<PeerMessage, FormatError> {
    let group = GroupId(input.u64()?);
    let from = input.peer()?;
    let to = input.peer()?;
    let epoch = input.epoch()?;
    let keep_after = LogIndex(input.u64()?);
    let range = input.option(|input| {
        Ok(RoutingRange {
            start: input.bytes()?,
            end: input.bytes()?,
        })
    })?;
    let body = match input.u8()? {
        0 => PeerBody::Gone,
        7 => PeerBody::Probe,
        8 => PeerBody::Hibernation(HibernationMessage::Wake),
        9 => PeerBody::Hibernation(HibernationMessage::Disown),
        kind @ 10..=12 => PeerBody::Hibernation(get_hibernation(input, kind)?),
        13 => PeerBody::AskedBy(input.peer()?),
        14 => PeerBody::Merge(MergeMessage::Declined {
            prepared: input.entry_id()?,
        }),
        kind @ 15..=17 => PeerBody::Merge(get_merge_request(input, kind)?),
        18 => PeerBody::Merge(MergeMessage::Merged {
            into: MergeTarget::decode_from(input)?,
        }),
        kind => {
            let term = Term(input.u64()?);
            let body = get_body(input, kind)?;
            PeerBody::Raft(Message {
                from: from.id,
                to: to.id,
                term,
                body,
            })
        }
    };
    Ok(PeerMessage {
        group,
        from,
        to,
        epoch,
        keep_after,
        range,
        body,
    })
}

fn put_hibernation(out: &mut Encoder, rest: HibernationMessage) {
    let (kind, at) = match rest {
        HibernationMessage::Wake => (8, None),
        HibernationMessage::Disown => (9, None),
        HibernationMessage::Ask { term, last } => (10, Some((term, last))),
        HibernationMessage::Agree { term, last } => (11, Some((term, last))),
        HibernationMessage::Sleep { term, last } => (12, Some((term, last))),
    };
    out.u8(kind);
    if let Some((term, last)) = at {
        out.u64(term.0);
        out.u64(last.0);
    }
}

fn get_hibernation(input: &mut Decoder<'_>, kind: u8) -> Result<HibernationMessage, FormatError> {
    let (term, last) = (Term(input.u64()?), LogIndex(input.u64()?));
    Ok(match kind {
        10 => HibernationMessage::Ask { term, last },
        11 => HibernationMessage::Agree { term, last },
        _ => HibernationMessage::Sleep { term, last },
    })
}

fn put_merge_message(out: &mut Encoder, word: &MergeMessage) {
    match word {
        MergeMessage::Declined { prepared } => {
            out.u8(14);
            out.entry_id(*prepared);
        }
        MergeMessage::Merged { into } => {
            out.u8(18);
            into.encode_into(out);
        }
        MergeMessage::MergeRequest {
            epoch,
            source,
            request,
        } => {
            out.u8(match request {
                MergeRequest::Tell => 15,
                MergeRequest::Decline => 16,
                MergeRequest::Commit(_) => 17,
            });
            out.epoch(*epoch);
            out.u64(source.0);
            if let MergeRequest::Commit(state) = request {
                out.bytes(state.encode());
            }
        }
    }
}

fn get_merge_request(input: &mut Decoder<'_>, kind: u8) -> Result<MergeMessage, FormatError> {
    Ok(MergeMessage::MergeRequest {
        epoch: input.epoch()?,
        source: GroupId(input.u64()?),
        request: match kind {
            15 => MergeRequest::Tell,
            16 => MergeRequest::Decline,
            _ => MergeRequest::Commit(Box::new(get_state(input)?)),
        },
    })
}

fn get_state(input: &mut Decoder<'_>) -> Result<RegionState, FormatError> {
    let state = input.bytes()?;
    RegionState::decode(&state).map_err(|_| input.error("the region state is malformed"))
}

fn put_raft(out: &mut Encoder, message: &Message) {
    let kind = match &message.body {
        MessageBody::VoteRequest(_) => 1,
        MessageBody::VoteReply(_) => 2,
        MessageBody::Append(_) => 3,
        // Only a store that has asked for support gets the second kind.
        MessageBody::AppendReply(AppendReply { support: None, .. }) => 4,
        MessageBody::AppendReply(_) => 19,
        MessageBody::Snapshot(_) => 5,
        MessageBody::TimeoutNow(_) => 6,
    };
    out.u8(kind);
    out.u64(message.term.0);
    match &message.body {
        MessageBody::VoteRequest(request) => put_vote_request(out, request),
        MessageBody::VoteReply(reply) => put_vote_reply(out, reply),
        MessageBody::Append(append) => put_append(out, append),
        MessageBody::AppendReply(reply) => put_append_reply(out, reply),
        MessageBody::Snapshot(snapshot) => put_metadata(out, &snapshot.metadata),
        MessageBody::TimeoutNow(timeout) => put_token(out, timeout.token),
    }
}

fn get_body(input: &mut Decoder<'_>, kind: u8) -> Result<MessageBody, FormatError> {
    Ok(match kind {
        1 => MessageBody::VoteRequest(get_vote_request(input)?),
        2 => MessageBody::VoteReply(get_vote_reply(input)?),
        3 => MessageBody::Append(get_append(input)?),
        4 => MessageBody::AppendReply(get_append_reply(input)?),
        5 => MessageBody::Snapshot(Snapshot {
            metadata: get_metadata(input)?,
        }),
        19 => {
            let reply = get_append_reply(input)?;
            let support = Some(SupportEpoch(input.u64()?));
            MessageBody::AppendReply(AppendReply { support, ..reply })
        }
        6 => MessageBody::TimeoutNow(TimeoutNow {
            token: get_token(input)?,
        }),
        _ => return Err(input.error("unknown kind of message")),
    })
}

fn put_vote_request(out: &mut Encoder, request: &VoteRequest) {
    out.u8(vote_kind_byte(request.kind));
    out.u64(request.campaign.0);
    out.entry_id(request.last);
    out.option(request.token, put_token);
    out.flag(request.first);
}

fn get_vote_request(input: &mut Decoder<'_>) -> Result<VoteRequest, FormatError> {
    Ok(VoteRequest {
        kind: get_vote_kind(input)?,
        campaign: Term(input.u64()?),
        last: input.entry_id()?,
        token: input.option(get_token)?,
        first: input.flag()?,
    })
}

fn put_vote_reply(out: &mut Encoder, reply: &VoteReply) {
    out.u8(vote_kind_byte(reply.kind));
    out.u64(reply.campaign.0);
    out.entry_id(reply.commit);
    match reply.refusal {
        None => out.u8(0),
        Some(Refusal::Promised(rest)) => {
            out.u8(1);
            put_duration(out, rest);
        }
        Some(Refusal::Behind) => out.u8(2),
        Some(Refusal::Voted) => out.u8(3),
    }
}

fn get_vote_reply(input: &mut Decoder<'_>) -> Result<VoteReply, FormatError> {
    Ok(VoteReply {
        kind: get_vote_kind(input)?,
        campaign: Term(input.u64()?),
        commit: input.entry_id()?,
        refusal: match input.u8()? {
            0 => None,
            1 => Some(Refusal::Promised(get_duration(input)?)),
            2 => Some(Refusal::Behind),
            3 => Some(Refusal::Voted),
            _ => return Err(input.error("unknown refusal of a vote")),
        },
    })
}

fn put_append(out: &mut Encoder, append: &Append) {
    out.entry_id(append.previous);
    out.u64(append.commit.0);
    out.u64(append.round.seq.0);
    put_duration(out, append.round.vote_hold);
    out.list(&append.entries, put_entry);
}

fn get_append(input: &mut Decoder<'_>) -> Result<Append, FormatError> {
    let previous = input.entry_id()?;
    let commit = LogIndex(input.u64()?);
    let round = HeartbeatRound {
        seq: Seq(input.u64()?),
        vote_hold: get_duration(input)?,
    };
    Ok(Append {
        previous,
        entries: input.list(get_entry)?,
        commit,
        round,
    })
}

fn put_append_reply(out: &mut Encoder, reply: &AppendReply) {
    out.u64(reply.seq.0);
    match reply.outcome {
        AppendOutcome::Accepted { matched, durable } => {
            out.u8(0);
            out.u64(matched.0);
            out.u64(durable.0);
        }
        AppendOutcome::Rejected { previous, hint } => {
            out.u8(1);
            out.u64(previous.0);
            out.entry_id(hint);
        }
        AppendOutcome::StaleTerm => out.u8(2),
        AppendOutcome::NeedsSnapshot => out.u8(3),
        AppendOutcome::Busy => out.u8(4),
    }
    if let Some(epoch) = reply.support {
        out.u64(epoch.0);
    }
}

fn get_append_reply(input: &mut Decoder<'_>) -> Result<AppendReply, FormatError> {
    let seq = Seq(input.u64()?);
    let outcome = match input.u8()? {
        0 => AppendOutcome::Accepted {
            matched: LogIndex(input.u64()?),
            durable: LogIndex(input.u64()?),
        },
        1 => AppendOutcome::Rejected {
            previous: LogIndex(input.u64()?),
            hint: input.entry_id()?,
        },
        2 => AppendOutcome::StaleTerm,
        3 => AppendOutcome::NeedsSnapshot,
        4 => AppendOutcome::Busy,
        _ => return Err(input.error("unknown outcome of an append")),
    };
    Ok(AppendReply {
        seq,
        outcome,
        support: None,
    })
}

fn put_token(out: &mut Encoder, token: TransferToken) {
    out.u64(token.term.0);
    out.u64(token.seq.0);
}

fn get_token(input: &mut Decoder<'_>) -> Result<TransferToken, FormatError> {
    Ok(TransferToken {
        term: Term(input.u64()?),
        seq: Seq(input.u64()?),
    })
}

fn vote_kind_byte(kind: VoteKind) -> u8 {
    match kind {
        VoteKind::PreVote => 0,
        VoteKind::Vote => 1,
    }
}

fn get_vote_kind(input: &mut Decoder<'_>) -> Result<VoteKind, FormatError> {
    match input.u8()? {
        0 => Ok(VoteKind::PreVote),
        1 => Ok(VoteKind::Vote),
        _ => Err(input.error("unknown kind of vote")),
    }
}

#[cfg(test)]
mod tests;
