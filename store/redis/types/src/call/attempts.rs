//! The sender's decisions about one call.
//!
//! Once the outcome of a copy is unknown, all further copies keep its id and home key, and are marked as
//! repeated. Only the response to the latest copy may be passed to [`Attempts::on_response`].

use bytes::Bytes;
use tinykv_command::effects::CallId;
use tinykv_command::value::PlacementTime;

use super::{CALL_LIFETIME_MS, Call, Response};
use crate::script::ScriptId;
use crate::unit::{Channel, Grants, Search, Unit, UnitResult};

/// The home key of a call that declares no key.
const ANY_HOME: Bytes = Bytes::from_static(b"\0");

/// A call that has not been answered yet.
#[derive(Clone, Debug)]
pub struct Attempts {
    /// The next copy to send.
    pub call: Call,
}

/// The sender's next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// The call is finished. Units without a result need a new call.
    Done(Vec<UnitResult>),
    /// The call is to be sent again.
    Send,
    /// The call is to be sent again, with this script's text added.
    AddScript(ScriptId),
    /// The call is to be sent again, with this search's result added to its first unit.
    AddListing(Search),
    /// The call is to be sent again, with the recipients of these channels added.
    AddRecipients(Vec<Channel>),
    /// Any prefix of the units may have run.
    Undetermined,
}

impl Attempts {
    /// Starts a call. `nonce` is random. A wrong estimate `now` costs one more attempt.
    pub fn new(
        units: Vec<Unit>,
        grants: Option<Grants>,
        now: PlacementTime,
        nonce: u64,
    ) -> Attempts {
        let home = units.first().and_then(|unit| unit.declared_keys().next());
        let deadline = now.plus_ms(CALL_LIFETIME_MS);
        let call = Call {
            id: CallId { deadline, nonce },
            may_move: home.is_none(),
            home: home.unwrap_or(ANY_HOME),
            grants,
            units,
            ..Call::default()
        };
        Attempts { call }
    }

    /// Records that the outcome of the latest copy is unknown. If the call is then
    /// [repeated](Call::is_repeated), a sender that gives up must report it as undetermined.
    pub fn on_undetermined(&mut self) {
        self.call.is_repeated = self.call.may_write();
        self.call.may_move = false;
    }

    /// Handles the response to the latest copy.
    pub fn on_response(&mut self, response: Response) -> NextStep {
        let call = &mut self.call;
        match response {
            Response::Ran(results) if (1..=call.units.len()).contains(&results.len()) => {
                NextStep::Done(results)
            }
            Response::NeedsScript(id) => NextStep::AddScript(id),
            Response::NeedsListing(search) => NextStep::AddListing(search),
            Response::NeedsRecipients(channels) => NextStep::AddRecipients(channels),
            Response::Moved(home) if call.may_move => {
                (call.home, call.may_move) = (home, false);
                NextStep::Send
            }
            Response::WrongDeadline(now) if !call.is_repeated => {
                call.id.deadline = now.plus_ms(CALL_LIFETIME_MS);
                NextStep::Send
            }
            Response::Running | Response::Overloaded | Response::TooLongForStream => NextStep::Send,
            _ => NextStep::Undetermined,
        }
    }
}
