//! Tests unmodified job queues that build on Redis.

use tinykv_harness::fixtures::PYTHON;
use tinykv_harness::scenario::{self, JobQueue};
use tinykv_harness::skip;

use crate::{binary, within_limit};

#[test]
fn bullmq_runs_each_job_once_across_a_split_and_kills() {
    run_jobs(JobQueue::Bullmq);
}

#[test]
fn celery_runs_each_job_once_across_a_split_and_kills() {
    run_jobs(JobQueue::Celery);
}

fn run_jobs(queue: JobQueue) {
    if !within_limit(async { Ok(queue.is_installed().await) }) {
        let how =
            format!("not found; run .ci/install and set {PYTHON} and TINYKV_TEST_NODE_MODULES");
        return skip(&format!("{queue:?}"), &how);
    }
    let report = within_limit(scenario::jobs(binary(), queue, 200, 2));
    println!("{report:?}");
    assert_eq!((report.jobs, report.splits, report.kills), (200, 1, 2));
}
