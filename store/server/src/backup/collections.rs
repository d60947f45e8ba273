//! Restores and compares collections, chunk by chunk, as units.
//!
//! The chunks of a key are processed in order, possibly by several calls and leaders. The [`Cursor`]
//! carries the state between them. Processing may start again from any earlier cursor.
//!
//! A long collection is written through a draft.

use bytes::Bytes;
use tinykv_backup::{Error, file};
use tinykv_command::value::PlacementTime;
use tinykv_proto::backup::{Cursor, Family, Likeness, Pair, RestoreFileRequest, Tally};
use tinykv_types::call::{Attempts, NextStep};
use tinykv_types::portable::draft::DraftId;
use tinykv_types::portable::{Answer, Chunk, OnConflict, Request};
use tinykv_types::unit::Unit;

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
    /// Whether the key is a client's lock in the region.
    is_held: bool,
}

impl BackupService {
    /// Processes the leading pairs. Returns their number, their tally and the cursor after them.
    /// The number is 0 while a draft is being completed.
    pub(super) async fn restore_chunks(
        &self,
        to: &Destination,
        request: &RestoreFileRequest,
        pairs: &[Pair],
        cursor: &Cursor,
    ) -> Result<(usize, Tally, Cursor), ServeError> {
        let mut pieces = decode_leading(pairs, cursor)?;
        if (!request.writes || request.keeps_values) && draft_of(cursor).is_none() {
            self.compare_chunks(to, &mut pieces).await?;
        }
        let keys = pairs[..pieces.len()].into();
        let held = self.held_locks(to, Family::Collections, keys).await?;
        for piece in pieces.iter_mut().filter(|it| held.contains(&it.pair.key)) {
            piece.is_held = true;
            piece.state.set_likeness(Likeness::Different);
        }
        let first = &pieces[0];
        let begins_draft = first.chunk.offset == 0 && !first.chunk.is_small_collection();
        if request.writes
            && first.is_wanted(self.time())
            && (begins_draft || draft_of(cursor).is_some())
        {
            return self.build_draft(to, request, pairs, pieces.remove(0)).await;
        }
        if request.writes {
            let load = if request.keeps_values {
                Request::Add
            } else {
                Request::Load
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

    /// Takes one step of the draft of the first pair, which `piece` holds.
    async fn build_draft(
        &self,
        to: &Destination,
        request: &RestoreFileRequest,
        pairs: &[Pair],
        mut piece: KeyChunk<'_>,
    ) -> Result<(usize, Tally, Cursor), ServeError> {
        let (key, mut taken) = (&pairs[0].key, 1);
        while piece.chunk.has_room()
            && let Some(pair) = pairs.get(taken)
        {
            piece.chunk.join(decode_chunk(pair, piece.chunk.end())?);
            taken += 1;
        }
        let step = Request::Build {
            draft: draft_of(&piece.state),
            existing: if request.keeps_values {
                OnConflict::Keep
            } else {
                OnConflict::Replace
            },
            chunk: piece.chunk.encode(),
        };
        let units = vec![step.unit(key, None)];
        match self.run_leading(to, &[piece.pair], units).await?.remove(0) {
            Answer::Building(draft) => {
                piece.state.unmatched = draft.0;
                if piece.chunk.is_last {
                    piece.state.key = key.clone();
                    return Ok((0, Tally::default(), piece.state));
                }
            }
            Answer::Different => piece.state.set_likeness(Likeness::Different),
            _ => {}
        }
        let now = self.time();
        let mut tally = Tally {
            bytes: count(&pairs[..taken], now).bytes,
            ..Tally::default()
        };
        piece.add_to(&mut tally, now);
        Ok((taken, tally, piece.next_cursor()))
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
            let likeness = match piece.on_compared(&answer) {
                // A draft publishes a collection whole, so a key with only its first chunks is another one.
                Likeness::Missing if piece.chunk.offset > 0 => Likeness::Different,
                likeness => likeness,
            };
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
        let wanted: Vec<_> = pieces.iter_mut().filter(|it| it.is_wanted(now)).collect();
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
        let pairs = Vec::from_iter(pieces.iter().map(|it| it.pair));
        while let left @ [_, ..] = &pairs[answers.len()..] {
            let units = left
                .iter()
                .map(|it| request(it.value.clone()).unit(&it.key, None));
            answers.extend(self.run_leading(to, left, units.collect()).await?);
        }
        Ok(answers)
    }

    /// Makes one call with a unit for each pair, and returns the leading answers; at least one.
    async fn run_leading(
        &self,
        to: &Destination,
        pairs: &[&Pair],
        units: Vec<Unit>,
    ) -> Result<Vec<Answer>, ServeError> {
        let nonce = self.shared.platform.env().random_u64();
        let mut attempts = Attempts::new(units, None, self.time(), nonce);
        (attempts.call.home, attempts.call.may_move) = (pairs[0].key.clone(), false);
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
        let results = pairs.iter().zip(&results);
        results
            .map(|(pair, result)| Answer::from_result(result).map_err(|it| chunk_error(pair, &it)))
            .collect()
    }
}

impl KeyChunk<'_> {
    /// Returns whether a restore writes the chunk.
    fn is_wanted(&self, now: PlacementTime) -> bool {
        self.state.likeness() == Likeness::Missing && !is_expired(self.pair, now)
    }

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
        if chunk.is_last && state.unmatched > 0 {
            Likeness::Different
        } else {
            Likeness::Matching
        }
    }

    /// Adds the chunk to a tally. A key counts with its last chunk.
    fn add_to(&self, tally: &mut Tally, now: PlacementTime) {
        let (keys, likeness) = (u64::from(self.chunk.is_last), self.state.likeness());
        tally.keys += keys;
        match likeness {
            _ if is_expired(self.pair, now) => tally.expired += keys,
            _ if self.is_held => tally.locks += keys,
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
        if self.chunk.is_last {
            Cursor {
                key: [&self.pair.key[..], &[0]].concat().into(),
                ..Cursor::default()
            }
        } else {
            Cursor {
                key: self.pair.key.clone(),
                offset: self.chunk.end(),
                ..self.state
            }
        }
    }
}

/// Decodes the pairs of one step: some small collections, or one chunk of a long one.
fn decode_leading<'a>(pairs: &'a [Pair], cursor: &Cursor) -> Result<Vec<KeyChunk<'a>>, ServeError> {
    let (mut pieces, mut bytes, mut state) = (Vec::new(), 0, cursor.clone());
    for pair in pairs.iter().take(STEP_CHUNKS_MAX) {
        let chunk = decode_chunk(pair, state.offset)?;
        let is_long = !chunk.is_small_collection();
        if is_long && !pieces.is_empty() {
            break;
        }
        bytes += pair.key.len() + pair.value.len();
        let is_full = is_long || bytes >= STEP_BYTES_MAX;
        let state = std::mem::take(&mut state);
        pieces.push(KeyChunk {
            pair,
            chunk,
            state,
            is_held: false,
        });
        if is_full {
            break;
        }
    }
    Ok(pieces)
}

fn decode_chunk(pair: &Pair, offset: u64) -> Result<Chunk, ServeError> {
    Chunk::decode(&pair.value)
        .filter(|chunk| chunk.offset == offset)
        .ok_or_else(|| chunk_error(pair, "a part of it is missing or damaged in the backup"))
}

/// Returns the draft of the cursor's key. It shares the field `unmatched`, which a missing key does not need.
fn draft_of(cursor: &Cursor) -> Option<DraftId> {
    (cursor.likeness() == Likeness::Missing && cursor.unmatched > 0)
        .then_some(DraftId(cursor.unmatched))
}

fn chunk_error(pair: &Pair, reason: &str) -> ServeError {
    Error::Refused(format!("`{}`: {reason}", pair.key.escape_ascii())).into()
}
