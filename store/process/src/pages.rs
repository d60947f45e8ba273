//! The HTTP endpoint `/metrics`.

use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;

/// Returns the router for the page of metrics.
pub fn router(metrics: Arc<Registry>) -> Router {
    let metrics = move |headers: HeaderMap| {
        let metrics = Arc::clone(&metrics);
        async move { render(&metrics, wants_plain(&headers)) }
    };
    Router::new().route("/metrics", get(metrics))
}

/// Returns whether the client accepts the Prometheus text format but not OpenMetrics.
fn wants_plain(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(header::ACCEPT).iter();
    let accepted: Vec<&str> = accepted.filter_map(|value| value.to_str().ok()).collect();
    let accepted = accepted.join(",").to_ascii_lowercase();
    let takes = |kind: &str| accepted.split(',').any(|it| it.trim().starts_with(kind));
    takes("text/plain") && !takes("application/openmetrics-text")
}

fn render(metrics: &Registry, is_plain: bool) -> impl IntoResponse + use<> {
    const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";
    let mut text = String::new();
    match encode(&mut text, metrics) {
        Ok(()) if is_plain => {
            let text = to_plain_format(&text);
            (StatusCode::OK, [(header::CONTENT_TYPE, PLAIN)], text)
        }
        Ok(()) => (StatusCode::OK, [(header::CONTENT_TYPE, OPEN_METRICS)], text),
        Err(error) => (
            StatusCode::INTERNAL_SERVER_ERROR,
            [(header::CONTENT_TYPE, "text/plain")],
            error.to_string(),
        ),
    }
}

/// Converts OpenMetrics text to the older Prometheus text format. That format describes a counter
/// under the name of its samples, and has no units and no end marker.
fn to_plain_format(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len());
    let mut help = None;
    for line in open_metrics.lines() {
        if line.starts_with("# HELP ") {
            help = Some(line);
        } else if let Some((name, kind)) = line
            .strip_prefix("# TYPE ")
            .and_then(|line| line.split_once(' '))
        {
            let suffix = if kind == "counter" { "_total" } else { "" };
            let words = help.take().and_then(|line| line.splitn(4, ' ').nth(3));
            if let Some(words) = words {
                text.push_str(&format!("# HELP {name}{suffix} {words}\n"));
            }
            text.push_str(&format!("# TYPE {name}{suffix} {kind}\n"));
        } else if !line.starts_with("# ") {
            text.push_str(line);
            text.push('\n');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn plain_text_is_served_only_if_openmetrics_is_not_accepted() {
        for (accept, expected) in [
            ("", false),
            ("*/*", false),
            ("text/plain", true),
            ("text/html, Text/Plain;version=0.0.4;q=0.5,*/*;q=0.1", true),
            (
                "application/openmetrics-text;version=1.0.0,text/plain;q=0.5",
                false,
            ),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, HeaderValue::from_static(accept));
            assert_eq!(wants_plain(&headers), expected, "{accept}");
        }
        assert!(!wants_plain(&HeaderMap::new()));
    }

    #[test]
    fn the_plain_format_adds_the_total_suffix_to_counter_metadata() {
        let open_metrics = "# HELP calls Calls so far.\n# TYPE calls counter\ncalls_total{a=\"b\"} 1\n\
                            # HELP size Bytes.\n# TYPE size gauge\n# UNIT size bytes\nsize 2\n# EOF\n";
        let expected = "# HELP calls_total Calls so far.\n# TYPE calls_total counter\n\
                        calls_total{a=\"b\"} 1\n# HELP size Bytes.\n# TYPE size gauge\nsize 2\n";
        assert_eq!(to_plain_format(open_metrics), expected);
    }
}
