//! A minimal driver: one peer, its disk and its state machine. Every step that takes time in a real
//! process is a separate call.

use std::collections::VecDeque;
use std::time::Duration;

use tinykv_raft::{
    Birth, Config, Configuration, Entry, EntryId, Fetch, HardState, Initial, LogIndex, Message,
    Payload, PeerId, Raft, ReadReady, Ready, ReadyNumber, SnapshotMetadata, SnapshotRequest, Term,
    TermStart,
};

/// One peer with its disk, state machine and pending work.
pub struct Node {
    pub id: PeerId,
    pub config: Config,
    /// `None` while the process is down.
    pub raft: Option<Raft>,
    pub disk: Disk,
    /// Writes handed to the disk and not durable yet, oldest first.
    pub writes: VecDeque<Write>,
    /// Durable writes whose messages were sent, but that are not yet reported to the peer.
    pub unnoticed: VecDeque<Write>,
    /// The state machine in memory.
    pub machine: Machine,
    /// Committed entries waiting for apply.
    pub to_apply: VecDeque<Entry>,
    /// Pending entry fetches.
    pub fetches: Vec<Fetch>,
    /// Pending snapshot requests.
    pub snapshots: Vec<SnapshotRequest>,
    /// Confirmed reads that wait for apply.
    pub reads: Vec<ReadReady>,
    /// The data of a snapshot that has arrived.
    received: Option<Machine>,
}

/// The state that survives a crash.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub hard_state: HardState,
    pub truncated: EntryId,
    /// The log after `truncated`.
    pub entries: Vec<Entry>,
    /// The state machine as last flushed.
    pub machine: Machine,
    pub birth: Option<Birth>,
}

/// A state machine that tracks its applied entry and a digest of its history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    pub applied: EntryId,
    pub configuration: Configuration,
    pub digest: u64,
}

/// One Ready that is being written to disk.
#[derive(Clone, Debug)]
pub struct Write {
    pub number: ReadyNumber,
    pub hard_state: Option<HardState>,
    pub entries: Vec<Entry>,
    pub install: Option<(SnapshotMetadata, Machine)>,
    pub messages: Vec<Message>,
}

/// A message on the network, with the snapshot's data if it has any.
#[derive(Clone, Debug)]
pub struct Packet {
    pub message: Message,
    pub data: Option<Machine>,
}

impl From<Message> for Packet {
    fn from(message: Message) -> Packet {
        Packet {
            message,
            data: None,
        }
    }
}

impl Node {
    pub fn new(config: Config, configuration: Configuration) -> Node {
        let machine = Machine {
            configuration,
            ..Machine::default()
        };
        Node {
            id: config.id,
            config,
            raft: None,
            disk: Disk {
                machine,
                ..Disk::default()
            },
            writes: VecDeque::new(),
            unnoticed: VecDeque::new(),
            machine: Machine::default(),
            to_apply: VecDeque::new(),
            fetches: Vec::new(),
            snapshots: Vec::new(),
            reads: Vec::new(),
            received: None,
        }
    }

    /// Starts from the disk. The core receives the last `tail` entries and must fetch the rest.
    pub fn start(&mut self, now: Duration, tail: usize) {
        assert!(self.raft.is_none(), "{} runs already", self.id);
        let Disk {
            hard_state,
            truncated,
            ref entries,
            ref machine,
            birth,
        } = self.disk;
        let initial = Initial {
            hard_state,
            configuration: machine.configuration.clone(),
            applied: machine.applied.index,
            truncated,
            terms: runs(entries),
            last: entries.last().map_or(truncated, |entry| entry.id),
            tail: entries[entries.len().saturating_sub(tail)..].to_vec(),
            started_at: now,
            birth: birth.unwrap_or(Birth::New),
        };
        self.disk.birth = Some(Birth::Restarted);
        self.machine = self.disk.machine.clone();
        self.raft = Some(Raft::new(self.config.clone(), initial));
    }

    /// Crashes the node, losing all volatile state. The first `kept` writes in flight survive.
    pub fn crash(&mut self, kept: usize) {
        for _ in 0..kept.min(self.writes.len()) {
            let write = self.writes.pop_front().expect("counted");
            self.disk.take(&write);
        }
        self.raft = None;
        self.writes.clear();
        self.unnoticed.clear();
        self.to_apply.clear();
        self.fetches.clear();
        self.snapshots.clear();
        self.reads.clear();
        self.received = None;
    }

    pub fn raft(&mut self) -> &mut Raft {
        self.raft.as_mut().expect("the node runs")
    }

    /// Steps a message. A snapshot's data is held until the core accepts it.
    pub fn deliver(&mut self, packet: Packet, now: Duration) -> Result<(), tinykv_raft::StepError> {
        if let Some(data) = packet.data {
            self.received = Some(data);
        }
        let stepped = self.raft().step(packet.message, now);
        if let Err(tinykv_raft::StepError::LogShortened { from, .. }) = stepped {
            self.raft().on_log_shortened(from);
        }
        stepped
    }

    /// Takes one Ready and queues its work.
    pub fn ready(&mut self, now: Duration) -> Option<Ready> {
        let ready = self.raft().ready(now)?;
        self.to_apply.extend(ready.committed.iter().cloned());
        self.fetches.extend(&ready.fetch);
        self.snapshots.extend(&ready.snapshots);
        self.reads.extend(&ready.reads);
        let install = ready.install.clone().map(|metadata| {
            let data = self
                .received
                .take()
                .expect("the data came with the message");
            assert_eq!(data.applied, metadata.last);
            (metadata, data)
        });
        if ready.must_sync || !ready.send_after_persist.is_empty() {
            self.writes.push_back(Write {
                number: ready.number,
                hard_state: ready.hard_state,
                entries: ready.entries.clone(),
                install,
                messages: ready.send_after_persist.clone(),
            });
        }
        Some(ready)
    }

    /// Makes the oldest write durable, reports it to the peer and returns it.
    pub fn persist(&mut self) -> Option<Write> {
        let write = self.sync()?;
        while self.notice().is_some() {}
        Some(write)
    }

    /// Makes the oldest write durable, so that its messages may be sent. [`Node::notice`] reports
    /// it to the peer later, possibly after other peers have replied.
    pub fn sync(&mut self) -> Option<Write> {
        let write = self.writes.pop_front()?;
        self.disk.take(&write);
        self.unnoticed.push_back(write.clone());
        Some(write)
    }

    /// Reports the oldest unreported durable write to the peer and returns it.
    pub fn notice(&mut self) -> Option<Write> {
        let write = self.unnoticed.pop_front()?;
        self.raft().on_persisted(write.number);
        if let Some((metadata, data)) = &write.install {
            self.machine = data.clone();
            self.to_apply.clear();
            self.raft().on_snapshot_installed(metadata);
        }
        Some(write)
    }

    /// Applies the oldest committed entry and returns it.
    pub fn apply(&mut self) -> Option<Entry> {
        let entry = self.to_apply.pop_front()?;
        self.machine.apply(&entry);
        let raft = self.raft.as_mut().expect("the node runs");
        if let Payload::Membership(change) = &entry.payload {
            self.machine.configuration = raft.apply_membership(change);
        }
        raft.on_applied(entry.id.index);
        Some(entry)
    }

    /// Makes the applied state durable.
    pub fn flush(&mut self) {
        self.disk.machine = self.machine.clone();
    }

    /// Compacts the log up to `upto`, capped at the flushed index.
    pub fn compact(&mut self, upto: LogIndex) {
        self.cut_disk(upto);
        let upto = self.disk.truncated.index;
        self.raft().compact(upto);
    }

    /// Compacts the log on disk, capped at the flushed index, without notifying the peer.
    pub fn cut_disk(&mut self, upto: LogIndex) {
        let upto = upto.min(self.disk.machine.applied.index);
        if let Some(term) = self.raft().term_at(upto) {
            self.disk.truncate(EntryId { term, index: upto });
        }
    }

    /// Answers a fetch from the durable log.
    pub fn provide(&mut self, fetch: Fetch) -> usize {
        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in &self.disk.entries {
            if entry.id.index < fetch.from || entry.id.index > fetch.upto {
                continue;
            }
            bytes += entry.size();
            if bytes > fetch.bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        if entries
            .first()
            .is_some_and(|entry| entry.id.index != fetch.from)
        {
            entries.clear();
        }
        let count = entries.len();
        self.raft().provide(fetch, entries);
        count
    }

    /// Builds the snapshot for a request.
    pub fn snapshot(&mut self, request: SnapshotRequest) -> Packet {
        let data = self.machine.clone();
        assert!(
            data.applied.index >= request.at_least.index,
            "a snapshot that is too old"
        );
        let metadata = SnapshotMetadata {
            last: data.applied,
            configuration: data.configuration.clone(),
        };
        let message = Message::snapshot(self.id, request.to, request.term, metadata);
        Packet {
            message,
            data: Some(data),
        }
    }
}

impl Disk {
    fn take(&mut self, write: &Write) {
        if let Some(hard_state) = write.hard_state {
            self.hard_state = hard_state;
        }
        if let Some((_, data)) = &write.install {
            self.machine = data.clone();
            self.truncated = data.applied;
            self.entries.clear();
        }
        if let Some(first) = write.entries.first() {
            self.entries.retain(|entry| entry.id.index < first.id.index);
            self.entries.extend(write.entries.iter().cloned());
        }
    }

    fn truncate(&mut self, upto: EntryId) {
        if upto.index > self.truncated.index {
            self.truncated = upto;
            self.entries.retain(|entry| entry.id.index > upto.index);
        }
    }
}

impl Machine {
    fn apply(&mut self, entry: &Entry) {
        assert_eq!(
            self.applied.index.next(),
            entry.id.index,
            "applied out of order"
        );
        self.applied = entry.id;
        let bytes = format!("{entry:?}").into_bytes();
        let fnv = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        self.digest = bytes.iter().fold(self.digest ^ 0xcbf2_9ce4_8422_2325, fnv);
    }
}

fn runs(entries: &[Entry]) -> Vec<TermStart> {
    let mut term = Term(0);
    let mut runs = Vec::new();
    for entry in entries {
        if runs.is_empty() || entry.id.term > term {
            term = entry.id.term;
            runs.push(TermStart {
                term,
                first: entry.id.index,
            });
        }
    }
    runs
}
