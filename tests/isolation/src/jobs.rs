//! What tellers do: each job breaks another promise if transactions are not isolated.

use std::time::Duration;

use tinykv_env::Prng;

use super::history::{Action, balance};
use super::lists;

/// Keys, and what a transaction does with them.
pub struct Job {
    /// The first one written is the primary.
    pub keys: Vec<String>,
    /// Nothing is read before.
    pub is_blind: bool,
    /// Keys are reserved before they are read.
    pub reserves: bool,
    /// It thinks about each key for up to so many milliseconds, while others come to the same keys.
    pub pause_ms_max: u64,
    kind: Kind,
}

enum Kind {
    /// Money goes from the first account to the second: the sum stays. Long values are stored beside their records.
    Transfer { lengths: [usize; 2] },
    /// Lists get another element, but for the last one, which is only read.
    Append { is_last_read: bool },
    /// One account is changed because of what is in another one, which is locked or not. If it is not, two such
    /// transactions may pass each other.
    Skew { is_guarded: bool },
    /// A key is to have one writer in all its life.
    Insert,
}

impl Job {
    /// Draws a job at random.
    pub fn draw(random: &mut Prng, now: Duration, accounts: &[String]) -> Job {
        let count = accounts.len() as u64;
        let first = random.below(count);
        let second = (first + 1 + random.below(count - 1)) % count;
        let pair = || [first, second].map(|index| accounts[index as usize].clone());
        // Now and then all tellers do the same.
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
                // Others want the same one at about the same time.
                let turn = now.as_secs() / 2;
                (vec![format!("{}+{turn}", accounts[0])], Kind::Insert)
            }
        };
        let mut job = Job {
            keys,
            is_blind: matches!(kind, Kind::Insert),
            reserves: false,
            pause_ms_max: 0,
            kind,
        };
        let is_transfer = matches!(job.kind, Kind::Transfer { .. });
        // Two that begin with different keys wait for each other, or pass each other.
        if job.keys.is_empty() || is_transfer && random.chance(6) {
            job.keys = accounts[..2].to_vec();
            if random.chance(2) {
                job.keys.reverse();
            }
            (job.reserves, job.pause_ms_max) = (is_transfer, 300);
            if !is_transfer {
                job.keys.iter_mut().for_each(|key| key.push_str("+duty"));
            }
        }
        job
    }

    /// What the transaction that began at `start` does with one of its keys; nothing: it has only read it.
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

/// The list that belongs to an account.
pub fn list(account: &str) -> String {
    format!("{account}+list")
}
