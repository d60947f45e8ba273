use super::RequestKind::{Call, HealthStatus, Page};
use super::Transport::{Plain, Tls};
use super::*;

const GRPC: (&str, &str) = ("content-type", "application/grpc+proto");
const FOREIGN: (&str, &str) = ("host", "page.example:2379");

fn classify(
    transport: Transport,
    line: &str,
    headers: &[(&str, &str)],
) -> Result<RequestKind, Denial> {
    let (method, uri) = line.split_once(' ').expect("a method and a target");
    let mut request = Request::builder().method(method).uri(uri);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let hosts = AllowedHosts::new("Store-1.example:20160", &["proxy.example".to_owned()]);
    hosts.classify(&request.body(()).expect("a request"), transport)
}

#[test]
fn only_a_grpc_post_without_an_origin_is_a_call() {
    for transport in [Plain, Tls] {
        let kind = |line, headers| classify(transport, line, headers);
        assert_eq!(kind("POST /a.B/C", &[GRPC, FOREIGN]), Ok(Call));
        assert_eq!(kind("GET /a.B/C", &[GRPC]), Ok(Page));
        assert_eq!(
            kind("POST /a.B/C", &[("content-type", "text/plain")]),
            Ok(Page)
        );
        for origin in ["https://page.example", "http://localhost:2379", "null"] {
            let kind = classify(transport, "POST /a.B/C", &[GRPC, ("origin", origin)]);
            assert_eq!(kind, Err(Denial::WebPage), "{origin}");
        }
    }
}

#[test]
fn a_page_without_tls_needs_a_name_of_the_process() {
    let kind = |transport, host| classify(transport, "GET /dashboard", &[("host", host)]);
    for own in [
        "127.0.0.1:2379",
        "10.0.0.1",
        "[::1]:2379",
        "[::ffff:a00:1]",
        "localhost:8080",
        "LocalHost.",
        "store-1.localhost:1",
        "store-1.example.:80",
        "proxy.example",
    ] {
        assert_eq!(kind(Plain, own), Ok(Page), "{own}");
    }
    for foreign in [
        "page.example:2379",
        "store-1",
        "127.0.0.1.page.example",
        "localhost.page.example",
        "notlocalhost",
        "sub.proxy.example",
        "a b",
        "",
    ] {
        assert_eq!(kind(Plain, foreign), Err(Denial::UnknownHost), "{foreign}");
        assert_eq!(kind(Tls, foreign), Ok(Page), "{foreign}");
    }
    let in_target = classify(Plain, "GET http://page.example/dashboard", &[]);
    assert_eq!(in_target, Err(Denial::UnknownHost));
    let disguised = classify(Plain, "GET /dashboard", &[GRPC, FOREIGN]);
    assert_eq!(disguised, Err(Denial::UnknownHost));
}

#[test]
fn probes_and_prometheus_may_use_any_name() {
    assert_eq!(classify(Plain, "GET /readyz", &[FOREIGN]), Ok(HealthStatus));
    let kind = |line, encodings| classify(Plain, line, &[FOREIGN, ("accept-encoding", encodings)]);
    assert_eq!(kind("GET /metrics", "gzip"), Ok(Page));
    for (line, encodings) in [
        ("GET /metrics", "gzip, deflate"),
        ("GET /metrics", "identity"),
        ("GET /pd/api/v1/regions", "gzip"),
    ] {
        assert_eq!(kind(line, encodings), Err(Denial::UnknownHost), "{line}");
    }
}

#[test]
fn another_origin_may_link_to_a_page_but_not_embed_it() {
    for (site, destination, expected) in [
        ("none", "document", Ok(Page)),
        ("cross-site", "document", Ok(Page)),
        ("same-origin", "script", Ok(Page)),
        ("cross-site", "iframe", Err(Denial::WebPage)),
        ("same-site", "empty", Err(Denial::WebPage)),
    ] {
        let headers = [("sec-fetch-site", site), ("sec-fetch-dest", destination)];
        let kind = classify(Tls, "GET /dashboard", &headers);
        assert_eq!(kind, expected, "{site} {destination}");
    }
}
