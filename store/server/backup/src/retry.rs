//! Retries the calls of a coordinator that fail for a while.

use std::time::Duration;

use crate::{Error, Runtime};

/// Maximum duration of consecutive failed attempts. It is long enough to outlast a bucket outage of
/// a minute or two.
const STALL_TIME_MAX: Duration = Duration::from_secs(180);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A retry policy that delays each retry and gives up after a long run of failures.
#[derive(Debug, Default)]
pub(crate) struct RetryPolicy {
    since: Option<Duration>,
}

impl RetryPolicy {
    pub(crate) async fn wait(&mut self, runtime: &dyn Runtime, error: Error) -> Result<(), Error> {
        let (Error::Unavailable(reason) | Error::Outage(reason)) = error else {
            return Err(error);
        };
        let now = runtime.now();
        if now > *self.since.get_or_insert(now) + STALL_TIME_MAX {
            let seconds = STALL_TIME_MAX.as_secs();
            return Err(Error::Unavailable(format!(
                "no progress for {seconds} s ({reason}): see `tinykv-ctl status`"
            )));
        }
        runtime.sleep(RETRY_INTERVAL).await;
        Ok(())
    }
}

/// Retries `attempt` while it fails with a temporary error.
pub(crate) async fn with_retries<T, F>(
    runtime: &dyn Runtime,
    attempt: impl Fn() -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut patience = RetryPolicy::default();
    loop {
        match attempt().await {
            Err(error) => patience.wait(runtime, error).await?,
            done => return done,
        }
    }
}

pub(crate) fn no_leader() -> Error {
    Error::Unavailable("a region has no leader".to_owned())
}
