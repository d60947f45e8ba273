//! A store as an argument of a command: its id or its address.

use std::str::FromStr;

use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_placement::view;
use tinykv_proto::metapb::{Store, StoreState};
use tinykv_proto::placement::StoreStatus;

use crate::status::request_overview;

/// A store that the user has named.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StoreRef {
    Id(u64),
    /// The advertised address, as `store list` shows it.
    Address(String),
}

impl FromStr for StoreRef {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<StoreRef, Self::Err> {
        match (text.parse(), text.rsplit_once(':')) {
            (Ok(id), _) => Ok(StoreRef::Id(id)),
            (_, Some((host, port))) if !host.is_empty() && port.parse::<u16>().is_ok() => {
                Ok(StoreRef::Address(text.to_owned()))
            }
            _ => Err("expected a store's id or its address HOST:PORT"),
        }
    }
}

impl StoreRef {
    /// Parses the argument of a request in which the id 0 would not mean one store.
    pub(crate) fn parse_nonzero(text: &str) -> Result<StoreRef, &'static str> {
        match text.parse()? {
            StoreRef::Id(0) => Err("no store has the id 0"),
            store => Ok(store),
        }
    }

    /// Returns the store's id. Of several stores with the address, chooses the one that has it now.
    pub(crate) async fn id(&self, global: &Global) -> Result<u64, Failure> {
        match self {
            StoreRef::Id(id) => Ok(*id),
            StoreRef::Address(address) => holder(
                &request_overview(&global.link(), false).await?.stores,
                address,
            ),
        }
    }

    /// Returns the ids of all tombstones with the address, or else the store's id.
    pub(crate) async fn tombstone_ids(&self, global: &Global) -> Result<Vec<u64>, Failure> {
        let mut ids = Vec::new();
        if let StoreRef::Address(address) = self {
            let stores = request_overview(&global.link(), false).await?.stores;
            let left =
                at_address(&stores, address).filter(|it| it.1.state() == StoreState::Tombstone);
            ids.extend(left.map(|it| it.1.id));
        }
        if ids.is_empty() {
            ids.push(self.id(global).await?);
        }
        Ok(ids)
    }
}

fn at_address<'a>(
    stores: &'a [StoreStatus],
    address: &'a str,
) -> impl Iterator<Item = (&'a str, &'a Store)> {
    let stores = stores
        .iter()
        .filter_map(|it| Some((it.state.as_str(), it.store.as_ref()?)));
    stores.filter(move |it| it.1.address == address)
}

/// Prefers a running store, then one that is not draining, then a draining one, then the last tombstone.
fn holder(stores: &[StoreStatus], address: &str) -> Result<u64, Failure> {
    let ranked = at_address(stores, address).map(|(state, store)| match store.state() {
        _ if view::StoreState::from_name(state).is_running() => (3, store.id),
        StoreState::Up => (2, store.id),
        StoreState::Offline => (1, store.id),
        StoreState::Tombstone => (0, store.id),
    });
    let mut ranked: Vec<(u8, u64)> = ranked.collect();
    ranked.sort_unstable();
    match ranked[..] {
        [] => Err(Failure::Refused(format!(
            "no store has the address {address}; see `store list`"
        ))),
        [.., (rank @ 1.., one), (best, other)] if rank == best => Err(Failure::Refused(format!(
            "stores {one} and {other} both have the address {address}: give an id"
        ))),
        [.., (_, id)] => Ok(id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(stores: &[(&str, StoreState)]) -> Option<u64> {
        let stores = (1..).zip(stores).map(|(id, (state, life))| StoreStatus {
            store: Some(Store {
                id,
                address: "a:1".to_owned(),
                state: (*life).into(),
                ..Store::default()
            }),
            state: (*state).to_owned(),
            ..StoreStatus::default()
        });
        holder(&stores.collect::<Vec<_>>(), "a:1").ok()
    }

    #[test]
    fn an_address_means_the_store_that_has_it_now() {
        let (up, down) = (("up", StoreState::Up), ("down", StoreState::Up));
        let (replaced, left) = (
            ("down", StoreState::Offline),
            ("tombstone", StoreState::Tombstone),
        );
        assert_eq!(chosen(&[left, up, down, replaced]), Some(2));
        assert_eq!(chosen(&[down, replaced]), Some(1));
        assert_eq!(chosen(&[left, left]), Some(2));
        assert_eq!(chosen(&[down, down]), None);
        assert_eq!(chosen(&[]), None);
    }

    #[test]
    fn other_words_are_refused() {
        for text in ["", "0", "-1", "host", ":1", "host:port"] {
            assert!(StoreRef::parse_nonzero(text).is_err(), "{text}");
        }
    }
}
