//! Reports a process's security status in its log, in its metrics and in `tinykv-ctl status`.

use std::collections::BTreeMap;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tinykv_proto::security::protection_server::Protection;
use tinykv_proto::security::{DescribeRequest, DescribeResponse};
use tinykv_tls::Tls;
use tonic::{Request, Response, Status};

use super::Guard;

impl Guard {
    pub(crate) fn register(&self, registry: &mut Registry) {
        self.audit.register(registry);
        if let Some(tls) = &self.tls {
            registry.register_collector(Box::new(ExpiryCollector(tls.clone())));
        }
    }

    /// Returns the data directory if every account of the host can enter it (P6). Without
    /// certificates that does not count, because those accounts can also use the ports.
    pub fn open_data_dir(&self) -> Option<PathBuf> {
        let saved = self.saved.as_ref().filter(|_| self.has_tls())?;
        let dir = saved.dir().canonicalize().ok()?;
        let is_open = |path: &Path| path.metadata().is_ok_and(|it| it.mode() & 0o001 != 0);
        dir.ancestors().all(is_open).then_some(dir)
    }

    /// Returns security warnings, each phrased to follow a subject such as "this process".
    pub(crate) fn warnings(&self) -> Vec<String> {
        let lacks = match (self.args.requires_tls(), self.policy.load().is_enabled) {
            (_, true) => None,
            (true, false) => Some(
                "without authentication, so every certificate that names no user may do everything: run \
                 `tinykv-ctl auth enable`",
            ),
            (false, false) => Some(
                "without requiring TLS and authentication, so every program that reaches it may do everything: \
                 see docs/security.md",
            ),
        };
        let open = self
            .exposed
            .zip(lacks)
            .map(|(address, lacks)| format!("listens on {address} {lacks}"));
        open.into_iter()
            .chain(self.redis_warning())
            .chain(self.tls.iter().flat_map(Tls::warnings))
            .collect()
    }
}

#[tonic::async_trait]
impl Protection for Guard {
    async fn describe(
        &self,
        _: Request<DescribeRequest>,
    ) -> Result<Response<DescribeResponse>, Status> {
        Ok(Response::new(DescribeResponse {
            has_tls: self.has_tls(),
            revision: self.revision(),
            warnings: self.warnings(),
        }))
    }
}

#[derive(Debug)]
struct ExpiryCollector(Tls);

impl Collector for ExpiryCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut ends = BTreeMap::new();
        for certificate in self.0.certificates() {
            // The encoder does not escape labels.
            let name = certificate.name.replace(['\\', '"', '\n'], "_");
            let end = ends.entry(name).or_insert(certificate.not_after);
            *end = certificate.not_after.min(*end);
        }
        let help = "End of the validity of each certificate in use, in seconds since 1970";
        let name = "tinykv_certificate_expiry_timestamp_seconds";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (name, end) in ends {
            let seconds = end.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
            ConstGauge::new(seconds).encode(family.encode_family(&[("certificate", name)])?)?;
        }
        Ok(())
    }
}
