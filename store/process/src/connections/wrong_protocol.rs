//! Answers Redis clients and typed commands on a gRPC port. The HTTP server would leave them waiting, or
//! reject them without a reason.

use tokio::io::AsyncWriteExt;

use super::connection::Connection;

const REFUSAL: &[u8] =
    b"-ERR this port serves gRPC and HTTP: send Redis commands to a store's --resp-addr \
    (port 6380 in a playground)\r\n";

/// Returns the connection, unless its first line is text but not an HTTP request.
pub(super) async fn refuse_if_redis(mut connection: Connection) -> Option<Connection> {
    if !is_redis(connection.peek_more().await.ok()?) {
        return Some(connection);
    }
    connection.write_all(REFUSAL).await.ok()?;
    connection.shutdown().await.ok()?;
    None
}

fn is_redis(start: &[u8]) -> bool {
    let line = start
        .iter()
        .position(|it| *it == b'\n')
        .and_then(|end| str::from_utf8(&start[..end]).ok());
    line.is_some_and(|it| {
        it.starts_with(|first: char| first == '*' || first.is_ascii_alphabetic())
            && !it.contains(" HTTP/")
    })
}

#[cfg(test)]
mod tests {
    use super::is_redis;

    #[test]
    fn no_start_of_an_http_request_is_taken_for_redis() {
        for request in [
            "PRI * HTTP/2.0\r\n\r\nSM\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\n",
            "\r\nGET / HTTP/1.0\n",
        ] {
            assert!((0..=request.len()).all(|end| !is_redis(&request.as_bytes()[..end])));
        }
        assert!(is_redis(b"*1\r\n$4\r\nPING\r\n") && is_redis(b"GET key\n"));
    }
}
