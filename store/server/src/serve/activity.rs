//! Monitoring of client calls for operators: latencies, callers, the slow log and traces.
//!
//! None of these contain keys or values.

mod latencies;
mod samples;
mod traces;

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tinykv_client::Address;
use tinykv_env::Env;
use tinykv_process::failure::Failure;
use tinykv_process::security::Session;
use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use latencies::Latencies;
use traces::Traces;

pub(crate) use samples::Samples;

/// Maximum number of slow calls logged per second. The next log line reports how many were omitted.
const SLOW_LINES_MAX: u64 = 20;

/// Number of calls after each sample whose caller is always recorded. After that, one call in
/// [`CALLER_SAMPLE_PERIOD`] is recorded.
const ALWAYS_RECORDED_CALLS: u64 = 1_000;
const CALLER_SAMPLE_PERIOD: u64 = 61;

/// Maximum number of (region, caller) pairs recorded between two samples. Further pairs are
/// dropped.
const CALLERS_MAX: usize = 10_000;

/// Records the latency, caller and outcome of client calls.
pub(crate) struct Activity {
    latencies: Arc<Latencies>,
    slow: Duration,
    slow_lines: Mutex<SlowLogLimiter>,
    traces: Option<Traces>,
    /// Number of calls since the last sample.
    calls: AtomicU64,
    failed: AtomicU64,
    callers: Mutex<BTreeMap<(GroupId, String), u64>>,
}

#[derive(Debug, Default)]
struct SlowLogLimiter {
    second: u64,
    written: u64,
    omitted: u64,
}

/// A call in progress. It is recorded on drop, so a call whose client disconnected is recorded too.
pub(crate) struct CallGuard<'a> {
    pub(crate) activity: &'a Activity,
    pub(crate) env: &'a dyn Env,
    pub(crate) session: Option<&'a Session>,
    pub(crate) name: &'static str,
    pub(crate) is_read: bool,
    /// The client's request id, or 0 if it sent none.
    pub(crate) id: u64,
    pub(crate) region: GroupId,
    pub(crate) begun: Duration,
    /// The reason for the failure, if the call failed.
    pub(crate) failure: Option<&'static str>,
}

/// The settings of the slow log and of traces.
pub(crate) struct ActivityOptions {
    pub(crate) slow_log_ms: u64,
    /// The collector that receives traces. Without one, no call is traced.
    pub(crate) otlp_endpoint: Option<Address>,
    pub(crate) trace_one_in: NonZeroU64,
}

impl Activity {
    pub(crate) fn new(options: &ActivityOptions, store: StoreId) -> Result<Activity, Failure> {
        let traces = |address| Traces::new(address, options.trace_one_in, store);
        Ok(Activity {
            latencies: Arc::default(),
            slow: Duration::from_millis(options.slow_log_ms),
            slow_lines: Mutex::default(),
            traces: options.otlp_endpoint.as_ref().map(traces).transpose()?,
            calls: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            callers: Mutex::default(),
        })
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register_collector(Box::new(Arc::clone(&self.latencies)));
    }

    fn record(&self, call: &CallGuard<'_>) {
        let now = call.env.now();
        let took = now.saturating_sub(call.begun);
        self.latencies.count(took, call.is_read);
        if call.failure.is_some() {
            self.failed.fetch_add(1, Ordering::Relaxed);
        }
        let number = self.calls.fetch_add(1, Ordering::Relaxed);
        if number < ALWAYS_RECORDED_CALLS || number.is_multiple_of(CALLER_SAMPLE_PERIOD) {
            let mut callers = self.callers.lock();
            if callers.len() < CALLERS_MAX {
                *callers.entry((call.region, call.client())).or_default() += 1;
            }
        }
        let (is_slow, region, outcome) = (
            took >= self.slow,
            call.region.0,
            call.failure.unwrap_or("ok"),
        );
        let request = format_args!("{:016x}", call.id);
        if is_slow && let Some(left_out) = self.slow_lines.lock().admit(now) {
            tracing::warn!(target: "slow", request, call = call.name, region, client = call.client(), ?took, outcome, left_out, "slow call");
        } else {
            tracing::debug!(
                request,
                call = call.name,
                region,
                client = call.client(),
                ?took,
                outcome,
                "call"
            );
        }
        if let Some(traces) = self
            .traces
            .as_ref()
            .filter(|it| is_slow || it.should_sample(call.id, number))
        {
            traces.record(call, took);
        }
    }
}

impl SlowLogLimiter {
    /// Returns the number of lines omitted before this one, or `None` if this line must be omitted
    /// too.
    fn admit(&mut self, now: Duration) -> Option<u64> {
        if self.second != now.as_secs() {
            (self.second, self.written) = (now.as_secs(), 0);
        }
        if self.written == SLOW_LINES_MAX {
            self.omitted += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.omitted))
    }
}

impl CallGuard<'_> {
    fn client(&self) -> String {
        self.session
            .map_or_else(|| "Redis clients".to_owned(), Session::to_string)
    }
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.activity.record(self);
    }
}
