//! Tests two started copies of one data directory (D9). The copy that placement admits first
//! continues, and the other is rejected.

use tinykv_process::identity::{Start, StartHistory};
use tinykv_proto::pdpb::ErrorType;

use super::cluster::{Placement, Store, directory, error, eventually};
use super::processes::{Processes, copy, ended};

impl Store {
    /// The next start on its directory, or on a copy of that.
    fn restarted(&self, process: u64) -> Store {
        let start = Start {
            number: self.start + 1,
            process,
        };
        Store {
            start: start.number,
            starts: self.starts.iter().chain([start]).collect(),
            ..self.clone()
        }
    }
}

async fn assert_refused(store: &mut Store) {
    let (kind, sentence) = store.put().await.expect("refused");
    assert_eq!(kind, ErrorType::Unknown, "its process ends");
    let address = format!("127.0.0.1:{}", store.id);
    assert!(
        sentence.contains("copy of this data directory"),
        "{sentence}"
    );
    assert!(sentence.contains(&address), "{sentence}");
    let (kind, again) = error(store.beat().await.header).expect("refused");
    assert_eq!((kind, again), (ErrorType::Unknown, sentence));
}

#[tokio::test]
async fn only_the_first_admitted_copy_of_a_store_is_accepted() {
    let data = directory();
    let mut placement = Placement::start(data.path()).await;
    let (store, _) = placement.bootstrap().await;
    let mut store = store.restarted(10);
    assert_eq!(store.put().await, None);
    assert_eq!(error(store.beat().await.header), None);

    let mut copy = store.restarted(20);
    assert_eq!(copy.put().await, None);
    assert_eq!(copy.put().await, None, "the answer was lost");
    assert_refused(&mut store).await;

    // The old directory, started by mistake again and again.
    let mut old = store.restarted(30);
    for process in 31..35 {
        assert_refused(&mut old).await;
        assert_eq!(error(copy.beat().await.header), None, "the copy goes on");
        old = old.restarted(process);
    }

    // Placement knows it after a restart, too.
    placement.stop().await;
    placement = Placement::start(data.path()).await;
    for store in [&mut old, &mut copy] {
        store.client = placement.client().await;
    }
    assert_refused(&mut old).await;
    assert_eq!(error(copy.beat().await.header), None);
    let mut next = copy.restarted(40);
    assert_eq!(next.put().await, None);
    assert_eq!(error(next.beat().await.header), None);
    placement.stop().await;
}

#[tokio::test]
async fn a_store_of_an_old_release_is_admitted_without_a_start_history() {
    let data = directory();
    let placement = Placement::start(data.path()).await;
    let (store, _) = placement.bootstrap().await;
    let mut newer = store.restarted(10);
    assert_eq!(newer.put().await, None);
    let mut older = Store {
        start: newer.start + 1,
        starts: StartHistory::default(),
        ..newer.clone()
    };
    assert_eq!(older.put().await, None);
    assert_eq!(error(older.beat().await.header), None);
    placement.stop().await;
}

/// The member that follows, and a copy of its directory, made while it was stopped.
async fn copied(group: &mut Processes) -> (usize, tempfile::TempDir) {
    let member = (group.leader().await + 1) % 3;
    eventually("it has noted that it takes part", async || {
        let noted = std::fs::read_to_string(group.data(member).join("MEMBERS")).ok()?;
        noted.contains(r#""took_part":true"#).then_some(())
    })
    .await;
    group.kill(member);
    let spare = directory();
    copy(group.data(member), spare.path());
    (member, spare)
}

/// Starts a member again and waits until it is let in: then its directory forgets earlier starts.
async fn come_back(group: &mut Processes, member: usize) {
    let file = group.data(member).join("IDENTITY");
    let before = std::fs::read_to_string(&file).expect("it was started");
    group.launch(member);
    eventually("it is let in", async || {
        let identity = std::fs::read_to_string(&file).ok()?;
        let has_one = identity.matches("\"process\"").count() == 1;
        (has_one && identity != before).then_some(())
    })
    .await;
}

#[tokio::test]
async fn only_the_first_admitted_copy_of_a_member_keeps_running() {
    let mut group = Processes::start().await;
    let (member, spare) = copied(&mut group).await;
    come_back(&mut group, member).await;
    for _start in 0..2 {
        let command = group.command_beside(member, spare.path());
        let (status, said) = ended(command).await;
        assert_eq!(status.code(), Some(3), "{said}");
        assert!(said.contains("copy of this data directory"), "{said}");
    }
    group.leader().await;
    assert!(group.is_running(member), "the other one goes on");
}

#[tokio::test]
async fn a_member_exits_when_a_later_copy_of_its_directory_is_admitted() {
    let mut group = Processes::start().await;
    let leader = group.leader().await;
    let member = (leader + 1) % 3;
    let spare = directory();
    group.pause(member, true).await;
    copy(group.data(member), spare.path());
    group.pause(member, false).await;
    let mut later = group
        .command_beside(member, spare.path())
        .spawn()
        .expect("the program is built");
    eventually("the earlier one has ended", async || {
        (!group.is_running(member)).then_some(())
    })
    .await;
    let goes_on = matches!(later.try_wait(), Ok(None));
    later.kill().expect("it is ours");
    later.wait().expect("it has ended");
    assert!(goes_on, "the later one has ended, too");
}
