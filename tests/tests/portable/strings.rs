//! A string that Redis's commands have divided into pages is whole for every other reader.

use std::assert_matches;

use tinykv_client::Scope;
use tinykv_client::watch::{ChangeKind, Watch};
use tinykv_command::steps::{Change, Step, StepList, When};
use tinykv_harness::resp::Answer;
use tinykv_harness::{Node, load};
use tinykv_proto::store::WatchRequest;
use tinykv_proto::store::changes_client::ChangesClient;

use super::{export, run, start};
use crate::{TIME_LIMIT, within_limit};

#[test]
fn every_reader_sees_the_whole_of_a_paged_string() {
    let (mut cluster, mut redis) = start(1);
    cluster.ctl_ok(&["region", "split", "m", "--wait"]);
    let text = String::from_iter((0..20_000).map(|it| format!("{it:05}")));
    run(
        &mut redis,
        &format!("MSET a {text}! b {text}! c {text}! z {text}!"),
    );
    let exported = export(&cluster);
    run(
        &mut redis,
        &format!("SET a {text}; APPEND a ?; COPY a z REPLACE"),
    );
    run(
        &mut redis,
        "MULTI; SETRANGE a 100000 !; SETRANGE z 100000 !; EXEC; COPY z b REPLACE; COPY z c REPLACE",
    );
    let text = text + "!";
    assert!(
        run(&mut redis, "STRLEN a; GETRANGE z -3 -1; TTL a; GET a")
            == [
                Answer::Integer(100_001),
                Answer::bulk(b"99!"),
                Answer::Integer(-1),
                Answer::bulk(text.as_bytes())
            ]
    );
    assert!(export(&cluster) == exported);
    cluster.json("backup create b --wait");
    assert_eq!(cluster.json("restore b --dry-run")["equal"], 4);
    cluster.json("restore b --prefix a --to restored");

    within_limit(async {
        let client = load::client(&cluster.placements(), TIME_LIMIT)
            .await
            .expect("a client");
        let step = Step {
            key: "z".into(),
            when: When::Always,
            change: Change::Copy {
                to: "copied".into(),
                replaces: false,
                moves: false,
            },
            returns_payload: false,
        };
        client
            .steps(StepList::one(step), Scope::AnyRegions)
            .await
            .expect("a transaction");
        for key in ["a", "restored", "copied"] {
            assert!(
                client.get(key).await.expect("a read") == Some(text.clone().into()),
                "{key}"
            );
        }

        let address = format!("http://{}", cluster.stores()[0]);
        let mut store = ChangesClient::connect(address).await.expect("a connection");
        let request = WatchRequest {
            start_key: "b".into(),
            end_key: "c".into(),
        };
        let mut stream = store.watch(request).await.expect("a stream").into_inner();
        stream.message().await.expect("the positions");
        run(&mut redis, "APPEND b b");
        let response = stream
            .message()
            .await
            .expect("it is open")
            .expect("a change");
        assert!(response.entries[0].changes[0].value == Some(format!("{text}b").into()));
        drop(stream);

        let mut watcher = client.watch(Watch::prefix("c")).await.expect("a watcher");
        run(&mut redis, "APPEND c c");
        let change = loop {
            let changes = watcher.next().await.expect("a batch").changes;
            if let Some(change) = changes.into_iter().find(|it| it.key == "c") {
                break change;
            }
        };
        assert_matches!(change.kind, ChangeKind::Put { value, .. } if value == text + "c");
        Ok::<_, String>(())
    });

    let exported = export(&cluster);
    cluster.kill_all().expect("killed");
    let dir = cluster.data_dir(Node::Store(0)).to_string_lossy();
    assert!(cluster.ctl_ok(&["export", "--records", "jsonl", "--data-dir", &dir]) == exported);
}
