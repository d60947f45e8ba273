//! Tests adding and removing members without downtime. Ids keep increasing across leaders, and a
//! removed member cannot rejoin.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;
use tinykv_proto::pdpb::{self, RequestHeader};
use tinykv_proto::placement::change_members_request::Change;
use tinykv_proto::placement::placement_client::PlacementClient;
use tinykv_proto::placement::{
    ChangeMembersRequest, ChangeMembersResponse, MemberStanding, NewMember,
};

use super::cluster::{directory, eventually};
use super::members::free_addresses;
use super::processes::{client, ended, get_members};

/// A way to start the member of a name.
type Launch<'a> = &'a dyn Fn(&mut Group, &str);

/// Processes of one group, by name.
struct Group {
    /// Name, address, directory, process.
    members: Vec<(String, String, TempDir, Option<Child>)>,
    ids: BTreeSet<u64>,
}

pub(crate) fn command(name: &str, address: &str, data: &Path, others: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tinykv-placement"));
    command
        .args(["--name", name, "--addr", address])
        .args(others)
        .args(["--log-level", "warn", "--data-dir"])
        .arg(data)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    command
}

impl Group {
    /// One founding member that leads.
    async fn start() -> Group {
        let mut group = Group {
            members: Vec::new(),
            ids: BTreeSet::new(),
        };
        group.make("a");
        group.launch("a", &["--founding-delay-ms=0"]);
        group.until_voting(&["a"]).await;
        group
    }

    fn make(&mut self, name: &str) -> String {
        let address = free_addresses(1).remove(0);
        let member = (name.to_owned(), address.clone(), directory(), None);
        self.members.push(member);
        address
    }

    fn address(&self, name: &str) -> &str {
        let member = self.members.iter().find(|it| it.0 == name);
        &member.expect("it was made").1
    }

    fn launch(&mut self, name: &str, flags: &[&str]) {
        let member = self.members.iter_mut().find(|it| it.0 == name);
        let member = member.expect("it was made");
        let child = command(name, &member.1, member.2.path(), flags).spawn();
        member.3 = Some(child.expect("the program is built"));
    }

    /// Starts a member with an `--initial-cluster` of the members `names`.
    fn launch_with_list(&mut self, name: &str, names: &[&str]) {
        let entry = |name: &&str| format!("{name}=http://{}", self.address(name));
        let list = names.iter().map(entry).collect::<Vec<_>>().join(",");
        self.launch(name, &["--initial-cluster", &list, "--founding-delay-ms=0"]);
    }

    /// Waits until a member serves, and lists exactly the members `names`. Returns their ids.
    async fn until_listed_by(&self, name: &str, names: &[&str]) -> Vec<u64> {
        eventually("it lists these members", async || {
            let members = get_members(self.address(name)).await?.members;
            let ids = members.iter().map(|it| it.member_id).collect();
            let found: Vec<&str> = members.iter().map(|it| it.name.as_str()).collect();
            (found == names).then_some(ids)
        })
        .await
    }

    fn kill(&mut self, name: &str) {
        let member = self.members.iter_mut().find(|it| it.0 == name);
        let mut child = member.and_then(|it| it.3.take()).expect("it is up");
        child.kill().expect("it was running");
        child.wait().expect("it has ended");
    }

    /// Sends the request to the current leader and returns its response.
    async fn change(&self, change: Option<Change>) -> ChangeMembersResponse {
        eventually("the leader answers", async || {
            self.try_change(change.clone()).await
        })
        .await
    }

    async fn try_change(&self, change: Option<Change>) -> Option<ChangeMembersResponse> {
        for (_, address, _, child) in &self.members {
            if child.is_none() {
                continue;
            }
            let url = format!("http://{address}");
            let Ok(mut client) = PlacementClient::connect(url).await else {
                continue;
            };
            let request = ChangeMembersRequest {
                header: None,
                change: change.clone(),
            };
            if let Ok(answer) = client.change_members(request).await {
                return Some(answer.into_inner());
            }
        }
        None
    }

    async fn add(&mut self, name: &str) -> String {
        let address = self.make(name);
        let new = NewMember {
            name: name.to_owned(),
            url: format!("http://{address}"),
        };
        let answer = self.change(Some(Change::Add(new))).await;
        assert_eq!(answer.header.and_then(|header| header.error), None);
        address
    }

    async fn refusal(&self, change: Change) -> String {
        let answer = self.change(Some(change)).await;
        let error = answer.header.and_then(|header| header.error);
        error.expect("refused").message
    }

    /// Adds a member, starts it, and waits until it votes.
    async fn join(&mut self, name: &str, contact: &str) {
        self.add(name).await;
        let contact = self.address(contact).to_owned();
        self.launch(name, &["--join", &contact]);
    }

    async fn until_voting(&self, names: &[&str]) {
        eventually("these vote and nobody else is there", async || {
            let answer = self.try_change(None).await?;
            let voting = |it: &&tinykv_proto::placement::MemberStatus| {
                it.standing() == MemberStanding::Voting
            };
            let found: Vec<&str> = answer
                .members
                .iter()
                .filter(voting)
                .map(|it| it.name.as_str())
                .collect();
            (answer.members.len() == names.len() && found == names).then_some(())
        })
        .await;
    }

    async fn id_of(&self, name: &str) -> u64 {
        let answer = self.change(None).await;
        let member = answer.members.iter().find(|it| it.name == name);
        member.expect("it is there").member_id
    }

    async fn leader(&self) -> String {
        eventually("somebody leads", async || {
            let answer = self.try_change(None).await?;
            let leader = answer.members.into_iter().find(|it| it.leads);
            leader.map(|it| it.name)
        })
        .await
    }

    /// Allocates an id and checks that it is new.
    async fn take_id(&mut self) {
        let id = eventually("an id", async || {
            for (_, address, _, child) in &self.members {
                if child.is_none() {
                    continue;
                }
                let Some(known) = get_members(address).await else {
                    continue;
                };
                let header = RequestHeader {
                    cluster_id: known.header?.cluster_id,
                    ..RequestHeader::default()
                };
                let request = pdpb::AllocIdRequest {
                    header: Some(header),
                    count: 1,
                };
                let leader = known.leader?.client_urls.into_iter().next()?;
                let leader = leader.trim_start_matches("http://").to_owned();
                let answer = client(&leader).await?.alloc_id(request).await.ok()?;
                return Some(answer.into_inner().id);
            }
            None
        })
        .await;
        assert!(
            self.ids.last().is_none_or(|last| *last < id),
            "{id} after {:?}",
            self.ids
        );
        self.ids.insert(id);
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for child in self.members.iter_mut().filter_map(|it| it.3.as_mut()) {
            // It may have ended by itself.
            let _ended = child.kill();
            let _reaped = child.wait();
        }
    }
}

/// From one founding member to three others, each on the way able to fail one; the founder leaves
/// while it leads.
#[tokio::test]
async fn all_members_are_replaced_one_by_one() {
    let mut group = Group::start().await;
    group.take_id().await;
    group.join("b", "a").await;
    group.until_voting(&["a", "b"]).await;
    // Asked of a member that may not lead.
    group.join("c", "b").await;
    group.until_voting(&["a", "b", "c"]).await;
    group.take_id().await;
    group.join("d", "c").await;
    group.until_voting(&["a", "b", "c", "d"]).await;

    // The founder goes, and its process ends by itself.
    let founder = group.id_of("a").await;
    group.change(Some(Change::Remove(founder))).await;
    group.until_voting(&["b", "c", "d"]).await;
    let mut child = group.members[0].3.take().expect("it was up");
    let status = eventually("it ends", async || {
        child.try_wait().expect("it can be asked")
    })
    .await;
    assert_eq!(status.code(), Some(3));
    group.take_id().await;
    let (name, address, data, _) = &group.members[0];
    let (status, said) = ended(command(name, address, data.path(), &[])).await;
    assert_eq!(status.code(), Some(3), "{said}");
    assert!(said.contains("removed from the placement group"), "{said}");

    // No founding member is left. The group survives the failure of its leader, and of all members.
    let leader = group.leader().await;
    group.kill(&leader);
    group.take_id().await;
    let contact = group.address("b").to_owned();
    group.launch(&leader, &["--join", &contact]);
    group.until_voting(&["b", "c", "d"]).await;
    for name in ["b", "c", "d"] {
        group.kill(name);
    }
    for name in ["b", "c", "d"] {
        group.launch(name, &["--join", &contact]);
    }
    group.until_voting(&["b", "c", "d"]).await;
    group.take_id().await;
}

#[tokio::test]
async fn after_a_replacement_members_start_with_any_list_or_none() {
    let (founders, current) = (["a", "b", "c"], ["b", "c", "d"]);
    let mut group = Group {
        members: Vec::new(),
        ids: BTreeSet::new(),
    };
    for name in founders {
        group.make(name);
    }
    for name in founders {
        group.launch_with_list(name, &founders);
    }
    group.until_voting(&founders).await;
    group.join("d", "b").await;
    group.until_voting(&["a", "b", "c", "d"]).await;
    let replaced = group.id_of("a").await;
    // The removal is refused until the others have acknowledged the leader's log.
    eventually("the founder is removed", async || {
        let answer = group.try_change(Some(Change::Remove(replaced))).await?;
        answer.header?.error.is_none().then_some(())
    })
    .await;
    group.until_voting(&current).await;
    group.kill("a");
    let ids = group.until_listed_by("b", &current).await;

    let contact = group.address("d").to_owned();
    let starts: [Launch<'_>; 4] = [
        &|group, name| group.launch_with_list(name, &founders),
        &|group, name| group.launch(name, &[]),
        &|group, name| group.launch(name, &["--join", &contact]),
        &|group, name| group.launch_with_list(name, &["d", "b", "c"]),
    ];
    for start in starts {
        for name in current {
            group.kill(name);
        }
        for name in current {
            start(&mut group, name);
        }
        group.take_id().await;
        for name in current {
            assert_eq!(group.until_listed_by(name, &current).await, ids);
        }
    }

    // The rank of `c` in the current list is the id of `b`. With an empty directory it gets a new id.
    group.kill("c");
    group.members[2].2 = directory();
    group.launch_with_list("c", &current);
    let later = group.until_listed_by("c", &["b", "d", "c"]).await;
    assert_eq!(later[..2], [ids[0], ids[2]]);
    assert!(later[2] > ids[2], "{later:?} after {ids:?}");
    group.until_voting(&["b", "d", "c"]).await;
    group.kill("b");
    group.take_id().await;
}

#[tokio::test]
async fn members_that_are_appended_to_a_moved_founders_list_appear_once() {
    let mut group = Group::start().await;
    group.take_id().await;
    group.kill("a");
    // No part of the list has the group's fingerprint now, as after a founding on `--addr 0.0.0.0`.
    group.members[0].1 = free_addresses(1).remove(0);
    group.make("b");
    for name in ["a", "b"] {
        group.launch_with_list(name, &["a", "b"]);
    }
    group.until_voting(&["a", "b"]).await;
    group.until_listed_by("a", &["a", "b"]).await;
    group.take_id().await;
}

/// While a member is away one comes whom it never met, and all that it met go. The two alone are a
/// majority, so they find each other.
#[tokio::test]
async fn a_restarted_member_catches_up_from_a_member_added_while_it_was_down() {
    let mut group = Group::start().await;
    group.join("b", "a").await;
    group.until_voting(&["a", "b"]).await;
    group.join("c", "a").await;
    group.until_voting(&["a", "b", "c"]).await;
    group.take_id().await;
    group.kill("c");
    group.join("d", "a").await;
    group.until_voting(&["a", "b", "c", "d"]).await;
    let founder = group.id_of("a").await;
    group.change(Some(Change::Remove(founder))).await;
    group.until_voting(&["b", "c", "d"]).await;
    group.take_id().await;
    group.kill("b");
    let contact = group.address("a").to_owned();
    group.launch("c", &["--join", &contact]);
    group.take_id().await;
    group.until_voting(&["b", "c", "d"]).await;
}

#[tokio::test]
async fn invalid_membership_changes_are_refused_with_the_reason() {
    let mut group = Group::start().await;
    let own = group.id_of("a").await;
    let said = group.refusal(Change::Remove(own)).await;
    assert!(said.contains("the last member"), "{said}");
    let said = group.refusal(Change::Remove(77)).await;
    assert!(said.contains("no member 77"), "{said}");
    let new = |name: &str, url: &str| {
        Change::Add(NewMember {
            name: name.into(),
            url: url.into(),
        })
    };
    let said = group.refusal(new("a", "http://127.0.0.1:1")).await;
    assert!(said.contains("choose another name"), "{said}");
    let said = group.refusal(new("b", "nowhere")).await;
    assert!(said.contains("HOST:PORT"), "{said}");
    for everywhere in ["http://0.0.0.0:1", "http://[::]:1"] {
        let said = group.refusal(new("b", everywhere)).await;
        assert!(said.contains("is a wildcard address"), "{said}");
    }

    // This member was not invited.
    let stranger = directory();
    let address = free_addresses(1).remove(0);
    let contact = group.address("a").to_owned();
    let join = ["--join", &contact];
    let (status, said) = ended(command("z", &address, stranger.path(), &join)).await;
    assert_eq!(status.code(), Some(2), "{said}");
    assert!(said.contains("member add z"), "{said}");

    // A second directory under the name of one that is there (D9).
    group.join("b", "a").await;
    group.until_voting(&["a", "b"]).await;
    let second = directory();
    let taken = group.address("b").to_owned();
    group.kill("b");
    let (status, said) = ended(command("b", &taken, second.path(), &join)).await;
    assert_eq!(status.code(), Some(2), "{said}");
    assert!(said.contains("has joined already"), "{said}");
    group.launch("b", &join);
    group.until_voting(&["a", "b"]).await;

    // With one of three away none of the others can be spared.
    group.join("c", "a").await;
    group.until_voting(&["a", "b", "c"]).await;
    let (leader, away) = (group.leader().await, group.id_of("c").await);
    let away = if leader == "c" { own } else { away };
    group.kill(if leader == "c" { "a" } else { "c" });
    let spared = group.id_of("b").await;
    eventually("it is noticed", async || {
        let answer = group.try_change(None).await?;
        let is_silent = |it: &tinykv_proto::placement::MemberStatus| it.silent_ms > 3_000;
        answer
            .members
            .iter()
            .any(|it| it.member_id == away && is_silent(it))
            .then_some(())
    })
    .await;
    let said = group.refusal(Change::Remove(spared)).await;
    assert!(said.contains("do not answer"), "{said}");
    // The one that is away can.
    group.change(Some(Change::Remove(away))).await;
    let staying = if leader == "c" {
        ["b", "c"]
    } else {
        ["a", "b"]
    };
    group.until_voting(&staying).await;
}
