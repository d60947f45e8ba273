//! Fetches the HTTP pages that processes serve alongside gRPC.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Timeout for fetching one page.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Fetches a page and returns its body.
///
/// # Errors
/// The request fails or times out, or the status is not 200.
pub async fn get(address: &str, path: &str) -> Result<String, String> {
    let (status, body) = get_with_status(address, path).await?;
    match status {
        200 => Ok(body),
        _ => Err(format!("http://{address}{path}: status {status}: {body}")),
    }
}

/// Fetches a page and returns its status and body.
///
/// # Errors
/// The request fails or times out.
pub async fn get_with_status(address: &str, path: &str) -> Result<(u16, String), String> {
    let shown = format!("http://{address}{path}");
    let exchange = async {
        let mut connection = TcpStream::connect(address).await?;
        // HTTP/1.0 responses are never chunked.
        let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n");
        connection.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        connection.read_to_string(&mut answer).await?;
        std::io::Result::Ok(answer)
    };
    let answer = tokio::time::timeout(TIMEOUT, exchange).await;
    let answer = answer.map_err(|_| format!("{shown}: no answer in {TIMEOUT:?}"))?;
    let answer = answer.map_err(|error| format!("{shown}: {error}"))?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    let status = status.ok_or_else(|| format!("{shown}: no status: {head}"))?;
    Ok((status, body.to_owned()))
}
