//! Tests that both generators produce all their kinds of operations, use each value once, and
//! respect each key's type.

use std::collections::BTreeSet;
use std::time::Duration;

use tinykv_env::Prng;

use tinykv_checker::Action;

use super::super::report::Report;
use super::mixed::Mixed;
use super::scripted::Scripted;
use super::{ClientOperation, Keys, Workload};

const CLIENTS: usize = 3;

/// Returns the first `steps` operations of a generator, in a run where no request is answered.
fn wanted(workload: &mut dyn Workload, steps: u64) -> Vec<ClientOperation> {
    let mut report = Report::default();
    let mut now = Duration::ZERO;
    let step = |step: u64| {
        let client = (step % CLIENTS as u64) as usize;
        let wanted = workload.next(client, now);
        workload.on_finished(client, &[], &mut report);
        now += workload.pause(client, now);
        wanted
    };
    (0..steps).map(step).collect()
}

fn generators(seed: u64) -> Vec<(Keys, Box<dyn Workload>)> {
    let mut random = Prng::new(seed);
    let keys = Keys::generate(1, &mut random);
    let mixed = Mixed::generate(keys.clone(), CLIENTS, random.fork());
    let scripted = Scripted::generate(keys.clone(), CLIENTS, random.fork());
    vec![(keys.clone(), Box::new(mixed)), (keys, Box::new(scripted))]
}

fn written(wanted: &ClientOperation) -> Vec<(String, Action)> {
    match wanted {
        ClientOperation::One { key, action } => vec![(key.clone(), action.clone())],
        ClientOperation::BatchPut(pairs) => pairs
            .iter()
            .map(|(key, value)| (key.clone(), Action::Put(value.clone())))
            .collect(),
        _ => Vec::new(),
    }
}

#[test]
fn values_are_unique_and_operations_match_their_key_type() {
    for seed in 0..20 {
        for (keys, mut workload) in generators(seed) {
            let mut used = BTreeSet::new();
            for (key, action) in wanted(&mut *workload, 500).iter().flat_map(written) {
                let (kind, value) = match action {
                    Action::Get => continue,
                    Action::Put(new) | Action::CompareAndSwap { new, .. } => {
                        (&keys.registers, Some(new))
                    }
                    Action::Delete => (&keys.registers, None),
                    Action::Append(element) => (&keys.lists, Some(element)),
                    Action::Increment(_) => (&keys.counters, None),
                };
                assert!(kind.contains(&key), "seed {seed}: {key}");
                if let Some(value) = value {
                    assert!(used.insert(value.clone()), "seed {seed}: {value} again");
                }
            }
        }
    }
}

#[test]
fn every_operation_kind_is_generated_across_seeds() {
    let kind = |wanted: &ClientOperation| match wanted {
        ClientOperation::One { action, .. } => match action {
            Action::Get => "get",
            Action::Put(_) => "put",
            Action::Delete => "delete",
            Action::CompareAndSwap { .. } => "swap",
            Action::Append(_) => "append",
            Action::Increment(_) => "increment",
        },
        ClientOperation::Scan { .. } => "scan",
        ClientOperation::BatchGet(_) => "batch get",
        ClientOperation::BatchPut(_) => "batch put",
        ClientOperation::Together(_) => unreachable!("they were not allowed"),
        ClientOperation::Remove { .. } => "remove",
    };
    let mut kinds = [BTreeSet::new(), BTreeSet::new()];
    for seed in 0..20 {
        for ((_, mut workload), kinds) in generators(seed).into_iter().zip(&mut kinds) {
            kinds.extend(wanted(&mut *workload, 300).iter().map(kind));
        }
    }
    assert_eq!(kinds[0].len(), 10, "{:?}", kinds[0]);
    let scripted = [
        "append",
        "batch get",
        "batch put",
        "get",
        "increment",
        "put",
        "scan",
    ];
    assert!(kinds[1].is_superset(&scripted.into()), "{:?}", kinds[1]);
}
