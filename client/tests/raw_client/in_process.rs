//! Calls to a store in the client's own process, which need no connection.

use std::assert_matches;
use std::sync::Arc;

use tinykv_client::routing::{Point, Route, StoreId};
use tinykv_client::watch::Watch;
use tinykv_client::{DirectStore, Error, Options, OwnStore, RawClient, RouteFallback};
use tinykv_proto::store::store_server::StoreServer;
use tinykv_proto::tikvpb::tikv_server::TikvServer;
use tonic::codegen::Service;
use tonic::service::Routes;

use super::{Fake, Fault, LONG, bytes};

/// Store 1, as its own process offers it.
#[derive(Debug)]
struct Offered {
    service: OwnStore,
    direct: Option<DirectStore>,
}

impl RouteFallback for Offered {
    fn route(&self, _: &Point) -> Option<Route> {
        None
    }

    fn address(&self, _: StoreId) -> Option<String> {
        None
    }

    fn own_store(&self) -> Option<OwnStore> {
        Some(self.service.clone())
    }

    fn direct_store(&self) -> Option<DirectStore> {
        self.direct.clone()
    }
}

/// Closes the port of store 1, and returns a client in its process.
async fn inside(fake: &mut Fake, direct: Option<DirectStore>) -> RawClient {
    fake.stores.get_mut(&1).expect("a store").close().await;
    let routes = Routes::new(TikvServer::new(fake.node(1)));
    let routes = routes.add_service(StoreServer::new(fake.node(1)));
    let serve = move |request| Box::pin(routes.clone().call(request)) as _;
    let service = OwnStore::new(StoreId(1), serve);
    let offered = Arc::new(Offered { service, direct });
    let options = Options { deadline: LONG };
    RawClient::beside(offered, &fake.placement_addresses(), options)
}

/// Calls both services, and returns whether each request had an HTTP header.
async fn headers(fake: &Fake, client: &RawClient) -> Vec<bool> {
    client.put("k", "1").await.expect("all is well");
    assert_eq!(client.increment("k", 2).await.expect("all is well"), 3);
    let value = client.get("k").await.expect("all is well");
    assert_eq!(value, Some(bytes("3")));
    let world = fake.world();
    world.seen.iter().map(|it| it.timeout.is_some()).collect()
}

#[tokio::test]
async fn the_local_store_service_is_called_without_a_connection() {
    let mut fake = Fake::start().await;
    let client = inside(&mut fake, None).await;
    assert_eq!(headers(&fake, &client).await, [true; 3]);
}

#[tokio::test]
async fn handlers_are_called_directly_and_their_failures_are_classified() {
    let mut fake = Fake::start().await;
    let direct = DirectStore::new(StoreId(1), Arc::new(fake.node(1)));
    let client = inside(&mut fake, Some(direct)).await;
    assert_eq!(headers(&fake, &client).await, [false; 3]);
    fake.world().inject(1, [Fault::Undetermined]);
    let put = client.put("k", "4").await;
    assert_matches!(put, Err(Error::Undetermined { .. }));
    fake.world().lead_from(2);
    let value = client.get("k").await.expect("the new leader is named");
    assert_eq!(value, Some(bytes("4")));
}

#[tokio::test]
async fn a_watch_calls_the_handlers_directly() {
    let mut fake = Fake::start().await;
    let direct = DirectStore::new(StoreId(1), Arc::new(fake.node(1)));
    let client = inside(&mut fake, Some(direct)).await;
    let mut watcher = client.watch(Watch::key("k")).await.expect("a watch");
    fake.world().record("k", "1");
    assert_eq!(watcher.next().await.expect("a batch").changes[0].key, "k");
    assert!(fake.world().seen.iter().all(|it| it.timeout.is_none()));
}
