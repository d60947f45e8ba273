//! Restores and compares collections, chunk by chunk, as units.
//!
//! The chunks of a key are processed in order, possibly by several calls and leaders. The [`Cursor`]
//! carries the state between them. Processing may start again from any earlier cursor.

use bytes::Bytes;
use tinykv_backup::{Error, file};
use tinykv_command::value::PlacementTime;
use tinykv_proto::backup::{Cursor, Likeness, Pair, RestoreFileRequest, Tally};
use tinykv_types::call::{Attempts, NextStep};
use tinykv_types::portable::{Answer, Chunk, Request};

use super::BackupService;
use super::restore::{count, is_expired};
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::routing::RegionError;

/// Limits of the chunks that are processed together.
const STEP_CHUNKS_MAX: usize = 256;
const STEP_BYTES_MAX: usize = 256 << 10;

/// A chunk, with the state of its key.
struct KeyChunk<'a> {
    pair: &'a Pair,
    chunk: Chunk,
    state: Cursor,
}

impl BackupService {
    /// Processes the leading pairs. Returns their number, their tally and the cursor after them.
    pub(super) async fn restore_chunks(
        &self,
        to: &Destination,
        request: &RestoreFileRequest,
        pairs: &[Pair],
        cursor: &Cursor,
    ) -> Result<(usize, Tally, Cursor), ServeError> {
        let mut pieces = decode_leading(pairs, cursor)?;
        if !request.writes || request.keeps_values {
            self.compare_chunks(to, &mut pieces).await?;
        }
        if request.writes {
            let load = match request.keeps_values {
                true => Request::Add,
                false => Request::Load,
            };
            self.load_chunks(to, &mut pieces, load).await?;
        }
        let now = self.time();
        let mut tally = Tally {
            bytes: count(&pairs[..pieces.len()], now).bytes,
            ..Tally::default()
        };
        pieces.iter().for_each(|it| it.add_to(&mut tally, now));
        Ok((pieces.len(), tally, pieces[pieces.len() - 1].next_cursor()))
    }

    async fn compare_chunks(
        &self,
        to: &Destination,
        pieces: &mut [KeyChunk<'_>],
    ) -> Result<(), ServeError> {
        let is_open =
            |it: &KeyChunk<'_>| it.chunk.offset == 0 || it.state.likeness() == Likeness::Matching;
        let open: Vec<_> = pieces.iter_mut().filter(|it| is_open(it)).collect();
        let answers = self.run_requests(to, &open, Request::Compare).await?;
        for (piece, answer) in open.into_iter().zip(answers) {
            let likeness = piece.on_compared(&answer);
            piece.state.set_likeness(likeness);
        }
        Ok(())
    }

    async fn load_chunks(
        &self,
        to: &Destination,
        pieces: &mut [KeyChunk<'_>],
        load: fn(Bytes) -> Request,
    ) -> Result<(), ServeError> {
        let now = self.time();
        let is_wanted = |it: &KeyChunk<'_>| {
            it.state.likeness() == Likeness::Missing && !is_expired(it.pair, now)
        };
        let wanted: Vec<_> = pieces.iter_mut().filter(|it| is_wanted(it)).collect();
        let answers = self.run_requests(to, &wanted, load).await?;
        for (piece, answer) in wanted.into_iter().zip(answers) {
            if answer == Answer::Different {
                piece.state.set_likeness(Likeness::Different);
            }
        }
        Ok(())
    }

    /// Runs one request for each piece, and returns the answers in order.
    async fn run_requests(
        &self,
        to: &Destination,
        pieces: &[&mut KeyChunk<'_>],
        request: fn(Bytes) -> Request,
    ) -> Result<Vec<Answer>, ServeError> {
        let mut answers = Vec::with_capacity(pieces.len());
        while let left @ [first, ..] = &pieces[answers.len()..] {
            let units = left
                .iter()
                .map(|it| request(it.pair.value.clone()).unit(&it.pair.key, None));
            let nonce = self.shared.platform.env().random_u64();
            let mut attempts = Attempts::new(units.collect(), None, self.time(), nonce);
            (attempts.call.home, attempts.call.may_move) = (first.pair.key.clone(), false);
            let results = loop {
                let run = || {
                    self.units
                        .run(to.target, attempts.call.clone(), to.deadline)
                };
                let response = self.retry_while_busy(to, run).await?;
                match attempts.on_response(response) {
                    NextStep::Done(results) => break results,
                    NextStep::Send => {}
                    _ => return Err(RegionError::StaleCommand.into()),
                }
            };
            for (piece, result) in left.iter().zip(&results) {
                answers
                    .push(Answer::from_result(result).map_err(|it| chunk_error(piece.pair, &it))?);
            }
        }
        Ok(answers)
    }
}

impl KeyChunk<'_> {
    /// Returns the key's likeness including this chunk. A key equals the backup if it contains all chunks
    /// and has as many elements. Both sides are counted as of one time, because fields may expire.
    fn on_compared(&mut self, answer: &Answer) -> Likeness {
        let (chunk, state) = (&self.chunk, &mut self.state);
        match answer {
            Answer::Contained { len, at } if chunk.offset == 0 => {
                (state.unmatched, state.counted_at_ms) = (*len, at.0);
            }
            Answer::Contained { .. } => {}
            Answer::Absent if chunk.offset == 0 => return Likeness::Missing,
            _ if chunk.offset > 0 && state.unmatched == 0 => return Likeness::Missing,
            _ => return Likeness::Different,
        }
        let at = PlacementTime(state.counted_at_ms);
        let matched = chunk.elements.iter().filter(|it| !it.is_expired(at));
        state.unmatched = state.unmatched.saturating_sub(matched.count() as u64);
        match chunk.is_last && state.unmatched > 0 {
            true => Likeness::Different,
            false => Likeness::Matching,
        }
    }

    /// Adds the chunk to a tally. A key counts with its last chunk.
    fn add_to(&self, tally: &mut Tally, now: PlacementTime) {
        let (keys, likeness) = (u64::from(self.chunk.is_last), self.state.likeness());
        tally.keys += keys;
        match likeness {
            _ if is_expired(self.pair, now) => tally.expired += keys,
            Likeness::Matching => tally.equal += keys,
            Likeness::Different => tally.different += keys,
            Likeness::Missing => {}
        }
        if likeness == Likeness::Matching || is_expired(self.pair, now) {
            let checksum = file::checksum(&self.pair.key, &self.pair.value);
            tally.checksum = tally.checksum.wrapping_add(checksum);
        }
    }

    fn next_cursor(&self) -> Cursor {
        match self.chunk.is_last {
            true => Cursor {
                key: [&self.pair.key[..], &[0]].concat().into(),
                ..Cursor::default()
            },
            false => Cursor {
                key: self.pair.key.clone(),
                offset: self.chunk.end(),
                ..self.state
            },
        }
    }
}

/// Decodes the pairs of one step: at least one, and at most one of each key.
fn decode_leading<'a>(pairs: &'a [Pair], cursor: &Cursor) -> Result<Vec<KeyChunk<'a>>, ServeError> {
    let (mut pieces, mut bytes, mut state) = (Vec::new(), 0, cursor.clone());
    for pair in pairs.iter().take(STEP_CHUNKS_MAX) {
        let chunk = Chunk::decode(&pair.value)
            .filter(|chunk| chunk.offset == state.offset)
            .ok_or_else(|| chunk_error(pair, "a part of it is missing or damaged in the backup"))?;
        bytes += pair.key.len() + pair.value.len();
        let is_full = !chunk.is_last || bytes >= STEP_BYTES_MAX;
        let state = std::mem::take(&mut state);
        pieces.push(KeyChunk { pair, chunk, state });
        if is_full {
            break;
        }
    }
    Ok(pieces)
}

fn chunk_error(pair: &Pair, reason: &str) -> ServeError {
    Error::Refused(format!("`{}`: {reason}", pair.key.escape_ascii())).into()
}
