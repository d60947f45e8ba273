//! Builds a collection out of sight, and publishes it with one write of its head.
//!
//! A *draft* consists of pages of the collection's key, so it follows the key through splits and moves. One page
//! holds its state, and any leader can take the next [`Step`] from it. Steps neither lock the key nor conflict
//! with its writers. `builder` turns the chunks into a tree, and sorts them in `runs`.
//!
//! - Each step renews the draft. Once it has expired, no step applies, and its pages are garbage.
//! - A repeated request is harmless. The first step never publishes, so its copies only leave drafts that
//!   expire. The state of a finished draft stays until it expires, and answers the copies of later requests.
//!
//! ```text
//! state = revision:u64 expires_at status [builder]
//! ```

mod builder;
mod runs;

use bytes::Bytes;
use tinykv_command::draft::{DraftChange, Publication};
use tinykv_command::effects::{Generation, PageChange, PageId};
use tinykv_command::limits::COMMAND_BYTES_MAX;
use tinykv_command::value::PlacementTime;
use tinykv_keys::engine;

use super::dump::Pages;
use super::request::{BUILD, convert_expiries, parse_times};
use super::{Answer, CHUNK_BYTES, Chunk, Element};
use crate::context::Context;
use crate::context::session::{Access, Session, raw_key};
use crate::failure::{Failure, Outcome, ensure, error, syntax_error};
use crate::random::Random;
use crate::source::{Source, Unavailable, ValuePart};
use crate::state::State;
use crate::unit::{Budget, Ending, Grants, Stop, Unit, UnitResult};
use crate::varint;
use builder::Builder;

/// Time from a draft's last step to its expiry, in milliseconds.
const LIFETIME_MS: u64 = 600_000;

/// The number of consecutive generations that belong to a draft. The first has only the state.
const GENERATIONS: u64 = 256;

const REVISION_BYTES: usize = 8;

/// Maximum [size](Element::size) of a request's elements, without the last one.
const REQUEST_BYTES_MAX: usize = 2 * CHUNK_BYTES;

/// A longer page gets a log entry of its own. It holds a long part, so its number is new to the draft.
const PAGE_BYTES_MAX: usize = 1 << 20;

const GONE: &str =
    "the parts that were written have expired after 10 minutes without progress; start again";
const DAMAGED: &str = "the parts that were written are damaged; start again";

/// Identifies a draft among those of its key. It is the draft's first generation, and never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DraftId(pub u64);

/// The execution of one [`Request::Build`](super::Request::Build).
pub struct Step<'a> {
    /// The request.
    pub unit: &'a Unit,
    /// The caller's grants, or `None` if it is unrestricted.
    pub grants: Option<&'a Grants>,
    /// Placement's time.
    pub now: PlacementTime,
    /// Random bits. The changes of at most one step with this seed may be applied.
    pub seed: u64,
    /// The size at which a page is split. The work of a step is proportional to it.
    pub page_bytes: usize,
}

/// A draft's state page.
struct StatePage {
    expires_at: PlacementTime,
    status: Status,
    /// The encoded builder of an open draft; empty before the first chunk.
    builder: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    Open = 0,
    /// The collection was published, or its key's expiry had passed.
    Loaded = 1,
    /// The key has kept another value.
    Kept = 2,
}

/// A draft as a step has found it.
struct Draft {
    key: Bytes,
    id: DraftId,
    /// `None` for a new draft.
    revision: Option<Bytes>,
    state: StatePage,
    keeps_value: bool,
}

/// The writes of a step.
struct Writes {
    state: StatePage,
    pages: Vec<PageChange>,
    publication: Option<Publication>,
}

/// Returns whether a unit is to be run as a [`Step`].
pub fn is_step(unit: &Unit) -> bool {
    matches!(&unit.commands[..], [words] if words.len() > 4 && words[0] == BUILD)
}

/// Returns the state page of the draft to which a generation belongs, if it belongs to any.
pub fn state_page(generation: Generation) -> PageId {
    PageId {
        generation: Generation(generation.0 - generation.0 % GENERATIONS),
        // No tree has as many pages.
        number: u64::MAX - 1,
    }
}

/// Returns the time until which the draft with this state needs one of its generations, if it does.
pub fn needed_until(state: &Bytes, generation: Generation) -> Option<PlacementTime> {
    let state = StatePage::decode(state)?;
    let is_needed = state.status == Status::Open || state_page(generation).generation == generation;
    is_needed.then_some(state.expires_at)
}

impl Step<'_> {
    /// Returns the changes to apply in order, and the result once all are applied. If one is refused, the step
    /// must run again.
    ///
    /// # Errors
    /// The source failed.
    ///
    /// # Panics
    /// The unit is not [a step](is_step).
    pub fn run(
        &self,
        source: &mut dyn Source,
    ) -> Result<(Vec<DraftChange>, UnitResult), Unavailable> {
        assert!(is_step(self.unit), "other units run in a workspace");
        let message = match self.try_run(source).map_err(|failure| *failure) {
            Ok((changes, answer)) => return Ok((changes, answer.into_result())),
            Err(Failure::Stop(Stop::Unavailable)) => return Err(Unavailable),
            Err(Failure::Stop(_)) => format!("ERR {DAMAGED}"),
            Err(Failure::Error(text)) => String::from_utf8_lossy(&text).into_owned(),
        };
        let result = UnitResult {
            ending: Ending::Failed(message),
            ..UnitResult::default()
        };
        Ok((Vec::new(), result))
    }

    fn try_run(&self, source: &mut dyn Source) -> Outcome<(Vec<DraftChange>, Answer)> {
        let mut random = Random::new(self.seed);
        let draft = self.open(source, &mut random)?;
        if draft.state.status != Status::Open {
            return Ok((Vec::new(), draft.state.answer(draft.id)));
        }
        let mut has_value = || match source.value(&draft.key, ValuePart::Metadata) {
            Ok(value) => Ok(value.is_some()),
            Err(Unavailable) => Err(Stop::Unavailable),
        };
        let writes = if draft.keeps_value && has_value()? {
            self.writes(Status::Kept)
        } else {
            let mut failure = None;
            let mut page = |id| {
                source
                    .page(&draft.key, id)
                    .map_err(|it| failure = Some(it))
                    .ok()?
            };
            let built = self.build(&draft, &mut Pages(&mut page), random.bits());
            failure.map_or(built, |_| Err(Stop::Unavailable.into()))?
        };
        let answer = writes.state.answer(draft.id);
        Ok((draft.changes(writes, &mut random)?, answer))
    }

    /// Reads or begins the request's draft.
    fn open(&self, source: &mut dyn Source, random: &mut Random) -> Outcome<Draft> {
        let words = &self.unit.commands[0];
        let key = raw_key(self.unit.database, &words[1])?;
        let session = Session {
            grants: self.grants,
            ..Session::default()
        };
        session.check(Access::Write, &key)?;
        let [id, keeps_value] = varint::take_array(&mut &words[3][..]).ok_or_else(syntax_error)?;
        let page = state_page(Generation::from_random(if id == 0 {
            random.bits()
        } else {
            id
        }));
        let mut draft = Draft {
            key,
            id: DraftId(page.generation.0),
            revision: None,
            state: self.writes(Status::Open).state,
            keeps_value: keeps_value > 0,
        };
        if id > 0 {
            let stored = source
                .page(&draft.key, page)
                .map_err(|_| Stop::Unavailable)?;
            let stored = stored.ok_or_else(|| error(GONE))?;
            draft.state = StatePage::decode(&stored).ok_or_else(|| error(DAMAGED))?;
            draft.revision = Some(stored.slice(..REVISION_BYTES));
            ensure(draft.state.expires_at > self.now, GONE)?;
        }
        Ok(draft)
    }

    /// Adds the request's chunk, and continues the work that follows the last one.
    fn build(&self, draft: &Draft, pages: &mut dyn Source, seed: u64) -> Outcome<Writes> {
        let mut state = State::new(self.now, seed, self.page_bytes);
        let mut writes = self.writes(Status::Open);
        {
            let cx = &mut Context::new(&mut state, pages, Budget::UNLIMITED);
            let chunk = parse_chunk(cx, &self.unit.commands[0])?;
            let mut builder = match &draft.state.builder {
                stored if stored.is_empty() => Builder::new(cx, draft.id, &chunk),
                stored => Builder::decode(cx, stored).ok_or_else(|| error(DAMAGED))?,
            };
            if builder.expires_at.is_some_and(|time| time <= self.now) {
                return Ok(self.writes(Status::Loaded));
            }
            builder.receive(cx, &chunk)?;
            if builder.advance(cx)? && draft.revision.is_some() {
                writes.state.status = Status::Loaded;
                writes.publication = Some(Publication {
                    head: builder.into_head(cx)?,
                    keeps_value: draft.keeps_value,
                });
            } else {
                writes.state.builder = builder.encode();
            }
        }
        let trees = state.finish().keys.into_iter();
        writes.pages = trees.flat_map(|(_, change)| change.pages).collect();
        Ok(writes)
    }

    /// Returns writes that only set the status.
    fn writes(&self, status: Status) -> Writes {
        Writes {
            state: StatePage {
                expires_at: self.now.plus_ms(LIFETIME_MS),
                status,
                builder: Bytes::new(),
            },
            pages: Vec::new(),
            publication: None,
        }
    }
}

impl Draft {
    /// Divides writes into log entries. Only the last one changes more of the state than its revision.
    fn changes(&self, writes: Writes, random: &mut Random) -> Outcome<Vec<DraftChange>> {
        let is_long = |page: &PageChange| page.encoded_len() > PAGE_BYTES_MAX;
        let (long, short): (Vec<_>, Vec<_>) = writes.pages.into_iter().partition(is_long);
        let short_bytes: usize = short.iter().map(PageChange::encoded_len).sum();
        ensure(
            short_bytes + PAGE_BYTES_MAX <= COMMAND_BYTES_MAX,
            "the chunk changes too many pages",
        )?;
        let (id, mut revision) = (state_page(Generation(self.id.0)), self.revision.clone());
        let entries = long.into_iter().map(|page| (vec![page], &self.state, None));
        let entries = entries.chain([(short, &writes.state, writes.publication)]);
        let changes = entries.map(|(mut pages, state, publication)| {
            let state = state.encode(random.bits());
            let revision = revision.replace(state.slice(..REVISION_BYTES));
            pages.push(PageChange {
                id,
                contents: Some(state),
            });
            DraftChange {
                key: engine::raw(&self.key).into(),
                state: id,
                revision,
                valid_until: self.state.expires_at,
                pages,
                publication,
            }
        });
        Ok(changes.collect())
    }
}

impl StatePage {
    fn decode(stored: &Bytes) -> Option<StatePage> {
        let mut rest = stored.get(REVISION_BYTES..)?;
        let [expires_at, status] = varint::take_array(&mut rest)?;
        let mut all = [Status::Open, Status::Loaded, Status::Kept].into_iter();
        Some(StatePage {
            expires_at: PlacementTime(expires_at),
            status: all.find(|it| *it as u64 == status)?,
            builder: stored.slice_ref(rest),
        })
    }

    fn encode(&self, revision: u64) -> Bytes {
        let rest = varint::join(&[self.expires_at.0, self.status as u64], &self.builder);
        [&revision.to_le_bytes()[..], &rest].concat().into()
    }

    fn answer(&self, id: DraftId) -> Answer {
        match self.status {
            Status::Open => Answer::Building(id),
            Status::Loaded => Answer::Loaded,
            Status::Kept => Answer::Different,
        }
    }
}

fn parse_chunk(cx: &Context<'_>, words: &[Bytes]) -> Outcome<Chunk> {
    let fits =
        |it: &Chunk| it.size() - it.elements.last().map_or(0, Element::size) <= REQUEST_BYTES_MAX;
    let mut chunk = Chunk::decode_within(&words[4..].concat().into(), REQUEST_BYTES_MAX / 32)
        .filter(fits)
        .ok_or_else(|| error("the chunk is malformed or too long"))?;
    let times = parse_times(cx, words)?;
    convert_expiries(&mut chunk, &|time| times.to_placement(time.0));
    Ok(chunk)
}

#[cfg(test)]
mod tests;
