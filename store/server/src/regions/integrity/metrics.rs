//! The metrics of damage, of the searches for it, and of failing background tasks.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::gauge::ConstGauge;

use crate::context::background::task_failure;
use crate::regions::RegionsContext;

/// Computes the metrics at scrape time.
pub(crate) struct Gauges(pub(crate) RegionsContext);

impl fmt::Debug for Gauges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gauges").finish_non_exhaustive()
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let stats = self.0.integrity.stats(&self.0);
        let [files, replicas] =
            [stats.verification, stats.comparison].map(Option::unwrap_or_default);
        for (name, help, value) in [
            (
                "tinykv_store_damaged",
                "1 while a damaged file is in use.",
                u64::from(!stats.damage.is_empty()),
            ),
            (
                "tinykv_store_different_regions",
                "Regions whose replicas differ.",
                stats.different_region_ids.len() as u64,
            ),
            (
                "tinykv_store_verification_age_seconds",
                "Time since all files were verified; 0: never.",
                files.age_ms.unwrap_or(0).div_ceil(1000),
            ),
            (
                "tinykv_store_verification_found",
                "Damaged files counted by the last verification.",
                files.found,
            ),
            (
                "tinykv_store_comparison_age_seconds",
                "Time since the replicas were compared; 0: never.",
                replicas.age_ms.unwrap_or(0).div_ceil(1000),
            ),
            (
                "tinykv_store_verification_overdue",
                "1 if no verification or no comparison has ended for two intervals.",
                u64::from(files.is_overdue || replicas.is_overdue),
            ),
            (
                "tinykv_store_task_fails",
                "1 while a background task on a region keeps failing.",
                u64::from(task_failure(&self.0).is_some()),
            ),
        ] {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}
