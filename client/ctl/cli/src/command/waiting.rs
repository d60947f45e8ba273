//! Explains a wrong address while a command still waits for placement, which may be starting.

use std::time::Duration;

use tinykv_client::placement::CallError;
use tinykv_console::failure::{ADDRESS_ADVICE, Failure};
use tinykv_console::global::Global;
use tinykv_console::output::print_note;
use tinykv_proto::pdpb::GetMembersRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// The time after which a command counts as waiting, and the timeout of the check for Redis.
const DELAY: Duration = Duration::from_millis(500);

/// Runs a command, and prints a hint if no placement member answers. Fails at once on a Redis port.
pub(super) async fn with_address_hints(
    global: &Global,
    command: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let hint = async {
        sleep(DELAY).await;
        if let Err(error @ CallError::Unreachable { .. }) =
            global.link().call(GetMembersRequest::default()).await
        {
            refuse_redis_port(global).await?;
            print_note(&format!("still trying: {error}\n{ADDRESS_ADVICE}"));
        }
        std::future::pending().await
    };
    let outcome = tokio::select! {
        biased;
        outcome = command => outcome,
        refusal = hint => return refusal,
    };
    if let Err(Failure::Unreachable(_)) = outcome {
        refuse_redis_port(global).await?;
    }
    outcome
}

async fn refuse_redis_port(global: &Global) -> Result<(), Failure> {
    match &global.placement[..] {
        [only] if timeout(DELAY, is_redis(only)).await == Ok(Some(true)) => {
            Err(Failure::Unreachable(format!(
                "{only} is a Redis port: give placement's address with -u (port 2379 in a playground)"
            )))
        }
        _ => Ok(()),
    }
}

async fn is_redis(address: &str) -> Option<bool> {
    let (mut stream, mut reply) = (TcpStream::connect(address).await.ok()?, [0; 5]);
    stream.write_all(b"PING\r\n").await.ok()?;
    stream.read_exact(&mut reply).await.ok()?;
    Some(matches!(&reply, b"+PONG" | b"-NOAU"))
}
