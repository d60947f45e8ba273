//! Group discovery for a newly added member. The process queries its `--join` contacts until one
//! returns the group's members. The result is persisted in the data directory, so this happens only
//! once.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_process::failure::Failure;
use tinykv_proto::placement::members_client::MembersClient;
use tinykv_proto::placement::{JoinRequest, JoinResponse};
use tinykv_raft::PeerId;
use tinykv_tls::{Channel, Credentials};
use tonic::{Code, Response, Status};

use super::known::{JoinedGroup, KnownMembers};
use crate::config::{InitialCluster, InitialMember};

/// Delay between two rounds of join requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Number of rounds between two log messages about the wait.
const ROUNDS_PER_LOG: u32 = 10;
/// Timeout for a join request. The contacted member may have to wait for a leader.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Persists the group described in a join response. `own` is this member's name and address.
///
/// # Errors
/// [`Failure::Configuration`] if the response names no group, [`Failure::Storage`] if the write
/// fails.
pub fn accept(
    answer: JoinResponse,
    name: &str,
    address: &str,
    known_members: &KnownMembers,
) -> Result<InitialCluster, Failure> {
    let (joined, incarnations) = parse_response(answer, name, address)?;
    let remembered = known_members.persist_join(&joined, incarnations);
    remembered.map_err(|error| {
        Failure::storage(format!(
            "cannot persist the group that this member joins: {error}"
        ))
        .unless_shortage(&error)
    })?;
    Ok(cluster_of(joined))
}

pub(crate) fn cluster_of(joined: JoinedGroup) -> InitialCluster {
    let JoinedGroup {
        group,
        own,
        members,
    } = joined;
    InitialCluster::joined(group, own, members)
}

/// The group, and the incarnations of its members.
type JoinOutcome = (JoinedGroup, BTreeMap<PeerId, u64>);

/// Asks the `contacts` for admission until one responds.
///
/// # Errors
/// [`Failure::Configuration`] if the group does not know this member.
pub(crate) async fn join_with_retries(
    name: &str,
    address: &str,
    contacts: &[String],
    credentials: &Credentials,
) -> Result<JoinResponse, Failure> {
    let request = JoinRequest {
        name: name.to_owned(),
        url: format!("http://{address}"),
        ..JoinRequest::default()
    };
    for round in 1_u32.. {
        let mut happened = String::new();
        for contact in contacts {
            match request_join(contact, request.clone(), credentials).await {
                Ok(answer) if answer.refusal.is_empty() => return Ok(answer),
                Ok(answer) => return Err(Failure::configuration(answer.refusal)),
                Err(status) if status.code() == Code::Unimplemented => {
                    return Err(Failure::configuration(format!(
                        "{contact} of --join is not a placement member"
                    )));
                }
                Err(status) => happened = format!("{contact}: {}", status.message()),
            }
        }
        if round % ROUNDS_PER_LOG == 1 {
            tracing::warn!("waiting for a member named by --join to respond ({happened})");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    unreachable!("it asks for ever")
}

async fn request_join(
    contact: &str,
    request: JoinRequest,
    credentials: &Credentials,
) -> Result<JoinResponse, Status> {
    with_timeout(MembersClient::new(connect(contact, credentials).await?).join(request)).await
}

pub(super) async fn connect(contact: &str, credentials: &Credentials) -> Result<Channel, Status> {
    let channel = credentials
        .open_channel(contact.trim_start_matches("http://"))
        .await;
    channel.map_err(|error| Status::unavailable(error.to_string()))
}

pub(super) async fn with_timeout<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(JOIN_TIMEOUT, call).await {
        Ok(answer) => Ok(answer?.into_inner()),
        Err(_) => Err(Status::deadline_exceeded("no answer in time")),
    }
}

fn parse_response(answer: JoinResponse, name: &str, address: &str) -> Result<JoinOutcome, Failure> {
    let own = InitialMember {
        id: PeerId(answer.member_id),
        name: name.to_owned(),
        address: address.to_owned(),
    };
    let (mut members, mut incarnations) = (Vec::new(), BTreeMap::new());
    for member in answer.members {
        let id = PeerId(member.member_id);
        incarnations.insert(id, member.incarnation);
        let address = member.url.trim_start_matches("http://").to_owned();
        members.push(InitialMember {
            id,
            name: member.name,
            address,
        });
    }
    let is_sound = answer.group != 0 && own.id.0 != 0 && !members.is_empty();
    if is_sound {
        let group = answer.group;
        let joined = JoinedGroup {
            group,
            own,
            members,
        };
        Ok((joined, incarnations))
    } else {
        Err(Failure::configuration(
            "the contacted member returned an incomplete group",
        ))
    }
}
