//! The pages that processes serve beside gRPC.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// How long one page may take.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The body of a page.
///
/// # Errors
/// It could not be had in time, or its status is not 200.
pub async fn get(address: &str, path: &str) -> Result<String, String> {
    let (status, body) = answer(address, path).await?;
    match status {
        200 => Ok(body),
        _ => Err(format!("http://{address}{path}: status {status}: {body}")),
    }
}

/// The status and the body of a page.
///
/// # Errors
/// The process does not answer in time.
pub async fn answer(address: &str, path: &str) -> Result<(u16, String), String> {
    let shown = format!("http://{address}{path}");
    let exchange = async {
        let mut connection = TcpStream::connect(address).await?;
        // In version 1.0 an answer is never sent in chunks.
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
