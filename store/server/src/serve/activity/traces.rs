//! Sends calls to an OpenTelemetry collector. The request id serves as the trace id, so a request's
//! attempts on all stores appear in one trace. Spans wait in a bounded queue and are dropped if the
//! collector does not keep up.

use std::num::NonZeroU64;
use std::time::{Duration, UNIX_EPOCH};

use opentelemetry::trace::{
    Span, SpanContext, SpanKind, Status, TraceContextExt, TraceState, Tracer, TracerProvider,
};
use opentelemetry::{Context, KeyValue, SpanId, TraceFlags};
use opentelemetry_otlp::{SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider};
use tinykv_client::Address;
use tinykv_process::failure::Failure;
use tinykv_replica::StoreId;

use super::CallGuard;

pub(super) struct Traces {
    tracer: SdkTracer,
    one_in: NonZeroU64,
}

impl Traces {
    pub(super) fn new(
        collector: &Address,
        one_in: NonZeroU64,
        store: StoreId,
    ) -> Result<Traces, Failure> {
        let exporter = SpanExporter::builder()
            .with_tonic()
            .with_endpoint(format!("http://{collector}"))
            .build();
        let exporter = exporter.map_err(|error| {
            Failure::configuration(format!("--otlp-endpoint {collector}: {error}"))
        })?;
        let resource = Resource::builder()
            .with_service_name("tinykv-store")
            .with_attribute(KeyValue::new("service.instance.id", store.to_string()));
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(resource.build());
        Ok(Traces {
            tracer: provider.build().tracer("tinykv"),
            one_in,
        })
    }

    /// Returns whether to trace a request. The choice depends on the request id, so all stores
    /// trace the same requests. A request without an id is chosen by its local sequence number.
    pub(super) fn should_sample(&self, id: u64, number: u64) -> bool {
        (if id == 0 { number + 1 } else { id }) % self.one_in == 0
    }

    pub(super) fn record(&self, call: &CallGuard<'_>, took: Duration) {
        let parent = match call.id {
            0 => Context::new(),
            id => Context::new().with_remote_span_context(SpanContext::new(
                u128::from(id).into(),
                SpanId::from(id),
                TraceFlags::SAMPLED,
                true,
                TraceState::NONE,
            )),
        };
        let ended = UNIX_EPOCH + call.env.wall_clock();
        let attributes = [
            KeyValue::new("tinykv.region", call.region.0.cast_signed()),
            KeyValue::new("tinykv.client", call.client()),
        ];
        let span = self
            .tracer
            .span_builder(call.name)
            .with_kind(SpanKind::Server)
            .with_start_time(ended - took);
        let mut span = span
            .with_attributes(attributes)
            .start_with_context(&self.tracer, &parent);
        span.set_status(call.failure.map_or(Status::Ok, Status::error));
        span.end_with_timestamp(ended);
    }
}
