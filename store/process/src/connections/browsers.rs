//! Keeps web pages of other origins away from the port.
//!
//! A browser sends requests for any page that it shows. It reaches loopback, and adds the password or
//! the certificate with which its user opened the dashboard. Three rules make such requests harmless:
//!
//! - Only a `POST` of gRPC's content type without `Origin` reaches a service. Browsers add that header
//!   to every `POST`.
//! - Another site may link to a page, but not fetch, embed or frame it.
//! - Without TLS, a page is served only under a name of this process. A site can point its own name at
//!   this address (DNS rebinding), and the browser then takes both for one origin. With TLS, the browser
//!   checks the name against the certificate.

use std::net::{Ipv4Addr, Ipv6Addr};

use axum::body::Body;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, Request, header};
use axum::response::Response;

use crate::security::Denial;

/// The headers with which a browser denies a page to other origins, also if the request did not say
/// where it came from.
const PAGE_HEADERS: [(&str, &str); 3] = [
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

/// The names under which a process serves pages without TLS, besides IP addresses and `localhost`.
#[derive(Debug, Default)]
pub(crate) struct AllowedHosts(Vec<String>);

/// Whether a connection uses TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Plain,
    Tls,
}

/// The kind of response that a request may get, if its caller has the rights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    /// The response of a gRPC service.
    Call,
    /// A page.
    Page,
    /// The status of a health check, without the body. Load balancers send any host name.
    HealthStatus,
}

impl AllowedHosts {
    /// Allows the host of the `advertised` address, and `names`.
    pub(crate) fn new(advertised: &str, names: &[String]) -> AllowedHosts {
        let hosts = names.iter().map(String::as_str).chain([advertised]);
        AllowedHosts(hosts.filter_map(|it| host_name(it.as_bytes())).collect())
    }

    /// Classifies a request.
    ///
    /// # Errors
    /// The request may come from a web page of another origin.
    pub(super) fn classify<B>(
        &self,
        request: &Request<B>,
        transport: Transport,
    ) -> Result<RequestKind, Denial> {
        let headers = request.headers();
        if request.method() == Method::POST && headers.contains_key(header::ORIGIN) {
            return Err(Denial::WebPage);
        }
        if request.method() == Method::POST && is_grpc(headers) {
            return Ok(RequestKind::Call);
        }
        if is_embedded_by_other_origin(headers) {
            return Err(Denial::WebPage);
        }
        if transport == Transport::Tls || self.allows_host_of(request) {
            return Ok(RequestKind::Page);
        }
        match request.uri().path() {
            "/livez" | "/readyz" | "/health" | "/primary" => Ok(RequestKind::HealthStatus),
            "/metrics" if is_scraper(headers) => Ok(RequestKind::Page),
            _ => Err(Denial::UnknownHost),
        }
    }

    /// A request without a host is allowed, because browsers always name one.
    fn allows_host_of<B>(&self, request: &Request<B>) -> bool {
        let in_uri = request.uri().authority().map(|it| it.as_str().as_bytes());
        let in_header = request.headers().get(header::HOST);
        let mut hosts = in_uri.into_iter().chain(in_header.map(|it| it.as_bytes()));
        hosts.all(|it| host_name(it).is_some_and(|name| self.allows(&name)))
    }

    fn allows(&self, name: &str) -> bool {
        let in_brackets = name.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        name.parse::<Ipv4Addr>().is_ok()
            || in_brackets.is_some_and(|it| it.parse::<Ipv6Addr>().is_ok())
            // No site can own a name below `localhost` (RFC 6761, section 6.3).
            || name.rsplit('.').next() == Some("localhost")
            || self.0.iter().any(|it| it == name)
    }
}

impl RequestKind {
    /// Returns the response as this kind of request gets it.
    pub(super) fn finish(self, mut response: Response) -> Response {
        match self {
            RequestKind::Call => return response,
            RequestKind::Page => {}
            RequestKind::HealthStatus => {
                *response.body_mut() = Body::empty();
                response.headers_mut().remove(header::CONTENT_LENGTH);
            }
        }
        for (name, value) in PAGE_HEADERS {
            let value = HeaderValue::from_static(value);
            response.headers_mut().insert(name, value);
        }
        response
    }
}

/// Returns whether a request has gRPC's content type.
pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Returns whether the browser says that another origin wants the response, and not the user in a tab.
/// Browsers say so only to loopback and over TLS.
fn is_embedded_by_other_origin(headers: &HeaderMap) -> bool {
    let site = headers.get("sec-fetch-site");
    let destination = headers.get("sec-fetch-dest");
    site.is_some_and(|it| it != "same-origin" && it != "none")
        && destination.is_none_or(|it| it != "document")
}

/// Returns whether a request is like those of Prometheus, which may know this process by any name.
/// Browsers accept further encodings or none, and a web page cannot change that header.
fn is_scraper(headers: &HeaderMap) -> bool {
    let encodings = headers.get(header::ACCEPT_ENCODING);
    encodings.is_some_and(|it| it == "gzip")
}

/// Returns the host of `HOST` or `HOST:PORT` in lower case, without a final dot.
fn host_name(address: &[u8]) -> Option<String> {
    let authority = Authority::try_from(address).ok()?;
    Some(authority.host().trim_end_matches('.').to_ascii_lowercase())
}

#[cfg(test)]
mod tests;
