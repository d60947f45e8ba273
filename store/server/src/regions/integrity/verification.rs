//! Reads all of a store's files periodically: the tables, the log, the manifest and the identity.
//!
//! A pass reads files, not regions, so it wakes no region. It pauses after each step in proportion
//! to the bytes read. A restart resumes it at the saved position among the tables.

use std::error::Error;
use std::fmt::Display;
use std::time::Duration;

use tinykv_lsm::VerificationCursor;

use super::{Schedule, WAIT_MAX, pause, repair, wall_ms};
use crate::regions::RegionsContext;

/// The delay of a store's very first pass.
const FIRST_DELAY: Duration = Duration::from_mins(10);
/// The delay before a failed step is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The bytes that a step has read, or `None` if nothing was left.
type StepResult = Result<Option<u64>, Box<dyn Error + Send + Sync>>;

/// Runs the passes until the store stops.
pub async fn run(context: RegionsContext, schedule: Schedule) {
    let now_ms = wall_ms(&context);
    context
        .integrity
        .with_record(|it| it.verification.enable(schedule.interval, now_ms));
    while wait_or_verify(&context, schedule).await.is_some() {}
}

/// Completes a pass if one is due, and otherwise waits. Returns `None` if the store stops.
async fn wait_or_verify(context: &RegionsContext, schedule: Schedule) -> Option<()> {
    let (cursor, now_ms) = (
        context.platform.lsm().begin_verification(),
        wall_ms(context),
    );
    let start = (cursor.table, cursor.partition, cursor.end);
    if let Err(left) = context
        .integrity
        .with_record(|it| it.verification.resume(start, FIRST_DELAY, now_ms))
    {
        return pause(context, left.min(WAIT_MAX)).await;
    }
    while run_step(context, schedule, verify_next_blocks).await? {}
    for number in context.platform.engine().log_reader().segments() {
        run_step(context, schedule, move |context| {
            let segment = context
                .platform
                .engine()
                .log_reader()
                .verify_segment(number)?;
            count_damage(context, segment.damage);
            Ok(Some(segment.bytes))
        })
        .await?;
    }
    run_step(context, schedule, verify_metadata).await?;
    let now_ms = wall_ms(context);
    context
        .integrity
        .with_record(|it| it.verification.finish(now_ms));
    Some(())
}

/// Runs a step on the pool until it succeeds, and pauses. Returns whether the step had work, or
/// `None` if the store stops.
async fn run_step(
    context: &RegionsContext,
    schedule: Schedule,
    step: impl Fn(&RegionsContext) -> StepResult + Copy + Send + 'static,
) -> Option<bool> {
    loop {
        let shared = context.clone();
        match context.platform.on_pool(move || step(&shared)).await.ok()? {
            Ok(None) => return Some(false),
            Ok(Some(bytes)) => {
                context
                    .integrity
                    .with_record(|it| it.verification.counts.checked += bytes);
                return pause(context, schedule.pause_after(bytes))
                    .await
                    .map(|()| true);
            }
            Err(error) => tracing::warn!("the verification of files has to wait: {error}"),
        }
        pause(context, RETRY_DELAY).await?;
    }
}

fn verify_next_blocks(context: &RegionsContext) -> StepResult {
    let position = context.integrity.with_record(|it| it.verification.position);
    let (table, partition, end) = position.expect("a pass is in progress");
    let mut cursor = VerificationCursor {
        table,
        partition,
        end,
    };
    let bytes = context.platform.lsm().verify_next(&mut cursor)?;
    // The damage must be in the record before the position that follows it.
    if context.platform.lsm().has_suspects() {
        repair::examine(context)?;
    }
    context
        .integrity
        .with_record(|it| it.verification.position = Some((cursor.table, cursor.partition, end)));
    Ok(bytes)
}

fn verify_metadata(context: &RegionsContext) -> StepResult {
    let engine = context.platform.engine();
    count_damage(context, engine.lsm().verify_manifest()?);
    count_damage(context, engine.log_reader().verify_identity()?);
    for path in context.cluster.files().verify()? {
        count_damage(context, Some(path.display()));
    }
    Ok(None)
}

fn count_damage(context: &RegionsContext, damage: Option<impl Display>) {
    if let Some(damage) = damage {
        tracing::error!("a damaged file is replaced: {damage}");
        context
            .integrity
            .with_record(|it| it.verification.counts.found += 1);
    }
}
