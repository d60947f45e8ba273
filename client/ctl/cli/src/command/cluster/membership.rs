//! `member add | remove`: adds and removes placement members without downtime.

use serde::Serialize;
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output};
use tinykv_console::profile::address_from_url;
use tinykv_proto::placement::change_members_request::Change;
use tinykv_proto::placement::{ChangeMembersRequest, MemberStanding, MemberStatus, NewMember};

use super::wait::{DefaultWait, Stage, poll_until_done};

/// Flags of `member add`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
First add the member by name and address, then start its process with an empty data directory and \
--join. It becomes a voter once it has the whole log. Three members tolerate one failure and five \
tolerate two; an even number tolerates no more failures than the odd number below it.")]
pub(crate) struct Add {
    /// Name of the new member
    #[arg(value_name = "NAME")]
    name: String,
    /// Address at which clients, stores and the other members will reach it
    #[arg(value_name = "HOST:PORT")]
    address: String,
    /// Wait until the member is a voter, up to --timeout
    #[arg(long)]
    wait: bool,
}

/// Flags of `member remove`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Remove {
    /// Member name or id
    #[arg(value_name = "MEMBER")]
    member: String,
    #[command(flatten)]
    waiting: DefaultWait,
}

/// The subcommands of `member leader`.
#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum Leader {
    /// Transfer leadership to another member
    Transfer {
        /// Name or id of the new leader
        member: String,
    },
}

/// A member's state in the placement driver's Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum MembershipState {
    /// The member was added, but its process has not joined yet.
    Invited,
    /// The member is catching up on the log.
    Joining,
    /// The member is a voter.
    Voting,
    /// The member was removed, but counts toward the quorum until the removal is committed.
    Leaving,
}

/// A placement member and its role in the Raft group.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct GroupMember {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) standing: MembershipState,
    pub(crate) leader: bool,
}

impl Add {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let link = global.link();
        let new = NewMember {
            name: self.name.clone(),
            url: format!("http://{}", self.address),
        };
        // Safe to retry: adding a member that is already invited changes nothing.
        let seats = change_members(&link, Some(Change::Add(new))).await?;
        let others = seats
            .iter()
            .filter(|it| it.standing == MembershipState::Voting);
        let contacts: Vec<&str> = others.map(|it| it.address.as_str()).collect();
        // Print the start command before waiting, because `--wait` needs the new process too.
        output::print_note(&format!(
            "start it with: tinykv-placement --name {} --addr {} --data-dir DIR --join {}",
            self.name,
            self.address,
            contacts.join(",")
        ));
        let seats = if self.wait {
            let not_yet = format!("{} does not vote", self.name);
            let stage = |seats: &Vec<GroupMember>| self.stage(seats);
            let look = async || change_members(&link, None).await;
            poll_until_done(global, &not_yet, "member list", seats, stage, look).await?
        } else {
            seats
        };
        show(
            global.output(),
            seats.iter().find(|it| it.name == self.name),
        );
        Ok(())
    }

    fn stage(&self, seats: &[GroupMember]) -> Stage {
        let name = &self.name;
        match seats
            .iter()
            .find(|it| it.name == *name)
            .map(|it| it.standing)
        {
            Some(MembershipState::Voting) => Stage::Done,
            Some(MembershipState::Invited) => {
                Stage::InProgress(vec![format!("the process of {name} has not joined yet")])
            }
            Some(MembershipState::Joining) => {
                Stage::InProgress(vec![format!("{name} is catching up")])
            }
            Some(MembershipState::Leaving) | None => {
                Stage::Cancelled(format!("{name} was removed"))
            }
        }
    }
}

impl Remove {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let link = global.link();
        let seat = &find(&link, &self.member).await?;
        // Safe to retry: removing a removed member changes nothing.
        let mut seats = change_members(&link, Some(Change::Remove(seat.id))).await?;
        let name = member_name(seat);
        if self.waiting.waits() {
            let not_yet = format!("{name} has not left");
            let id = seat.id;
            let stage = |seats: &Vec<GroupMember>| {
                if seats.iter().any(|it| it.id == id) {
                    Stage::InProgress(vec![format!("{name} is leaving")])
                } else {
                    Stage::Done
                }
            };
            let look = async || change_members(&link, None).await;
            seats = poll_until_done(global, &not_yet, "member list", seats, stage, look).await?;
        }
        let sentence = if seats.iter().any(|it| it.id == seat.id) {
            format!("{name} is leaving; keep it running until `member list` no longer shows it")
        } else {
            format!(
                "{name} is removed; its process ends by itself, its data directory may be deleted"
            )
        };
        global.show(&seats, &sentence);
        Ok(())
    }
}

impl Leader {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let (Leader::Transfer { member }, link) = (self, global.link());
        let seat = find(&link, &member).await?;
        let (name, began) = (member_name(&seat), tokio::time::Instant::now());
        let stage =
            |seats: &Vec<GroupMember>| match seats.iter().any(|it| it.id == seat.id && it.leader) {
                true => Stage::Done,
                false if began.elapsed() > global.call_timeout() => {
                    Stage::Cancelled(format!("{name} did not become leader: see `member list`"))
                }
                false => Stage::InProgress(Vec::new()),
            };
        let transfer = async || change_members(&link, Some(Change::TransferTo(seat.id))).await;
        let seats = poll_until_done(
            global,
            "it does not lead",
            "member list",
            transfer().await?,
            stage,
            transfer,
        )
        .await?;
        global.show(&seats, &format!("{name} leads"));
        Ok(())
    }
}

async fn find(link: &Link, member: &str) -> Result<GroupMember, Failure> {
    let seat = change_members(link, None)
        .await?
        .into_iter()
        .find(|it| it.name == member || it.id.to_string() == member);
    seat.ok_or_else(|| {
        Failure::Refused(format!(
            "there is no member {member} of the placement driver; see `member list`"
        ))
    })
}

fn member_name(seat: &GroupMember) -> String {
    if seat.name.is_empty() {
        format!("member {}", seat.id)
    } else {
        seat.name.clone()
    }
}

fn show(output: Output, seat: Option<&GroupMember>) {
    let Some(seat) = seat else { return };
    match output {
        Output::Json => output::print_json(seat),
        Output::Table => output::print_line(&match seat.standing {
            MembershipState::Voting => format!("{} votes as member {}", seat.name, seat.id),
            _ => format!("{} is added as member {}", seat.name, seat.id),
        }),
    }
}

/// Applies `change`, if any, and returns all members.
pub(crate) async fn change_members(
    link: &Link,
    change: Option<Change>,
) -> Result<Vec<GroupMember>, Failure> {
    let request = ChangeMembersRequest {
        header: None,
        change,
    };
    let answer = link.call_until_answered(request).await?;
    Ok(answer.members.into_iter().map(group_member).collect())
}

fn group_member(member: MemberStatus) -> GroupMember {
    GroupMember {
        id: member.member_id,
        standing: match member.standing() {
            MemberStanding::Invited => MembershipState::Invited,
            MemberStanding::Joining => MembershipState::Joining,
            MemberStanding::Voting => MembershipState::Voting,
            MemberStanding::Leaving => MembershipState::Leaving,
        },
        leader: member.leads,
        address: address_from_url(&member.url),
        name: member.name,
    }
}
