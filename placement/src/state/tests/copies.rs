//! Data directories that are copied and started, processes that are killed at any moment, and messages
//! that are lost, repeated or late (D9).

use proptest::prelude::*;

use super::*;

/// Fewer starts than a directory keeps.
const STEPS_MAX: usize = 60;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Another process starts on a directory; what ran there was killed before.
    Start(usize),
    /// A directory is copied as it is.
    Copy(usize),
    /// A process's request arrives, possibly as a duplicate. Its response may be lost.
    Register { sent: usize, is_answered: bool },
}

#[derive(Clone, Default)]
struct Directory {
    number: u64,
    starts: StartHistory,
    /// Every process that ever ran on it, or on what it was copied from.
    seen: BTreeSet<u64>,
}

/// A message of a process: its directory, and how that was when the process started.
struct Sent {
    directory: usize,
    then: Directory,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => any::<usize>().prop_map(Step::Start),
        1 => any::<usize>().prop_map(Step::Copy),
        4 => (any::<usize>(), any::<bool>())
            .prop_map(|(sent, is_answered)| Step::Register { sent, is_answered }),
    ];
    prop::collection::vec(step, 1..STEPS_MAX)
}

proptest! {
    /// A process is let in exactly if the last one that was let in ran on its directory before.
    #[test]
    fn only_starts_from_outdated_directory_copies_are_refused(steps in steps()) {
        let mut state = bootstrapped();
        let mut directories = vec![Directory::default()];
        let mut mail: Vec<Sent> = Vec::new();
        let mut last = None;
        for (process, step) in (1..).zip(steps) {
            match step {
                Step::Start(at) => {
                    let at = at % directories.len();
                    let directory = &mut directories[at];
                    directory.number += 1;
                    directory.starts.begin(directory.number, process);
                    directory.seen.insert(process);
                    let then = directory.clone();
                    mail.push(Sent { directory: at, then });
                }
                Step::Copy(at) => directories.push(directories[at % directories.len()].clone()),
                Step::Register { .. } if mail.is_empty() => {}
                Step::Register { sent, is_answered } => {
                    let sent = &mail[sent % mail.len()];
                    let record = StoreRecord {
                        start_number: sent.then.number,
                        ..store(1_000)
                    };
                    let starts = sent.then.starts.clone();
                    let start = Command::StartStore { store: record, starts };
                    let is_let_in = apply(&mut state, start) == Reply::Done;
                    let is_rightful = last.is_none_or(|last| sent.then.seen.contains(&last));
                    prop_assert_eq!(is_let_in, is_rightful);
                    if is_let_in {
                        last = Some(sent.then.starts.last().process);
                    }
                    let directory = &mut directories[sent.directory];
                    let is_running = directory.number == sent.then.number;
                    if is_let_in && is_answered && is_running {
                        directory.starts.forget_earlier();
                    }
                }
            }
        }
    }
}
