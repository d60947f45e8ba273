//! Restores a past second from an archive, and switches over to a standby.

use tinykv_harness::fixtures::await_cut;
use tinykv_harness::{Cluster, scenario};

use crate::{binary, within_limit};

fn site() -> Cluster {
    within_limit(scenario::start(
        Cluster::new(binary(), 1, 1).expect("a plan"),
    ))
}

#[test]
fn an_archive_undoes_a_delete_and_feeds_a_standby() {
    let (primary, standby) = (site(), site());
    primary.json("put orders/1 paid");
    primary.json("archive start a --wait");
    let before = primary.json("archive status a")["periods"][0]["to"].take();
    let before = before.as_str().expect("a time");
    primary.json("del orders/1");
    await_cut(&primary, &primary);
    assert_eq!(primary.json(&format!("restore a --at {before}"))["new"], 1);

    standby.json(&format!("standby follow {}/a", primary.log_dir().display()));
    primary.json("archive switch-over --yes");
    assert_eq!(standby.json("standby promote --yes")["is_complete"], true);
    assert_eq!(standby.json("get orders/1")[0]["value"], "paid");
}
