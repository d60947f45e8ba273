//! Finds the waiting commands that need the same regions as one that has failed.
//!
//! They fail without being sent. Each would otherwise wait as long again, and delay the commands on other regions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::routing::Route;
use tinykv_types::reply::Reply;

use super::Executor;
use crate::cluster::refusal;
use crate::cluster::units::SendError;
use crate::plan::Call;

/// Time from which a write of unknown outcome shows a silent region, and not just a change of leader.
const SILENCE_MIN: Duration = Duration::from_secs(5);

/// The regions of a failed call, of which at least one is unavailable.
#[derive(Debug)]
pub(crate) struct Outage {
    routes: Vec<Arc<Route>>,
    /// The reply to the commands that need them all.
    pub(crate) error: Reply,
}

impl Outage {
    /// Returns whether a call needs all of the regions.
    pub(crate) fn affects(&self, call: &Call) -> bool {
        let keys = call.needed_keys();
        let is_needed = |route: &Arc<Route>| keys.iter().any(|key| route.bounds().contains(key));
        self.routes.iter().all(is_needed)
    }
}

impl Executor {
    /// Returns the outage that the failure of a call on raw `keys` shows, if any. `began` is on the client's clock.
    pub(crate) async fn find_outage(
        &self,
        error: &SendError,
        mut keys: Vec<Bytes>,
        began: Duration,
    ) -> Option<Outage> {
        let why = match error {
            SendError::Unavailable(why) => why.clone(),
            SendError::Undetermined(_) if self.client.now() >= began + SILENCE_MIN => {
                "the region has not answered an earlier command of this connection".to_owned()
            }
            SendError::Undetermined(_) | SendError::Refused(_) => return None,
        };
        keys.sort_unstable();
        let routes = self.sender.routes_of(&keys).await.ok()?;
        (!routes.is_empty()).then(|| Outage {
            routes,
            error: refusal::from_unit_error(SendError::Unavailable(why)),
        })
    }
}
