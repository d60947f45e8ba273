//! Drops journals that have grown too large, so that an unreachable archive fails no write (B9).
//!
//! A store does that itself for the regions that it leads. Its surveys ask the coordinator to do it for all.

use tinykv_command::archive::{Action, Mode};
use tinykv_keys::Bounds;
use tinykv_lsm::Lsm;
use tinykv_machine::{archive, space};
use tinykv_proto::archive::Span;

use super::ArchiveService;
use crate::context::StoreContext;
use crate::context::background::published_state;
use crate::serve::ServeError;

/// Maximum size of a region's journal, which its snapshots carry.
const REGION_BYTES_MAX: u64 = 2 << 30;

/// All journals may take one part in this many of the disk, and no more than is free.
const DISK_DIVISOR: u64 = 10;

/// The limit on a full disk.
const LIMIT_MIN: u64 = 4 << 20;

/// An estimate includes trimmed records for a while, so up to this many bytes are read to confirm it.
const CONFIRMED_BYTES_MAX: u64 = 256 << 20;

const CHECKS_PER_INTERVAL: u32 = 5;

/// The size of a store's journals at the last check.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) bytes: u64,
    pub(super) is_full: bool,
}

/// Checks the journals while the cluster has an archive, until the store stops.
pub(crate) async fn run(context: StoreContext, service: ArchiveService) {
    let checks = async {
        loop {
            // After a restart without placement, only the regions show that there are journals.
            if service.usage.lock().bytes == 0 && !is_recording(&context) {
                context.cluster.await_archive(true).await;
            }
            context
                .platform
                .sleep(context.intervals.gc / CHECKS_PER_INTERVAL)
                .await;
            if let Err(error) = check(&context, &service).await {
                tracing::debug!("the size of the journals is unknown: {}", error.summary());
            }
        }
    };
    tokio::select! {
        biased;
        () = context.stop.requested() => {}
        () = checks => {}
    }
}

fn is_recording(context: &StoreContext) -> bool {
    let mut entries = context.platform.directory().after(Default::default());
    entries.any(|it| published_state(&it).archive.mode == Mode::Recording)
}

async fn check(context: &StoreContext, service: &ArchiveService) -> Result<(), ServeError> {
    let (env, dir) = (context.platform.env(), &context.data_dir);
    let share = env.total_space(dir).unwrap_or(u64::MAX) / DISK_DIVISOR;
    let free = if context.platform.disk_is_low() {
        0
    } else {
        env.available_space(dir).unwrap_or(u64::MAX)
    };
    let lsm = context.platform.lsm().clone();
    let usage = service
        .on_pool(move || measure(&lsm, &Bounds::ALL, share.min(free).max(LIMIT_MIN)))
        .await?;
    *service.usage.lock() = usage;
    if !usage.is_full && usage.bytes < REGION_BYTES_MAX {
        return Ok(());
    }
    let limit = if usage.is_full { 0 } else { REGION_BYTES_MAX };
    for led in service.led_regions(&[Span::default()]) {
        let (lsm, region) = (context.platform.lsm().clone(), led.region.clone());
        if led.state.mode == Mode::Recording
            && service
                .on_pool(move || measure(&lsm, &space::bounds(&region), limit))
                .await?
                .is_full
        {
            let _is_checked_again = service
                .propose(&led, led.state.series, Action::Abandon)
                .await;
        }
    }
    Ok(())
}

fn measure(lsm: &Lsm, bounds: &Bounds<'_>, limit: u64) -> Result<Usage, ServeError> {
    let range = archive::range(bounds);
    let bytes = lsm.live_in_tables(&range.start, &range.end)
        + lsm.live_in_memory(&range.start, &range.end).bytes;
    let (mut confirmed, needed) = (0, limit.min(CONFIRMED_BYTES_MAX));
    if bytes > limit {
        let iter = lsm.snapshot().iter_once(&range.start, &range.end)?;
        let mut iter = iter.with_headers_only();
        while confirmed <= needed && iter.next()? {
            confirmed += (iter.key().len() + iter.value_len()) as u64;
        }
    }
    Ok(Usage {
        bytes,
        is_full: confirmed > needed,
    })
}
