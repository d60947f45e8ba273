//! The health checks of a process: `/livez`, `/readyz` with its alias `/health`, `/primary`, and gRPC's health service.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures::StreamExt;
use futures::stream::{BoxStream, unfold};
use serde::Serialize;
use tonic::{Request, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{self, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::process::Stop;
use crate::spawn::FatalHandler;

/// Interval at which a watch of gRPC's health service checks for a change.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);

/// The result of a health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Health {
    /// Whether the check has passed. The HTTP status is 200 if so, and 503 otherwise.
    pub healthy: bool,
    /// A description of the process's state.
    pub message: String,
}

/// Answers the health checks of a process that has started. Cheap to clone.
#[derive(Clone)]
pub struct Probes {
    fatal: FatalHandler,
    stop: Stop,
    role: Arc<dyn Fn() -> Health + Send + Sync>,
    is_closed: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl Health {
    /// Creates the result of a check that has passed.
    pub fn healthy(message: impl ToString) -> Health {
        Health {
            healthy: true,
            message: message.to_string(),
        }
    }

    /// Creates the result of a check that has failed.
    pub fn unhealthy(message: impl ToString) -> Health {
        Health {
            healthy: false,
            message: message.to_string(),
        }
    }

    /// Returns the answer of a process that is still starting, if `path` is a health check.
    pub(crate) fn while_starting(path: &str, reason: &str) -> Option<Health> {
        match path {
            "/livez" => Some(Health::healthy("starting")),
            "/readyz" | "/health" | "/primary" => Some(Health::unhealthy(reason)),
            _ => None,
        }
    }
}

impl IntoResponse for Health {
    fn into_response(self) -> Response {
        let code = if self.healthy {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        (code, axum::Json(self)).into_response()
    }
}

impl Probes {
    /// Creates the checks. `role` returns whether the running process is ready, and must not block.
    pub fn new(
        fatal: FatalHandler,
        stop: Stop,
        role: impl Fn() -> Health + Send + Sync + 'static,
    ) -> Probes {
        Probes {
            fatal,
            stop,
            role: Arc::new(role),
            is_closed: Arc::new(|| false),
        }
    }

    /// Adds the function that returns whether the cluster refuses clients. It must not block.
    #[must_use]
    pub fn with_closed_check(self, is_closed: impl Fn() -> bool + Send + Sync + 'static) -> Probes {
        Probes {
            is_closed: Arc::new(is_closed),
            ..self
        }
    }

    /// Returns the pages.
    pub fn router(&self) -> Router {
        let page = |check: fn(&Probes) -> Health| {
            let probes = self.clone();
            get(move || std::future::ready(check(&probes)))
        };
        Router::new()
            .route("/livez", page(Probes::liveness))
            .route("/readyz", page(Probes::readiness))
            .route("/health", page(Probes::readiness))
            .route("/primary", page(Probes::primacy))
    }

    /// Returns gRPC's health service, which reports readiness.
    pub fn service(&self) -> HealthServer<Probes> {
        HealthServer::new(self.clone())
    }

    /// Fails only if a restart would help.
    fn liveness(&self) -> Health {
        match self.fatal.first_exited() {
            Some(part) if !self.stop.is_requested() => {
                Health::unhealthy(format!("{part} has ended"))
            }
            _ => Health::healthy("running"),
        }
    }

    /// Returns the result of `/readyz`.
    pub fn readiness(&self) -> Health {
        match self.liveness() {
            _ if self.stop.is_announced() => Health::unhealthy("stopping"),
            liveness if !liveness.healthy => liveness,
            _ => (self.role)(),
        }
    }

    /// Returns the result of `/primary`, which passes if the process is ready and its cluster serves clients.
    pub fn primacy(&self) -> Health {
        if (self.is_closed)() {
            Health::unhealthy(
                "this cluster refuses clients: it is a standby, or has handed over to one",
            )
        } else {
            self.readiness()
        }
    }

    fn status(&self) -> HealthCheckResponse {
        let status = if self.readiness().healthy {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        };
        HealthCheckResponse {
            status: status.into(),
        }
    }
}

#[tonic::async_trait]
impl health_server::Health for Probes {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<tonic::Response<HealthCheckResponse>, Status> {
        if request.get_ref().service.is_empty() {
            Ok(self.status().into())
        } else {
            Err(Status::not_found("service not registered"))
        }
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<tonic::Response<Self::WatchStream>, Status> {
        self.check(request).await?;
        let changes = unfold((self.clone(), None), async |(probes, last)| {
            loop {
                let (is_stopping, status) = (probes.stop.is_requested(), probes.status());
                if Some(status) != last {
                    return Some((Ok(status), (probes, Some(status))));
                }
                if is_stopping {
                    return None;
                }
                tokio::time::sleep(WATCH_INTERVAL).await;
            }
        });
        Ok(changes.boxed().into())
    }
}
