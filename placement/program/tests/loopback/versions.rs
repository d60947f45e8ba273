//! The cluster version as members, stores and operators see it.

use tinykv_process::version::CLUSTER_VERSION_MAX;
use tinykv_proto::pdpb::{self, ErrorType};
use tinykv_proto::placement::placement_client::PlacementClient;
use tinykv_proto::placement::{ConfigureRequest, ConfigureResponse, OverviewRequest};

use super::cluster::{Placement, directory, error};

async fn configure(placement: &Placement, value: &str) -> ConfigureResponse {
    let url = format!("http://{}", placement.address);
    let mut client = PlacementClient::connect(url).await.expect("it listens");
    let request = ConfigureRequest {
        header: placement.header(),
        name: "cluster_version".into(),
        value: value.into(),
    };
    let answer = client.configure(request).await.expect("an answer");
    answer.into_inner()
}

#[tokio::test]
async fn a_new_cluster_is_at_the_newest_version_and_stays_there() {
    let data = directory();
    let newest = CLUSTER_VERSION_MAX.to_string();
    for _start in 0..2 {
        let placement = Placement::start(data.path()).await;
        let answer = configure(&placement, &newest).await;
        assert_eq!(error(answer.header), None, "it is there already");
        let shown = answer
            .settings
            .iter()
            .find(|it| it.name == "cluster_version");
        assert_eq!(shown.map(|it| it.value.as_str()), Some(newest.as_str()));
        for (value, expected) in [
            ("1", "cannot be lowered"),
            ("99", "the newest that this release knows"),
            ("new", "not `new`"),
        ] {
            let (kind, sentence) =
                error(configure(&placement, value).await.header).expect("refused");
            assert_eq!(kind, ErrorType::InvalidValue);
            assert!(sentence.contains(expected), "{sentence}");
        }
        placement.stop().await;
    }
}

#[tokio::test]
async fn a_store_of_an_older_release_is_refused_with_the_reason() {
    let data = directory();
    let placement = Placement::start(data.path()).await;
    let (mut store, _) = placement.bootstrap().await;
    let answer = store.beat().await;
    assert_eq!(answer.version, CLUSTER_VERSION_MAX);
    let request = pdpb::StoreHeartbeatRequest {
        header: store.header(),
        stats: Some(pdpb::StoreStats {
            store_id: store.id,
            ..pdpb::StoreStats::default()
        }),
        ..pdpb::StoreHeartbeatRequest::default()
    };
    let answer = store.client.store_heartbeat(request).await;
    let refused = error(answer.expect("an answer").into_inner().header);
    let (kind, sentence) = refused.expect("refused");
    assert_eq!(kind, ErrorType::Unknown, "its process ends");
    assert!(
        sentence.contains("knows version 1 at most: start it with a newer release"),
        "{sentence}"
    );
    let url = format!("http://{}", placement.address);
    let mut client = PlacementClient::connect(url).await.expect("it listens");
    let overview = client.overview(OverviewRequest::default()).await;
    let overview = overview.expect("an overview").into_inner();
    assert_eq!(overview.cluster_version, CLUSTER_VERSION_MAX);
    assert_eq!(overview.cluster_version_possible, CLUSTER_VERSION_MAX);
    assert_eq!(overview.stores[0].cluster_version_max, CLUSTER_VERSION_MAX);
    placement.stop().await;
}
