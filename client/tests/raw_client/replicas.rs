//! A client that has lost placement still finds a region's other replicas.

use std::time::Duration;

use super::{Fake, bytes};

#[tokio::test]
async fn a_read_finds_the_new_leader_when_placement_and_the_old_one_fall_silent() {
    let fake = Fake::start().await;
    let client = fake.client(Duration::from_secs(10));
    client.put("k", "1").await.expect("all is well");
    fake.until("the followers' addresses are known", |world| {
        world.stores_asked.len() == 3
    })
    .await;
    // Placement's answers are on their way, and this one follows them on the same connection.
    client.placement_leader().await.expect("it leads");

    fake.placements.iter().for_each(|it| it.silence());
    fake.stores[&1].silence();
    fake.world().lead_from(3);
    assert_eq!(
        client.get("k").await.expect("store 3 leads"),
        Some(bytes("1"))
    );
}
