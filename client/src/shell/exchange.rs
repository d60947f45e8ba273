//! Sends one request to a store and classifies the result.

use std::error::Error;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_proto::TOO_MANY_CONNECTIONS;
use tinykv_tls::Recipient;
use tokio::sync::oneshot;
use tonic::{Code, Status};

use super::Driver;
use super::batch_stream::StreamError;
use super::connections::{Connection, Connections, has_cause, is_unsent, root_cause};
use super::messages::{Messages, Transport};
use super::upload_window::{SMALL_BYTES_MAX, Turn};
use crate::retry::{Access, Call, Failure, Misrouted, Target};

/// Sends the prepared request to its target. The request includes the deadline (K5).
pub(super) async fn exchange(
    driver: &Driver,
    call: &Call,
    target: &Target,
    messages: &mut dyn Messages,
) -> Result<(), Failure> {
    let (connections, own, clock) = (&driver.connections, driver.own.as_ref(), driver.clock);
    let began = call.deadline() - call.time_for_attempt();
    let deadline = began + target.timeout;
    let overtime = messages
        .overtime()
        .filter(|_| call.access() == Access::Read);
    let latest = overtime.map_or(deadline, |it| call.deadline().saturating_add(it));
    if let Some(own) = own.filter(|own| own.id() == target.peer.store) {
        return tokio::select! {
            biased;
            sent = messages.send(Transport::InProcess(own), latest.saturating_sub(began)) => {
                sent.unwrap_or_else(|status| Err(classify(&status, target.timeout)))
            }
            failure = driver.give_up_read(target, None, deadline, latest) => Err(failure),
        };
    }
    let pool = messages.pool();
    let connections = pool.as_ref().unwrap_or(connections);
    let connection = match connections.get_open(&target.address) {
        Some(connection) => connection,
        None => Box::pin(connect(driver, connections, target, deadline)).await?,
    };
    let give_up = pin!(async {
        match call.access() {
            Access::Write => driver.give_up_write(target, &connection, deadline).await,
            Access::Read if overtime.is_some() => {
                driver
                    .give_up_read(target, Some(&connection), deadline, latest)
                    .await
            }
            Access::Read => {
                driver
                    .give_up_long_poll(target, &connection, deadline, call.deadline())
                    .await
            }
        }
    });
    // A store may have taken over another's IP. Only a new connection resolves the host name again.
    let on_refusal = |failure: &Failure| {
        if let Failure::Misrouted {
            how: Misrouted::StoreMismatch,
            ..
        } = failure
        {
            connections.on_failure(&connection);
        }
    };
    let cluster = driver.placement.cluster_id();
    if pool.is_none()
        && let Some(stream) = connection.stream(cluster)
        && let Some(command) = messages.as_command(&stream)
    {
        let called = stream
            .call(|id, buffer| command.encode(id, buffer), give_up)
            .await;
        let answer = on_stream_result(connections, &connection, called, began)?;
        return command.on_response(answer).inspect_err(on_refusal);
    }
    let bytes = messages.upload_bytes();
    let (turn, admitted) = (bytes > SMALL_BYTES_MAX)
        .then(|| {
            queue_upload(
                connections,
                &connection,
                bytes,
                deadline.saturating_sub(clock.now()),
            )
        })
        .unzip();
    let via = Transport::Channel(connection.store_channel(cluster).clone(), turn);
    let sent = messages.send(via, latest.saturating_sub(clock.now()));
    if let Some(admitted) = admitted
        && let Ok(Err(unsent)) = admitted.await
    {
        return Err(unsent);
    }
    let outcome = tokio::select! {
        biased;
        answer = sent => Ok(answer),
        failure = give_up => Err(failure),
    };
    match outcome {
        Ok(Ok(verdict)) => {
            connections.on_answer(&connection);
            verdict.inspect_err(on_refusal)
        }
        Ok(Err(status)) => Err(on_unary_failure(
            connections,
            &connection,
            &status,
            began,
            target.timeout,
        )),
        Err(failure) => {
            connections.on_timeout(&connection, began);
            Err(failure)
        }
    }
}

/// Returns the wait of a large request for room in the upload window, and a receiver of its result.
fn queue_upload(
    connections: &Arc<Connections>,
    connection: &Arc<Connection>,
    bytes: usize,
    time_left: Duration,
) -> (Turn, oneshot::Receiver<Result<(), Failure>>) {
    let (connections, connection) = (Arc::clone(connections), Arc::clone(connection));
    let (report, admitted) = oneshot::channel();
    let turn = async move {
        let mut room = connection.uploads().reserve(bytes, time_left).await;
        if room.is_ok() && !connections.is_open(&connection) {
            room = Err(Failure::Busy {
                reason: "the connection failed while the request waited for room".to_owned(),
                wait: Duration::ZERO,
            });
        }
        report
            .send(room.as_ref().map(drop).map_err(Failure::clone))
            .ok()?;
        room.ok()
    };
    (Box::pin(turn), admitted)
}

/// Returns the connection to a target, and opens it if necessary.
async fn connect(
    driver: &Driver,
    connections: &Connections,
    target: &Target,
    deadline: Duration,
) -> Result<Arc<Connection>, Failure> {
    tokio::select! {
        biased;
        connected = connections.get(&target.address) => {
            connected.map_err(|cause| Failure::NotSent { cause: cause.to_string() })
        }
        failure = driver.give_up_connecting(target, deadline) => Err(failure),
    }
}

/// Converts the result of a request on a batch stream, and updates the connection's health.
fn on_stream_result(
    connections: &Connections,
    connection: &Connection,
    called: Result<Bytes, StreamError>,
    began: Duration,
) -> Result<Bytes, Failure> {
    match called {
        Ok(answer) => Ok(answer),
        // The request was not sent, so it may be retried at the same store.
        Err(StreamError::NotTaken) => Err(Failure::Busy {
            reason: "the stream took no more requests".to_owned(),
            wait: Duration::ZERO,
        }),
        Err(StreamError::Lost(cause)) => {
            connections.on_failure(connection);
            Err(Failure::Lost {
                cause: cause.to_string(),
            })
        }
        Err(StreamError::Silent(failure)) => {
            connections.on_timeout(connection, began);
            Err(failure)
        }
    }
}

/// Classifies a failed unary call, and updates the connection's health.
fn on_unary_failure(
    connections: &Connections,
    connection: &Connection,
    status: &Status,
    began: Duration,
    timeout: Duration,
) -> Failure {
    if status.source().is_none() {
        // The status came from the server, so the connection works.
        connections.on_answer(connection);
    } else if status.code() == Code::DeadlineExceeded {
        connections.on_timeout(connection, began);
    } else {
        connections.on_failure(connection);
    }
    classify(status, timeout)
}

/// Converts a gRPC status into a `Failure`.
fn classify(status: &Status, timeout: Duration) -> Failure {
    if let Some(cause) = Recipient::refusal_in(status) {
        return Failure::NotSent {
            cause: cause.to_owned(),
        };
    }
    if is_unsent(status) {
        return Failure::NotSent {
            cause: root_cause(status),
        };
    }
    if has_cause::<tonic::TimeoutExpired>(status) {
        return Failure::TimedOut { after: timeout };
    }
    match status.code() {
        Code::Unimplemented if status.message().is_empty() => Failure::Refused {
            message: "the store does not know this call".to_owned(),
        },
        Code::InvalidArgument
        | Code::Unimplemented
        | Code::FailedPrecondition
        | Code::PermissionDenied
        | Code::Unauthenticated => Failure::Refused {
            message: status.message().to_owned(),
        },
        Code::DeadlineExceeded => Failure::TimedOut { after: timeout },
        Code::Unavailable | Code::OutOfRange if is_refused_unread(status) => Failure::Refused {
            message: status.message().to_owned(),
        },
        Code::OutOfRange => Failure::Undetermined {
            message: status.message().to_owned(),
        },
        _ => {
            let cause = match status.source() {
                Some(source) => root_cause(source),
                None => format!("{:?}: {}", status.code(), status.message()),
            };
            Failure::Lost { cause }
        }
    }
}

/// Returns whether a store refused the request before decoding it.
fn is_refused_unread(status: &Status) -> bool {
    // tonic uses the same text for a response that is too long. Only a status from the store has
    // headers.
    let is_too_long = status
        .message()
        .contains("decoded message length too large");
    status.message() == TOO_MANY_CONNECTIONS || is_too_long && !status.metadata().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_by_the_store_is_definite() {
        let received = |status: Status| {
            let response = status.into_http::<()>();
            Status::from_header_map(response.headers()).expect("a status")
        };
        let too_long = |what| Status::out_of_range(format!("{what} message length too large"));
        for (status, is_refusal) in [
            (received(Status::unavailable(TOO_MANY_CONNECTIONS)), true),
            (received(Status::permission_denied("no grant")), true),
            (received(Status::invalid_argument("no key")), true),
            (received(too_long("decoded")), true),
            (received(too_long("encoded")), false),
            (too_long("decoded"), false),
            (received(Status::unavailable("a proxy lost it")), false),
        ] {
            let failure = classify(&status, Duration::ZERO);
            let is_final = matches!(failure, Failure::Refused { .. });
            assert_eq!(is_final, is_refusal, "{status:?}");
            assert_eq!(failure.proves_not_applied(), is_refusal, "{status:?}");
        }
    }
}
