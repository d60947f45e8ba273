//! Times a connection's commands, for `INFO commandstats`.

use std::collections::VecDeque;

use tokio::time::Instant;

use super::pipeline::{Pipeline, SequenceNumber};
use crate::execute::metrics::Metrics;

/// Number of entries for which an idle connection keeps memory.
const IDLE_CAPACITY: usize = 4;

/// The commands whose replies are not encoded yet, in order. The pipeline's limit bounds their number.
#[derive(Debug, Default)]
pub(super) struct Timings(VecDeque<Timing>);

#[derive(Debug)]
struct Timing {
    name: &'static str,
    started: Instant,
    /// The number of the following command. A subscription has no number of its own.
    next: SequenceNumber,
}

impl Timings {
    /// Records the command that has just entered the pipeline.
    pub(super) fn add(&mut self, name: &'static str, started: Instant, pipeline: &Pipeline) {
        let next = pipeline.next_number();
        self.0.push_back(Timing {
            name,
            started,
            next,
        });
    }

    /// Counts the commands that have left the pipeline.
    pub(super) fn report(&mut self, pipeline: &Pipeline, metrics: &Metrics) {
        let count = self
            .0
            .partition_point(|it| pipeline.unsent_before(it.next) == 0);
        if count > 0 {
            let now = Instant::now();
            metrics.on_answered(self.0.drain(..count).map(|it| (it.name, now - it.started)));
        }
        if self.0.is_empty() {
            self.0.shrink_to(IDLE_CAPACITY);
        }
    }
}
