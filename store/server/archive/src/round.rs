//! The messages of one cut: a survey, a pause of the stores that have answered, and a second survey.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::archive_request::Step;
use tinykv_proto::archive::{ArchiveResponse, Batch, NoteCut, Survey, Witness};

use crate::coordinator::Coordinator;
use crate::cut::{Capture, NoCut, StoreView, decide};
use crate::ranges::Positions;

/// The time limit of a pause is three round trips, and at least this.
const PAUSE_LIMIT_MIN: Duration = Duration::from_millis(80);

/// A round continues without a store after this time, if the others suffice.
const PROMPT_TIME: Duration = Duration::from_millis(50);

/// The reason that a round has no cut.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RoundError {
    NoCut(NoCut),
    /// The journal of this store has reached its limit.
    JournalFull(u64),
    /// A store lacks a cut that it has noted.
    GoneBack,
}

/// The rounds of one attempt.
pub(crate) struct Rounds<'a> {
    coordinator: &'a Coordinator<'a>,
    views: BTreeMap<u64, StoreView>,
    /// The length of the last round's pause.
    pub(crate) paused: Duration,
    /// The stores that have answered the last round's first survey.
    pub(crate) answered: Vec<u64>,
}

impl<'a> Rounds<'a> {
    pub(crate) fn new(coordinator: &'a Coordinator<'a>) -> Rounds<'a> {
        Rounds {
            coordinator,
            views: BTreeMap::new(),
            paused: Duration::ZERO,
            answered: Vec::new(),
        }
    }

    /// Takes a cut. Returns `None`, and pauses nothing, if the `last` one is still current.
    pub(crate) async fn take(
        &mut self,
        last: Option<&Positions>,
    ) -> Result<Option<Capture>, RoundError> {
        self.paused = Duration::ZERO;

        // Survey the stores without pausing them. An idle cluster needs no more. Otherwise this survey
        // is the baseline that reveals which leaderships change during the pause.
        let (stores, round_trip) = self.survey().await?;
        self.answered.clone_from(&stores);
        if last == Some(&self.decide(&stores)?.positions) {
            return Ok(None);
        }

        // Pause all stores before capturing any, because a capture ends its store's pause. The cut
        // could otherwise miss a write on a resumed store, yet have a later one on a store that had not
        // paused yet (B6).
        let coordinator = self.coordinator;
        let views = &self.views;
        let began = coordinator.host.now();
        let limit = PAUSE_LIMIT_MIN.max(3 * round_trip);
        let pause = |store: u64| {
            coordinator.call_within(limit, store, Step::PauseUs(limit.as_micros() as u64))
        };
        let mut pauses = Vec::new();
        if !planted(Mutant::CaptureBeforeAllPaused) {
            pauses = join_all(stores.iter().map(|it| pause(*it))).await;
        }
        self.paused = coordinator.host.now().saturating_sub(began);

        // Capture the positions with a second survey. It carries the pause's token, and fails if the
        // pause has expired. A store that did not confirm its pause is skipped.
        let capture = |(at, &store): (usize, &u64)| {
            let paused = pauses.get(at).cloned();
            async move {
                let paused = match paused {
                    Some(paused) => paused,
                    None => pause(store).await,
                };
                let survey = Survey {
                    known: views[&store].token,
                    pause: paused?.token,
                    witnessed: coordinator.witnessed(store),
                };
                let limit = limit + coordinator.timing.cut;
                Some((
                    store,
                    coordinator
                        .call_within(limit, store, Step::Survey(survey))
                        .await?,
                ))
            }
        };
        let captures = Vec::from_iter(stores.iter().enumerate().map(capture));
        let mut captured = Vec::new();
        for (store, survey) in join_all(captures).await.into_iter().flatten() {
            if survey.has_gone_back {
                return Err(RoundError::GoneBack);
            }
            self.views.entry(store).or_default().on_captured(survey);
            captured.push(store);
        }

        // Decide from the captured stores alone, because the views of the others predate the pause.
        self.decide(&captured).map(Some)
    }

    /// Surveys all stores. Returns those that have answered, and the longest time that one took.
    pub(crate) async fn survey(&mut self) -> Result<(Vec<u64>, Duration), RoundError> {
        let coordinator = self.coordinator;
        let (stores, began) = (coordinator.stores(), coordinator.host.now());
        self.views.retain(|store, _| stores.contains(store));
        let mut calls = FuturesUnordered::new();
        for store in stores {
            let step = Step::Survey(Survey {
                known: self.views.entry(store).or_default().token,
                pause: 0,
                witnessed: coordinator.witnessed(store),
            });
            calls.push(async move {
                (
                    store,
                    coordinator
                        .call_within(2 * coordinator.timing.cut, store, step)
                        .await,
                )
            });
        }
        let (mut answered, mut round_trip, mut largest) = (Vec::new(), Duration::ZERO, 0);
        loop {
            let answer = tokio::select! {
                biased;
                answer = calls.next() => answer,
                () = coordinator.host.sleep(PROMPT_TIME) => match self.decide(&answered) {
                    Ok(_) => None,
                    Err(_) => continue,
                },
            };
            match answer {
                Some((_, Some(survey))) if survey.has_gone_back => {
                    return Err(RoundError::GoneBack);
                }
                Some((store, Some(survey))) if survey.is_journal_full => {
                    return Err(RoundError::JournalFull(store));
                }
                Some((store, Some(survey))) => {
                    round_trip = coordinator.host.now().saturating_sub(began);
                    largest = survey.journal_bytes.max(largest);
                    self.views.entry(store).or_default().on_ready(survey);
                    answered.push(store);
                }
                Some((_, None)) => {}
                None => break,
            }
        }
        *coordinator.journal_bytes.lock() = largest;
        Ok((answered, round_trip))
    }

    fn decide(&self, stores: &[u64]) -> Result<Capture, RoundError> {
        let views = Vec::from_iter(stores.iter().map(|it| &self.views[it]));
        decide(self.coordinator.record().series, &views).map_err(RoundError::NoCut)
    }
}

impl Coordinator<'_> {
    /// Makes stores note a cut. Returns the witnesses for its batch, with the earlier cuts of all others.
    pub(crate) async fn gather_witnesses(&self, stores: &[u64], timestamp: u64) -> Vec<Witness> {
        let note = |&store: &u64| {
            let witnessed = self.witnessed(store);
            let step = Step::NoteCut(NoteCut {
                timestamp,
                witnessed,
            });
            self.call_within(self.timing.cut, store, step)
        };
        let responses = join_all(stores.iter().map(note)).await;
        let mut all = self.witnesses.lock().clone();
        let noted = stores.iter().zip(responses).filter(|(_, it)| it.is_some());
        all.extend(noted.map(|(store, _)| (*store, timestamp)));
        let present = self.stores().into_iter();
        Vec::from_iter(present.filter_map(|store| {
            let timestamp = *all.get(&store)?;
            Some(Witness { store, timestamp })
        }))
    }

    /// Makes the next rounds check the witnesses of a batch.
    pub(crate) fn expect_witnesses(&self, batch: &Batch) {
        let named = batch.witnesses.iter().map(|it| (it.store, it.timestamp));
        *self.witnesses.lock() = named.collect();
    }

    fn witnessed(&self, store: u64) -> u64 {
        self.witnesses.lock().get(&store).copied().unwrap_or(0)
    }

    async fn call_within(
        &self,
        limit: Duration,
        store: u64,
        step: Step,
    ) -> Option<ArchiveResponse> {
        tokio::select! {
            biased;
            response = self.call(store, self.request("", step)) => response.ok(),
            () = self.host.sleep(limit) => None,
        }
    }
}
