//! A member that ends and starts again on its directory has forgotten nothing that was promised.

use tinykv_proto::pdpb;

use super::cluster::{Placement, directory, error};
use super::joining::command;
use super::processes::ended;
use super::timestamps::draw;

#[tokio::test]
async fn the_cluster_state_survives_a_restart() {
    let data = directory();
    let placement = Placement::start(data.path()).await;
    let (store, regions) = placement.bootstrap().await;
    let mut second = placement.join().await;
    let cluster_id = placement.cluster_id;
    let mut ids = placement.ids(3).await;
    let mut largest = draw(&placement, &[5]).await[0].1;
    let mut client = placement.client().await;
    let cluster = tinykv_proto::metapb::Cluster {
        id: cluster_id,
        max_peer_count: 5,
    };
    let request = pdpb::PutClusterConfigRequest {
        header: placement.header(),
        cluster: Some(cluster),
    };
    let reply = client
        .put_cluster_config(request)
        .await
        .expect("an answer")
        .into_inner();
    assert_eq!(error(reply.header), None);
    placement.stop().await;

    for _round in 0..3 {
        let placement = Placement::start(data.path()).await;
        assert_eq!(placement.cluster_id, cluster_id);
        let mut client = placement.client().await;
        let scan = pdpb::ScanRegionsRequest {
            header: store.header(),
            ..Default::default()
        };
        let known = client
            .scan_regions(scan)
            .await
            .expect("regions")
            .into_inner();
        assert_eq!(known.region_metas, regions, "as they were brought");
        let all = pdpb::GetAllStoresRequest {
            header: placement.header(),
            ..Default::default()
        };
        let all = client
            .get_all_stores(all)
            .await
            .expect("stores")
            .into_inner();
        let known: Vec<u64> = all.stores.iter().map(|store| store.id).collect();
        assert_eq!(known, [store.id, second.id]);
        let config = pdpb::GetClusterConfigRequest {
            header: placement.header(),
        };
        let config = client
            .get_cluster_config(config)
            .await
            .expect("settings")
            .into_inner();
        assert_eq!(
            config.cluster.map(|cluster| cluster.max_peer_count),
            Some(5)
        );

        let more = placement.ids(3).await;
        assert!(
            more[0] > *ids.last().expect("some"),
            "{more:?} after {ids:?}"
        );
        ids.extend(more);
        let (first, last) = draw(&placement, &[5]).await[0];
        assert!(first > largest, "{first} after {largest}");
        largest = last;

        second.client = placement.client().await;
        second.start -= 1;
        let (_, sentence) = second
            .put()
            .await
            .expect("an old copy is remembered as such");
        assert!(
            sentence.contains("no start number") || sentence.contains("older"),
            "{sentence}"
        );
        second.start += 2;
        assert_eq!(second.put().await, None);
        placement.stop().await;
    }
}

#[tokio::test]
async fn a_directory_in_use_or_foreign_is_refused() {
    use clap::Parser;
    use tinykv_placement::config::Args;
    use tinykv_placement::process::Member;
    use tinykv_process::spawn::FatalHandler;

    let data = directory();
    let placement = Placement::start(data.path()).await;
    let path = data.path().to_str().expect("UTF-8");
    let args = Args::parse_from(["test", "--addr", "127.0.0.1:0", "--data-dir", path]);
    let started = Member::start(&args, FatalHandler::new(|_| ())).await;
    let in_use = started.err().expect("refused");
    assert_eq!(in_use.exit_code(), 3);
    assert!(in_use.to_string().contains("in use"), "{in_use}");
    placement.ids(1).await;
    placement.stop().await;

    let empty = directory();
    let list = ["--initial-cluster", "a=http://127.0.0.1:1"];
    let (status, said) = ended(command("b", "127.0.0.1:0", empty.path(), &list)).await;
    assert_eq!(status.code(), Some(2), "{said}");
    assert!(said.contains("this member, b, is not listed"), "{said}");

    let (status, said) = ended(command("b", "127.0.0.1:0", data.path(), &[])).await;
    assert_eq!(status.code(), Some(3), "{said}");
    assert!(said.contains("belongs to placement-1, not to b"), "{said}");
}
