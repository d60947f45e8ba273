//! Jobs for transactional clients. Each kind of job exposes a different anomaly if transactions are
//! not isolated.

use std::time::Duration;

use tinykv_env::Prng;

use super::history::{Action, balance};
use super::lists;

/// A set of keys and the operations that one transaction performs on them.
pub struct Job {
    /// The keys to access. The first one written is the primary key.
    pub keys: Vec<String>,
    /// Whether the transaction writes without reading first.
    pub is_blind: bool,
    /// Whether the transaction locks its keys pessimistically before reading them.
    pub is_pessimistic: bool,
    /// Maximum pause after each key, in milliseconds. Pauses let other transactions contend for the
    /// same keys.
    pub pause_ms_max: u64,
    kind: Kind,
}

enum Kind {
    /// Moves money from the first account to the second, preserving the sum. `lengths` pads the
    /// values, because long values are stored separately from their records.
    Transfer { lengths: [usize; 2] },
    /// Appends an element to each list. With `is_last_read`, the last list is only read.
    Append { is_last_read: bool },
    /// Changes one account based on another, which is locked only if `is_guarded` is set. Without
    /// the lock, two such transactions can produce write skew.
    Skew { is_guarded: bool },
    /// Inserts a key that only one transaction may ever write.
    Insert,
}

impl Job {
    /// Generates a random job.
    pub fn generate(random: &mut Prng, now: Duration, accounts: &[String]) -> Job {
        let count = accounts.len() as u64;
        let first = random.below(count);
        let second = (first + 1 + random.below(count - 1)) % count;
        let pair = || [first, second].map(|index| accounts[index as usize].clone());
        // In every fourth second, most jobs of all clients attempt write skew.
        let is_on_duty = now.as_secs() % 4 == 3;
        let (keys, kind) = match random.below(10) {
            0..8 if is_on_duty => {
                let is_guarded = random.chance(4);
                (Vec::new(), Kind::Skew { is_guarded })
            }
            0..6 => {
                let mut length = || if random.chance(4) { 5_000 } else { 0 };
                let lengths = [length(), length()];
                (pair().to_vec(), Kind::Transfer { lengths })
            }
            6..9 => {
                let is_last_read = random.chance(2);
                (
                    pair().map(|key| list(&key)).to_vec(),
                    Kind::Append { is_last_read },
                )
            }
            _ => {
                // Concurrent clients compete to insert the same key.
                let turn = now.as_secs() / 2;
                (vec![format!("{}+{turn}", accounts[0])], Kind::Insert)
            }
        };
        let mut job = Job {
            keys,
            is_blind: matches!(kind, Kind::Insert),
            is_pessimistic: false,
            pause_ms_max: 0,
            kind,
        };
        let is_transfer = matches!(job.kind, Kind::Transfer { .. });
        // Two transactions that access these keys in opposite order deadlock or produce write skew.
        if job.keys.is_empty() || is_transfer && random.chance(6) {
            job.keys = accounts[..2].to_vec();
            if random.chance(2) {
                job.keys.reverse();
            }
            (job.is_pessimistic, job.pause_ms_max) = (is_transfer, 300);
            if !is_transfer {
                job.keys.iter_mut().for_each(|key| key.push_str("+duty"));
            }
        }
        job
    }

    /// Returns the action of the transaction that began at `start` on the key at `index`, or `None`
    /// if it only reads that key.
    pub fn action(&self, index: usize, before: Option<&str>, start: u64) -> Option<Action> {
        match &self.kind {
            Kind::Transfer { lengths } => {
                let amount = if index == 0 { -1 } else { 1 };
                let balance = before.and_then(balance).unwrap_or(0) + amount;
                let length = lengths[index];
                Some(Action::Put(format!("{balance}#{start}{:.<length$}", "")))
            }
            Kind::Append { is_last_read } if *is_last_read && index > 0 => None,
            Kind::Append { .. } => Some(Action::Put(lists::append(before, start))),
            Kind::Skew { .. } if index == 0 => Some(Action::Put(format!("off#{start}"))),
            Kind::Skew { is_guarded } => is_guarded.then_some(Action::Lock),
            Kind::Insert => Some(Action::Insert(format!("own#{start}"))),
        }
    }
}

/// Returns the key of an account's list.
pub fn list(account: &str) -> String {
    format!("{account}+list")
}
