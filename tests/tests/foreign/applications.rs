//! Tests unmodified libraries that build on Redis: job queues, a cache and rate limiters.

use std::process::Command;

use tinykv_harness::operator::split;

use super::{PYTHON, SPLIT_LIMIT, assert_success, cluster, skip};
use crate::within_limit;

#[test]
fn rq_django_redis_and_limits_work() {
    let python = std::env::var(PYTHON).unwrap_or_else(|_| "python3".to_owned());
    let probe = Command::new(&python)
        .args(["-c", "import rq, django_redis, limits"])
        .output();
    if !probe.is_ok_and(|output| output.status.success()) {
        let how = format!("{python} lacks them; run .ci/install and set {PYTHON}");
        return skip("RQ, django-redis and limits", &how);
    }
    let cluster = cluster();
    // RQ's jobs and its queues are in different regions.
    within_limit(split(&cluster.placements(), &["rq:q"], SPLIT_LIMIT));
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/foreign/applications.py");
    let output = Command::new(&python)
        .arg(script)
        .args(cluster.resp())
        .output();
    assert_success(&output.expect("it ran a moment ago"), &cluster);
}

#[test]
fn sidekiq_runs_queued_scheduled_and_failing_jobs() {
    let probe = Command::new("sidekiq").arg("--version").output();
    if !probe.is_ok_and(|output| output.stdout.starts_with(b"Sidekiq 6.")) {
        return skip("Sidekiq", "version 6 is not on the PATH; run .ci/install");
    }
    let cluster = cluster();
    // Each push is then a transaction across regions, on `queue:default` and `queues`.
    within_limit(split(&cluster.placements(), &["queues"], SPLIT_LIMIT));
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/foreign/sidekiq_jobs.rb");
    let output = Command::new("ruby")
        .arg(script)
        .args(cluster.resp())
        .output();
    assert_success(&output.expect("Sidekiq needs Ruby"), &cluster);
}
