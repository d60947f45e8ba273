use super::*;

fn admit(places: &mut Slots) -> Option<(u64, CancellationToken)> {
    let closed = CancellationToken::new();
    Some((places.admit(closed.clone())?, closed))
}

#[test]
fn the_request_path_classifies_a_connection() {
    for (path, purpose) in [
        ("/tikvpb.Tikv/RawPut", Purpose::Client),
        ("/tinykv.store.Store/RawIncrement", Purpose::Client),
        ("/tinykv.peer.Peer/Deliver", Purpose::Peer),
        ("/pdpb.PD/StoreHeartbeat", Purpose::Peer),
        ("/pdpb.PD/GetMembers", Purpose::Query),
        ("/tinykv.placement.Placement/Overview", Purpose::Query),
        ("/health", Purpose::Query),
    ] {
        assert_eq!(Purpose::from_path(path), purpose, "{path}");
    }
}

#[test]
fn the_oldest_silent_connection_is_evicted_first() {
    let mut places = Slots::new(1, 2);
    let silent: Vec<_> = (0..3).filter_map(|_| admit(&mut places)).collect();
    assert_eq!(silent.len(), 3);
    let (_, newest) = admit(&mut places).expect("the oldest gives its place up");
    let closed = |(_, it): &(u64, CancellationToken)| it.is_cancelled();
    assert_eq!(
        silent.iter().map(closed).collect::<Vec<_>>(),
        [true, false, false]
    );
    assert!(!newest.is_cancelled());
    let too_late = places.reclassify(silent[0].0, Kind::Silent, Purpose::Client);
    assert_eq!(too_late, (Kind::Silent, false));
    assert_eq!(places.clients, 0);
}

#[test]
fn clients_never_take_the_slots_of_peers() {
    let mut places = Slots::new(2, 2);
    let ask = |places: &mut Slots, purpose| {
        let (id, _) = admit(places).expect("a place");
        (id, places.reclassify(id, Kind::Silent, purpose))
    };
    assert_eq!(ask(&mut places, Purpose::Client).1, (Kind::Client, true));
    let (second, _) = ask(&mut places, Purpose::Query);
    assert_eq!(places.clients, 2);
    for _ in 0..10 {
        let (_, refused) = ask(&mut places, Purpose::Client);
        assert_eq!(refused, (Kind::Silent, false), "no place for a third");
        let (_, answered) = ask(&mut places, Purpose::Query);
        assert_eq!(answered, (Kind::Silent, true), "questions are answered");
    }
    for _ in 0..2 {
        assert_eq!(ask(&mut places, Purpose::Peer).1, (Kind::Peer, true));
    }
    assert!(admit(&mut places).is_none(), "all places are used");
    places.release(second, Kind::Client);
    assert_eq!(ask(&mut places, Purpose::Client).1, (Kind::Client, true));
}

#[test]
fn a_client_reclassified_as_a_peer_moves_to_a_peer_slot() {
    let mut places = Slots::new(1, 1);
    let (id, _) = admit(&mut places).expect("a place");
    let (kind, _) = places.reclassify(id, Kind::Silent, Purpose::Query);
    assert_eq!(kind, Kind::Client);
    assert_eq!(
        places.reclassify(id, kind, Purpose::Peer),
        (Kind::Peer, true)
    );
    assert_eq!((places.peers, places.clients), (1, 0));
    places.release(id, Kind::Peer);
    assert_eq!((places.peers, places.clients), (0, 0));
}
