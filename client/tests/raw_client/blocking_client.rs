//! The client whose calls wait: outside of a runtime, inside of one, and dropped there.

use std::time::Duration;

use tinykv_client::blocking::RawClient;
use tinykv_client::{Condition, Direction, Expired, Expiry, Options, PutOptions, Scan};
use tokio::runtime::{Builder, Runtime};

use super::{Fake, LONG, SHORT, bytes, pairs};

/// A cluster that is served by threads of its own.
struct Apart {
    fake: Fake,
    /// Ends after the cluster.
    _runtime: Runtime,
}

impl Apart {
    fn start() -> Apart {
        let runtime = Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("threads");
        let fake = runtime.block_on(Fake::start());
        Apart {
            fake,
            _runtime: runtime,
        }
    }

    fn client(&self) -> RawClient {
        let placements = self.fake.placement_addresses();
        RawClient::connect(&placements, Options { deadline: LONG }).expect("the cluster is well")
    }
}

#[test]
fn every_call_waits_for_its_result() {
    let cluster = Apart::start();
    let client = cluster.client();
    client.put("k", "1").expect("put");
    assert_eq!(client.get("k").expect("get"), Some(bytes("1")));
    let swap = client.compare_and_swap("k", Some(bytes("1")), "2");
    assert!(swap.expect("swap").swapped);
    assert!(!client.put_if_absent("k", "3").expect("put"));
    let present = PutOptions {
        condition: Condition::IfPresent,
        ..PutOptions::default()
    };
    assert!(client.put_if("k", "4", present).expect("put"));
    assert_eq!(client.increment("k", 6).expect("add"), 10);
    assert_eq!(client.append("k", "!").expect("append"), 3);
    let changed = client.expire("k", Some(LONG)).expect("expire");
    assert_eq!(changed, Expired::Changed { had_expiry: false });
    assert_eq!(client.expiry("k").expect("expiry"), Expiry::In(LONG));
    client.put_with_ttl("k", "5", LONG).expect("put");
    let leader = client.locate("k").expect("locate").route.leader;
    assert!(leader.is_some());
    let leader = client.placement_leader().expect("a leader");
    assert!(cluster.fake.placement_addresses().contains(&leader));
    client.delete("k").expect("delete");

    let all = pairs(0, 3_000);
    client.batch_put(all.clone()).expect("put");
    let keys = vec![all[7].0.clone(), bytes("none")];
    assert_eq!(client.batch_get(keys.clone()).expect("get"), all[7..8]);
    assert_eq!(client.get_many(&keys).expect("get"), all[7..8]);
    let scanned: Result<Vec<_>, _> = client.scan(Scan::default()).collect();
    assert!(scanned.expect("scan") == all, "over several pages");
    let last = Scan {
        direction: Direction::Reverse,
        limit: Some(1),
        ..Scan::prefix("k0100")
    };
    let found = client.batch_scan(vec![last]).expect("scan");
    assert_eq!(found, [vec![all[1_009].clone()]]);
    assert_eq!(client.count("", "").expect("count"), 3_000);
    assert_eq!(client.checksum("", "").expect("sum").keys, 3_000);
    assert_eq!(client.remove(keys.clone()).expect("remove"), 1);
    client.batch_delete(keys).expect("delete");
    client.batch_put_with_ttl(pairs(0, 1), LONG).expect("put");
    client.delete_range("", "").expect("delete");
    assert_eq!(client.scan(Scan::default()).count(), 0);
}

#[test]
fn times_to_live_are_written_and_scanned_in_batches() {
    let cluster = Apart::start();
    let client = cluster.client();
    let records = vec![
        (bytes("a"), bytes("1"), Some(LONG)),
        (bytes("b"), bytes("2"), None),
    ];
    client.batch_put_with_ttls(records.clone()).expect("put");
    let pages: Result<Vec<_>, _> = client.scan_with_expiry(Scan::all()).collect();
    assert_eq!(pages.expect("scan").concat(), records);
}

#[test]
fn the_blocking_client_works_and_drops_inside_an_async_runtime() {
    let cluster = Apart::start();
    for mut runtime in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        let runtime = runtime.worker_threads(1).enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let client = cluster.client();
            // More calls than a task's cooperative budget allows before it must yield.
            for value in 0..300 {
                client.put("k", value.to_string()).expect("put");
            }
            let task = tokio::task::JoinSet::from_iter([async move { client.get("k") }]);
            let got = task.join_all().await.remove(0);
            assert_eq!(got.expect("get"), Some(bytes("299")));
        });
    }
}

#[test]
fn threads_share_a_client_and_its_deadline() {
    let cluster = Apart::start();
    let client = cluster.client();
    std::thread::scope(|scope| {
        for thread in 0..8 {
            let client = client.clone();
            scope.spawn(move || {
                for _ in 0..20 {
                    client.increment("sum", thread).expect("add");
                }
            });
        }
    });
    assert_eq!(client.get("sum").expect("get"), Some(bytes("560")));

    cluster.fake.world().placement_leader = None;
    let placements = cluster.fake.placement_addresses();
    let deadline = Duration::from_millis(100).min(SHORT);
    let refused = RawClient::connect(&placements, Options { deadline });
    let error = refused.expect_err("nobody leads");
    assert!(error.is_unreachable(), "{error}");
    client.get("sum").expect("this one knows the way");
}
