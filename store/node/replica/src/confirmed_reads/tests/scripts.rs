//! Runs the golden scripts of `scripts.txt`, which describes their commands.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tinykv_raft::{EntryId, GroupId, LogIndex, PeerId, Term};

use crate::confirmed_reads::{
    Evidence, Freshness, LeaderState, PeerState, QuestionId, Questions, ReadMessage, ReadState,
    ReadStep, ReplicaAnswer, ReplicaProgress, WaitingRead,
};
use crate::region::{Peer, PeerRole, Region, RegionEpoch, StoreId};

const BOOT: u64 = 3;

/// The words of a command after its name.
struct Arguments<'a>(Vec<&'a str>);

/// Store 1, with one replica.
#[derive(Default)]
struct Store {
    state: ReadState,
    questions: Questions,
    sent: Vec<QuestionId>,
    reads: BTreeMap<String, Read>,
    now: Duration,
}

struct Read {
    freshness: Freshness,
    waiting: WaitingRead,
    /// The progress before its snapshot, once it has taken one.
    checked: Option<ReplicaProgress>,
}

#[test]
fn scripts() {
    let (mut store, mut script) = (Store::default(), "");
    let mut failures = Vec::new();
    for (number, line) in (1..).zip(include_str!("scripts.txt").lines()) {
        if let Some(name) = line.strip_prefix("script ") {
            store = Store::default();
            script = name;
        } else if !line.is_empty() && !line.starts_with('#') {
            let (command, expected) = line.split_once(" => ").unwrap_or((line, ""));
            let output = store.execute(command).join(", ");
            if output != expected {
                failures.push(format!("{script}, line {number}: {command} => {output}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

impl Arguments<'_> {
    fn has(&self, flag: &str) -> bool {
        self.0.contains(&flag)
    }

    fn number(&self, at: usize) -> u64 {
        self.0[at].parse().expect("a number")
    }

    fn option(&self, name: &str) -> Option<u64> {
        let mut options = self.0.iter().filter_map(|it| it.split_once('='));
        let (_, value) = options.find(|it| it.0 == name)?;
        Some(value.parse().expect("a number"))
    }
}

impl Store {
    fn execute(&mut self, command: &str) -> Vec<String> {
        let mut words = command.split(' ');
        let name = words.next().expect("a command");
        let arguments = Arguments(words.collect());
        match name {
            "trust-leases" => self.state = ReadState::new(Evidence::Lease),
            "view" => self.view(&arguments),
            "run" => self.run(&arguments),
            "wait" => self.now += Duration::from_millis(arguments.number(0)),
            "read" => return self.read(&arguments),
            "poll" => return self.poll(arguments.0[0]),
            "answer" => return self.answer(&arguments),
            "snapshot" => return vec![self.snapshot(&arguments).to_owned()],
            "asked" => return vec![self.asked()],
            "refresh" => {
                self.state.poll_refresh(&mut self.questions, self.now);
                return self.send();
            }
            other => panic!("unknown command {other}"),
        }
        Vec::new()
    }

    fn view(&mut self, arguments: &Arguments<'_>) {
        let words = arguments.0.iter().copied();
        let peers = words.filter(|it| !it.contains('=')).map(|it| {
            let (id, role) = it.split_once(':').unwrap_or((it, "voter"));
            let id = id.parse().expect("a number");
            let role = match role {
                "voter" => PeerRole::Voter,
                "learner" => PeerRole::Learner,
                "incoming" => PeerRole::IncomingVoter,
                "leaving" => PeerRole::LeavingVoter,
                other => panic!("unknown role {other}"),
            };
            Peer {
                id: PeerId(id),
                store: StoreId(id),
                role,
            }
        });
        let region = Arc::new(Region {
            peers: peers.collect(),
            epoch: RegionEpoch {
                conf_ver: arguments.option("conf").unwrap_or(1),
                version: 1,
            },
            ..Region::default()
        });
        let leader = arguments.option("leader").map(PeerId);
        self.state.on_view(Some(&region), leader);
    }

    fn run(&mut self, arguments: &Arguments<'_>) {
        let term = Term(arguments.option("term").expect("a term"));
        let index = LogIndex(arguments.option("commit").expect("a commit index"));
        let progress = ReplicaProgress {
            group: GroupId(1),
            peer: PeerId(1),
            term,
            commit: EntryId { term, index },
            applied: index,
            version: (!arguments.has("stopped")).then(|| arguments.option("version").unwrap_or(1)),
            conf_ver: arguments.option("conf").unwrap_or(1),
            leads: arguments.has("leads"),
        };
        self.state.on_commit(progress);
        if !arguments.has("unapplied") {
            self.state.on_applied(progress);
        }
    }

    fn read(&mut self, arguments: &Arguments<'_>) -> Vec<String> {
        let (name, arrival) = (arguments.0[0], self.questions.arrival());
        let freshness = if let Some(bound) = arguments.option("within") {
            let bound = Duration::from_millis(bound);
            self.state.on_stale_read(bound, self.now);
            Freshness::Within(bound)
        } else if arguments.has("as-leader") {
            Freshness::Leader(arrival)
        } else if arguments.has("unconfirmed") {
            Freshness::Unconfirmed
        } else {
            Freshness::Since(arrival)
        };
        let read = Read {
            freshness,
            waiting: WaitingRead::new(freshness),
            checked: None,
        };
        self.reads.insert(name.to_owned(), read);
        self.poll(name)
    }

    fn poll(&mut self, name: &str) -> Vec<String> {
        let read = self.reads.get_mut(name).expect("a read");
        match read
            .waiting
            .poll(&self.state, &mut self.questions, self.now)
        {
            ReadStep::Ready => {
                read.checked = self.state.check(read.freshness, self.now).ok();
                vec!["ready".to_owned()]
            }
            ReadStep::Unavailable => vec!["unavailable".to_owned()],
            ReadStep::Wait { must_send, time } => {
                let mut output = if must_send { self.send() } else { Vec::new() };
                output.push(format!("waits {}", time.as_millis()));
                output
            }
        }
    }

    fn answer(&mut self, arguments: &Arguments<'_>) -> Vec<String> {
        let store = StoreId(arguments.number(0));
        let id = QuestionId {
            boot: arguments.option("boot").unwrap_or(BOOT),
            ..self.sent[arguments.option("q").expect("a question") as usize]
        };
        let term = arguments.option("term").map(Term);
        let commit = (term.zip(arguments.option("commit"))).map(|(term, index)| EntryId {
            term,
            index: LogIndex(index),
        });
        let answer = match (term, commit) {
            (None, _) => ReplicaAnswer::Refusal,
            (Some(_), Some(commit)) if arguments.has("lease") => ReplicaAnswer::Lease(commit),
            (Some(term), _) => ReplicaAnswer::State(PeerState {
                peer: PeerId(arguments.option("peer").unwrap_or(store.0)),
                term,
                leader: commit.map(|commit| LeaderState {
                    commit,
                    conf_ver: arguments.option("conf").unwrap_or(1),
                }),
            }),
        };
        if !self.questions.on_answer(store, id, BOOT, self.now) {
            return vec!["ignored".to_owned()];
        }
        let news = self.state.on_answer(store, id, answer, self.now);
        let learned = news.map(|it| format!("learns {}", it.index.0));
        learned.into_iter().chain(self.send()).collect()
    }

    fn snapshot(&self, arguments: &Arguments<'_>) -> &'static str {
        let checked = self.reads[arguments.0[0]].checked.expect("it was ready");
        if self.state.allows_snapshot(checked, 1) {
            "valid"
        } else {
            "void"
        }
    }

    fn asked(&mut self) -> String {
        match self.state.answer_with_state() {
            ReplicaAnswer::State(PeerState { term, leader, .. }) => {
                let commit = leader.map(|it| format!(" commit={}", it.commit.index.0));
                format!("term={}{}", term.0, commit.unwrap_or_default())
            }
            other => format!("{other:?}"),
        }
    }

    fn send(&mut self) -> Vec<String> {
        let questions = self.questions.take(BOOT, Evidence::Terms, self.now);
        let describe = |(store, question): (StoreId, ReadMessage)| {
            let ReadMessage::Question { id, .. } = question else {
                panic!("{question:?} is no question");
            };
            self.sent.push(id);
            format!("q{} to {store}", id.number)
        };
        questions.into_iter().map(describe).collect()
    }
}
