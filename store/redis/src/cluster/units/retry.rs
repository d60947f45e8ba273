//! Sends the copies of one call until it is answered or its time is up.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::UnitsMessage;
use tinykv_client::retry::Access;
use tinykv_types::call::{Attempts, CALL_LIFETIME_MS, Call, NextStep, Response};
use tinykv_types::script::ScriptId;
use tinykv_types::unit::{Search, Unit, UnitResult};

use super::{Attachments, SendError, Sender};
use crate::cluster::keyspace::Keyspace;

/// Time allowed for the first copy of a small write. It is short because the leader may be frozen, and
/// doubles after each timeout because the call may be slow.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// Time allowed for all copies of a small call. A call with a script gets three times as much.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time for all copies of any call. The last copy must arrive before the receipt expires.
const CALL_TIMEOUT_MAX: Duration = Duration::from_millis(CALL_LIFETIME_MS - 5_000);

/// Additional time for each word and for each byte of a call, in nanoseconds.
const TIMEOUT_PER_WORD_NS: u64 = 100_000;
const TIMEOUT_PER_BYTE_NS: u64 = 500;

/// Time after which a call is no longer sent to an overloaded leader.
const OVERLOAD_TIME_MAX: Duration = Duration::from_millis(1_800);

/// Pause after a failed copy.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Maximum number of responses that ask for a changed copy.
const AMENDMENTS_MAX: usize = 128;

/// Maximum number of times that recipients are counted for a call. A script may name new channels in each run.
const COUNTS_MAX: usize = 8;

/// Maximum size of the keys that one search in a unit finds.
const LISTING_BYTES_MAX: usize = 16 << 20;

impl Sender {
    /// Returns the results of a call's leading units.
    pub(super) async fn complete(
        &self,
        attempts: &mut Attempts,
        attachments: &Attachments,
    ) -> Result<Vec<UnitResult>, SendError> {
        match self.send_with_retries(attempts, attachments).await {
            Err(SendError::Unavailable(why) | SendError::Refused(why))
                if attempts.call.is_repeated =>
            {
                Err(undetermined(&why))
            }
            outcome => outcome,
        }
    }

    async fn send_with_retries(
        &self,
        attempts: &mut Attempts,
        attachments: &Attachments,
    ) -> Result<Vec<UnitResult>, SendError> {
        let (mut patience, time_max) = time_limits(&attempts.call);
        let client = &self.client;
        let began = client.now();
        let (mut until, mut amendments, mut counts) = (began + time_max, 0, 0);
        let (mut is_short, mut was_overloaded) = (true, false);
        while amendments < AMENDMENTS_MAX {
            let start = client.now();
            // A repeated copy may wait for a long first one, and get its response.
            is_short &= !attempts.call.is_repeated;
            let response = match self
                .send(
                    &attempts.call,
                    is_short,
                    patience.min(until.saturating_sub(start)),
                )
                .await
            {
                Ok(response) => response,
                Err(error) => {
                    if matches!(error, SendError::Undetermined(_)) {
                        attempts.on_undetermined();
                    }
                    let now = client.now();
                    let is_late = now + ATTEMPT_TIMEOUT / 4 >= until;
                    // The rest of an overload would otherwise be retried until all of it has run.
                    let is_excess = was_overloaded && now >= began + OVERLOAD_TIME_MAX;
                    // The first run of a call across regions is then sent by itself.
                    let is_over =
                        (is_excess || attempts.call.spans_regions) && !attempts.call.is_repeated;
                    if is_late || is_over || matches!(error, SendError::Refused(_)) {
                        return Err(error);
                    }
                    patience = patience.max(2 * now.saturating_sub(start));
                    client.sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            match response {
                Response::WrongDeadline(now) => self.observe_time(now),
                Response::TooLongForStream => is_short = false,
                Response::Running => until = began + CALL_TIMEOUT_MAX,
                Response::Overloaded if client.now() >= began + OVERLOAD_TIME_MAX => {
                    return Err(SendError::Unavailable(
                        "the store is overloaded with commands of this kind".to_owned(),
                    ));
                }
                Response::Overloaded => was_overloaded = true,
                _ => {}
            }
            match attempts.on_response(response) {
                NextStep::Done(results) => return Ok(results),
                NextStep::Send => {}
                NextStep::AddScript(id) => add_script(&mut attempts.call, id, attachments)?,
                NextStep::AddListing(search) => {
                    let keys = Box::pin(self.list(&search)).await?;
                    attempts.call.units[0].listings.push((search, keys));
                }
                NextStep::AddRecipients(channels) => {
                    let recipients = &mut attempts.call.recipients;
                    if let Some(hub) = &attachments.hub {
                        recipients
                            .counts
                            .extend(hub.count_recipients(channels).await);
                        recipients.counts.sort_unstable();
                    }
                    counts += 1;
                    recipients.may_ask = counts < COUNTS_MAX;
                }
                NextStep::Undetermined => return Err(undetermined("its reply was lost")),
            }
            amendments += 1;
        }
        Err(SendError::Refused(format!(
            "the script or transaction needs {AMENDMENTS_MAX} or more searches for keys"
        )))
    }

    async fn send(
        &self,
        call: &Call,
        is_short: bool,
        patience: Duration,
    ) -> Result<Response, SendError> {
        // The encoding is a copy, so a call whose words alone are too long is refused before that.
        let words = call.units.iter().flat_map(|unit| &unit.commands).flatten();
        let may_fit = words.map(Bytes::len).sum::<usize>() <= self.message_bytes_max;
        let request = may_fit.then(|| UnitsMessage {
            encoded: call.encode(),
            stamps: call.encode_stamps(),
        });
        let fits = |it: &UnitsMessage| it.encoded.len() + it.stamps.len() <= self.message_bytes_max;
        let Some(request) = request.filter(fits) else {
            return Err(SendError::Refused(format!(
                "the command or transaction takes more than {} bytes; send it in parts",
                self.message_bytes_max
            )));
        };
        let access = if call.may_write() {
            Access::Write
        } else {
            Access::Read
        };
        let overtime = CALL_TIMEOUT_MAX.saturating_sub(patience);
        let response = self
            .client
            .call_units(
                call.home.clone(),
                request,
                access,
                is_short,
                patience,
                overtime,
            )
            .await?;
        Response::decode_with_stamps(&response.encoded, &response.stamps).map_err(|_| {
            let why = "the leader's response cannot be decoded";
            if call.may_write() {
                undetermined(why)
            } else {
                SendError::Refused(why.to_owned())
            }
        })
    }

    async fn list(&self, search: &Search) -> Result<Vec<Bytes>, SendError> {
        let keyspace = Keyspace::Database(search.database);
        let keys = keyspace.matching_names(&self.client, &search.pattern, LISTING_BYTES_MAX);
        keys.await?.ok_or_else(|| {
            SendError::Refused(format!(
                "a search in a script or transaction finds more than {LISTING_BYTES_MAX} bytes of \
                 keys; use SCAN outside it"
            ))
        })
    }
}

/// Adds the text that a leader has asked for. After a second request all texts are sent, which bounds
/// the number of copies.
fn add_script(call: &mut Call, id: ScriptId, attachments: &Attachments) -> Result<(), SendError> {
    let text = attachments
        .scripts
        .get(&id)
        .filter(|text| !call.scripts.contains(text));
    let text = text.ok_or_else(|| SendError::Refused(format!("the script {id} is unknown")))?;
    call.scripts = if call.scripts.is_empty() {
        vec![text.clone()]
    } else {
        attachments.scripts.values().cloned().collect()
    };
    Ok(())
}

/// Returns the time allowed for a call's first copy, and for all copies.
fn time_limits(call: &Call) -> (Duration, Duration) {
    let words = call.units.iter().flat_map(|unit| &unit.commands).flatten();
    let extra = Duration::from_nanos(
        words
            .map(|it| TIMEOUT_PER_WORD_NS + TIMEOUT_PER_BYTE_NS * it.len() as u64)
            .sum(),
    );
    let whole = if call.units.iter().any(Unit::has_script) {
        3 * CALL_TIMEOUT
    } else {
        CALL_TIMEOUT
    };
    // A read has no copies in doubt, so the client can repeat it by itself.
    let first = if call.may_write() {
        ATTEMPT_TIMEOUT
    } else {
        CALL_TIMEOUT
    };
    (first + extra, (whole + 3 * extra).min(CALL_TIMEOUT_MAX))
}

fn undetermined(why: &str) -> SendError {
    SendError::Undetermined(format!("the write may or may not have been applied: {why}"))
}
