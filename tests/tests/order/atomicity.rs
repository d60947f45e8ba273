//! Commands on several keys, pipelines and `WATCH`, across two regions with different leaders.

use std::collections::BTreeSet;
use std::thread;

use tinykv_client::Bytes;
use tinykv_harness::Cluster;
use tinykv_harness::resp::Answer;

use super::{call, connect, pipeline, receive, send, transaction};
use crate::{TIME_LIMIT, within_limit};

/// Number of writes in each race.
const ROUNDS: usize = 60;

pub(super) fn two_msets_leave_no_mixture(cluster: &Cluster) {
    let [mut one, mut other, mut reader] = [0, 1, 2].map(|store| connect(cluster, store));
    for round in 0..ROUNDS {
        let (low, high) = (format!("cost:{round}"), format!("tax:{round}"));
        send(&mut one, &[format!("MSET {low} one {high} one")]);
        if round % 3 == 0 {
            send(&mut other, &[format!("DEL {low} {high}")]);
        } else {
            send(&mut other, &[format!("MSET {low} other {high} other")]);
        }
        let replies = [receive(&mut one), receive(&mut other)];
        // A write of unknown outcome could take effect between the two reads.
        if !replies.iter().any(|it| it.is_error("UNDETERMINED")) {
            let values = [low, high].map(|key| call(&mut reader, &format!("GET {key}")));
            assert_eq!(values[0], values[1], "round {round}: {replies:?}");
        }
    }
}

/// Reads two keys in different regions, and 200 in one, while transactions write all of them.
pub(super) fn reads_see_no_half_of_a_transaction(cluster: &Cluster) {
    let apart = ["account".to_owned(), "user".to_owned()];
    let together = Vec::from_iter((0..200).map(|number| format!("cart:{number}")));
    for keys in [&apart[..], &together] {
        thread::scope(|scope| {
            let writer = scope.spawn(|| write_and_remove(cluster, keys));
            let (mut reader, list) = (connect(cluster, 2), keys.join(" "));
            while !writer.is_finished() {
                let Answer::Array(values) = call(&mut reader, &format!("MGET {list}")) else {
                    panic!("MGET returns an array");
                };
                assert!(values.iter().all(|it| *it == values[0]), "{values:?}");
                for name in ["EXISTS", "TOUCH"] {
                    let count = call(&mut reader, &format!("{name} {list}"));
                    let whole = [0, keys.len() as i64].map(Answer::Integer);
                    assert!(whole.contains(&count), "{name}: {count:?}");
                }
            }
        });
    }
    thread::scope(|scope| {
        let writer = scope.spawn(|| write_and_remove(cluster, &apart));
        within_limit(async {
            let client = cluster.placements().raw_client(TIME_LIMIT);
            while !writer.is_finished() {
                let pairs = client.get_many(apart.clone().map(Bytes::from)).await;
                match &pairs.map_err(|error| error.to_string())?[..] {
                    [] => {}
                    [(_, one), (_, other)] if one == other => {}
                    torn => return Err(format!("get_many returns {torn:?}")),
                }
            }
            Ok(())
        });
    });
}

fn write_and_remove(cluster: &Cluster, keys: &[String]) {
    let mut writer = connect(cluster, 0);
    for round in 0..ROUNDS / 2 {
        let writes = keys.iter().map(|key| format!("SET {key} {round}"));
        pipeline(&mut writer, &transaction(writes));
        if round % 3 == 0 {
            pipeline(&mut writer, &[format!("UNLINK {}", keys.join(" "))]);
        }
    }
}

/// A pipeline's last `SET` announces the others: in one region, in two, and after many changes of region.
pub(super) fn a_later_set_is_never_visible_first(cluster: &Cluster) {
    let alternating = ["text", "entry"].repeat(6);
    for (case, names) in [&["job"; 3][..], &["text"], &alternating]
        .iter()
        .enumerate()
    {
        let pointer = format!("latest:{case}");
        let key = |name: &str, round: &str| format!("{name}:{case}:{round}");
        let write = || {
            let (mut writer, mut failed) = (connect(cluster, 0), BTreeSet::new());
            for round in (0..ROUNDS).map(|it| it.to_string()) {
                let set =
                    |(step, name): (usize, &&str)| format!("SET {} {step}", key(name, &round));
                let mut commands = Vec::from_iter(names.iter().enumerate().map(set));
                commands.push(format!("SET {pointer} {round}"));
                if pipeline(&mut writer, &commands)
                    .iter()
                    .any(|it| *it != Answer::ok())
                {
                    failed.insert(round);
                }
            }
            failed
        };
        let last = names.len() - 1;
        thread::scope(|scope| {
            let writer = scope.spawn(write);
            let (mut reader, mut early) = (connect(cluster, 0), BTreeSet::new());
            while !writer.is_finished() {
                if let Answer::Bulk(round) = call(&mut reader, &format!("GET {pointer}")) {
                    let round = String::from_utf8_lossy_owned(round);
                    let value = call(&mut reader, &format!("GET {}", key(names[last], &round)));
                    if value != Answer::bulk(last.to_string()) {
                        early.insert(round);
                    }
                }
            }
            let failed = writer.join().expect("the writer has not panicked");
            assert!(failed.len() < ROUNDS, "no pipeline succeeded");
            assert!(early.is_subset(&failed), "{names:?}: in rounds {early:?}");
        });
    }
}

/// The other client's writes leave the watched key as it was.
pub(super) fn exec_fails_after_any_write_to_a_watched_key(cluster: &Cluster) {
    let [mut watcher, mut other] = [2, 1].map(|store| connect(cluster, store));
    call(&mut other, "SET flag on");
    let cases = [
        ("lock", &["SET lock other EX 600", "DEL lock"][..]),
        ("flag", &["SET flag on"]),
    ];
    // The transaction writes the watched key's region, and then the other one.
    for written in ["balance", "total"] {
        let exec = transaction([format!("SET {written} 90")]);
        for (watched, writes) in cases {
            let mut attempt = |writes: &[&str]| {
                call(&mut watcher, &format!("WATCH {watched}"));
                for write in writes {
                    call(&mut other, write);
                }
                pipeline(&mut watcher, &exec).pop().expect("EXEC replies")
            };
            let disturbed = attempt(writes);
            assert!(
                matches!(disturbed, Answer::Null | Answer::Error(_)),
                "{writes:?}: {disturbed:?}"
            );
            // `EXEC` also fails when in doubt, as after an election.
            let has_run = (0..10).any(|_| attempt(&[]) == Answer::Array(vec![Answer::ok()]));
            assert!(has_run, "a watch of {watched} never holds");
        }
    }
}
