//! `member`: defines the subcommands and implements `member list`.

use clap::Subcommand;
use serde::Serialize;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output};

use super::membership::{Add, GroupMember, Leader, MembershipState, Remove, change_members};
use super::rebuild::Rebuild;
use crate::probes::overview_with_probes;
use crate::status::Member;

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List members with their role and state
    List,
    /// Add a member; the others stay available
    Add(Add),
    /// Remove a member permanently
    Remove(Remove),
    /// Change the leader
    #[command(subcommand)]
    Leader(Leader),
    /// Rebuild placement from the stores, after a majority of its members is lost
    Rebuild(Rebuild),
}

impl MemberCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        match self {
            MemberCommand::List => {
                let overview = overview_with_probes(&global.link()).await?;
                let seats = change_members(&global.link(), None).await?;
                print_membership(global.output(), &overview.members, seats);
            }
            MemberCommand::Leader(leader) => leader.run(global).await?,
            MemberCommand::Rebuild(rebuild) => Box::pin(rebuild.run(global)).await?,
            MemberCommand::Add(add) => add.run(global).await?,
            MemberCommand::Remove(remove) => remove.run(global).await?,
        }
        Ok(())
    }
}

pub(crate) fn print(output: Output, members: &[Member]) {
    let header = ["member", "name", "address", "state", "role"];
    output::list(output, members, &header, |member| {
        let role = if member.leader { "leader" } else { "follower" };
        vec![
            member.id.to_string(),
            member.name.clone(),
            member.address.clone(),
            member.state.unwrap_or_default().to_owned(),
            role.to_owned(),
        ]
    });
}

/// A row of `member list`.
#[derive(Serialize)]
struct MemberRow {
    #[serde(flatten)]
    seat: GroupMember,
    /// `up` or `down`, or `None` for a member that has not joined yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<&'static str>,
}

fn print_membership(output: Output, probed: &[Member], seats: Vec<GroupMember>) {
    let listed: Vec<MemberRow> = seats
        .into_iter()
        .map(|seat| {
            let probed = probed.iter().find(|it| it.id == seat.id);
            let state = probed.and_then(|it| it.state);
            MemberRow { seat, state }
        })
        .collect();
    let header = ["member", "name", "address", "state", "role"];
    output::list(output, &listed, &header, |MemberRow { seat, state }| {
        let role = match seat.standing {
            MembershipState::Invited => "invited",
            MembershipState::Joining => "joining",
            MembershipState::Leaving => "leaving",
            MembershipState::Voting if seat.leader => "leader",
            MembershipState::Voting => "follower",
        };
        vec![
            seat.id.to_string(),
            seat.name.clone(),
            seat.address.clone(),
            state.unwrap_or_default().to_owned(),
            role.to_owned(),
        ]
    });
}
