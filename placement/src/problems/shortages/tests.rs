use tinykv_proto::placement::{Shortage, StoreStatus};
use tinykv_proto::{metapb, pdpb};

use super::*;
use crate::problems::{Probe, Probes, find_all};

const MEMBER: &str = "http://p:2379";
const STORE: &str = "s:20160";

/// Returns the overview of one member and one store, of which one lacks these resources.
fn lacking(address: &str, resources: &[Resource]) -> OverviewResponse {
    let shortage = |resource: &Resource| Shortage {
        address: address.to_owned(),
        resource: Some(ResourceUse {
            name: resource.name().to_owned(),
            used: 9,
            limit: 9,
            is_exhausted: true,
        }),
    };
    OverviewResponse {
        leader_member_id: 7,
        members: vec![pdpb::Member {
            member_id: 7,
            name: "p".to_owned(),
            client_urls: vec![MEMBER.to_owned()],
            ..pdpb::Member::default()
        }],
        stores: vec![StoreStatus {
            store: Some(metapb::Store {
                id: 1,
                address: STORE.to_owned(),
                ..metapb::Store::default()
            }),
            state: "up".to_owned(),
            ..StoreStatus::default()
        }],
        regions_total: 1,
        regions_complete: 1,
        shortages: resources.iter().map(shortage).collect(),
        ..OverviewResponse::default()
    }
}

fn texts(overview: &OverviewResponse) -> Vec<String> {
    let problems = find_all(overview, &Probes::from([(1, Probe::Ready)]));
    problems.into_iter().map(|it| it.text).collect()
}

#[test]
fn each_resource_of_each_process_has_one_problem_with_its_remedy() {
    assert_eq!(texts(&lacking(STORE, &[])), [""; 0]);
    for resource in Resource::ALL {
        for (address, name) in [(MEMBER, "placement member p "), (STORE, "store 1 ")] {
            let mut overview = lacking(address, &[resource]);
            let is_store_full = address == STORE && resource == Resource::Disk;
            overview.stores[0].is_out_of_space = is_store_full;
            let texts = texts(&overview);
            assert_eq!(texts.len(), 1, "{resource:?}: {texts:?}");
            assert!(texts[0].starts_with(name), "{texts:?}");
            assert!(is_store_full || texts[0].ends_with(remedy(resource)));
        }
    }
}

#[test]
fn each_resource_has_an_alert_with_a_test() {
    let rules = include_str!("../../../../deploy/prometheus/tinykv.rules.yml");
    let tests = include_str!("../../../../tests/alerts.yml");
    for resource in Resource::ALL {
        let series = match resource {
            Resource::Disk => "tinykv_disk_is_low".to_owned(),
            _ => format!(
                "tinykv_resource_is_exhausted{{resource=\"{}\"}}",
                resource.name()
            ),
        };
        assert!(rules.contains(&series), "{series} has no alert");
        assert!(tests.contains(&series), "{series} has no test");
    }
}

#[test]
fn a_store_without_inodes_is_not_reported_as_full() {
    let problems = |resources| {
        let mut overview = lacking(STORE, resources);
        overview.stores[0].is_out_of_space = true;
        texts(&overview).join("\n")
    };
    assert!(!problems(&[Resource::Inodes]).contains("no space"));
    assert!(problems(&[Resource::Inodes, Resource::Disk]).contains("no space"));
}

#[test]
fn a_store_is_not_blamed_for_the_full_disk_of_placement() {
    let problems = |resources| {
        let mut overview = lacking(MEMBER, resources);
        "disconnected".clone_into(&mut overview.stores[0].state);
        texts(&overview)
    };
    assert!(problems(&[])[0].contains("check its --placement"));
    let texts = problems(&[Resource::Disk]);
    assert!(texts[0].starts_with("placement member p has no space"));
    assert!(!texts.concat().contains("--placement"), "{texts:?}");
}
