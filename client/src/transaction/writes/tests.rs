use std::collections::BTreeMap;

use super::*;
use crate::retry::Random;

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn after(writes: impl FnOnce(&mut Writes)) -> Result<Vec<Write>, TransactionError> {
    let mut all = Writes::default();
    writes(&mut all);
    let mutations = all.finish()?.into_iter();
    Ok(mutations.map(|mutation| mutation.write).collect())
}

#[test]
fn the_last_write_of_a_key_wins_and_keeps_existence_checks() {
    let (key, value) = (bytes("key"), bytes("value"));
    let put = |it: &mut Writes| it.put(key.clone(), value.clone());
    let insert = |it: &mut Writes| it.insert(key.clone(), value.clone());
    let delete = |it: &mut Writes| it.delete(key.clone());
    let after = |writes: &[&dyn Fn(&mut Writes)]| {
        let writes = after(|all| writes.iter().for_each(|write| write(all)));
        writes.map_err(|error| error.to_string())
    };
    let put_it = Ok(vec![Write::Put(value.clone())]);
    let insert_it = Ok(vec![Write::Insert(value.clone())]);
    assert_eq!(after(&[&put, &delete]), Ok(vec![Write::Delete]));
    assert_eq!(after(&[&delete, &put]), put_it);
    assert_eq!(
        after(&[&delete, &insert]),
        put_it,
        "it removed the key itself"
    );
    assert_eq!(after(&[&insert, &put]), insert_it);
    assert_eq!(after(&[&insert, &delete]), Ok(vec![Write::CheckMissing]));
    assert_eq!(after(&[&insert, &delete, &insert]), insert_it);
    assert_eq!(after(&[&insert, &delete, &put]), insert_it);
    let twice = after(&[&put, &insert]).expect_err("it has a value");
    assert_eq!(twice, "the key `key` exists already");
}

#[test]
fn an_invalid_write_is_reported_at_commit() {
    let refused = after(|writes| {
        writes.put(Bytes::new(), bytes("value"));
        writes.put(bytes("key"), bytes("value"));
    });
    assert_eq!(refused.expect_err("no key").to_string(), "the key is empty");
}

#[test]
fn a_checked_key_is_primary_only_if_there_is_no_other_key() {
    let mutation = |key, write| Mutation {
        key: bytes(key),
        write,
    };
    let checked = mutation("a", Write::CheckMissing);
    assert_eq!(
        choose_primary(std::slice::from_ref(&checked)),
        Some(&bytes("a"))
    );
    let both = [checked, mutation("b", Write::Delete)];
    assert_eq!(choose_primary(&both), Some(&bytes("b")));
    let long = Mutation {
        key: vec![b'a'; 60_000].into(),
        write: Write::Delete,
    };
    assert_eq!(choose_primary(&[long, both[1].clone()]), Some(&bytes("b")));
}

/// Random writes over random keys: reads and scans see what a map with the same writes has.
#[test]
fn reads_see_stored_and_own_writes_merged() {
    for seed in 0..2_000 {
        let mut random = Random::new(seed);
        let mut draw = |below: u64| random.next_u64() % below;
        let key = |number: u64| bytes(&format!("k{number:02}"));
        let stored: BTreeMap<Bytes, Bytes> = (0..draw(20))
            .map(|_| (key(draw(30)), bytes("old")))
            .collect();
        let (mut writes, mut model) = (Writes::default(), stored.clone());
        for step in 0..draw(15) {
            let (key, value) = (key(draw(30)), bytes(&step.to_string()));
            match draw(2) {
                0 => {
                    writes.delete(key.clone());
                    model.remove(&key);
                }
                _ => {
                    writes.put(key.clone(), value.clone());
                    model.insert(key, value);
                }
            }
        }
        for number in 0..30 {
            let key = key(number);
            let seen = writes.get(&key).unwrap_or(stored.get(&key).cloned());
            assert_eq!(seen.as_ref(), model.get(&key), "seed {seed}");
        }

        let scan = Scan {
            lower: key(draw(30)),
            upper: match draw(3) {
                0 => Bytes::new(),
                _ => key(draw(30)),
            },
            direction: match draw(2) {
                0 => Direction::Forward,
                _ => Direction::Reverse,
            },
            limit: (draw(2) == 0).then(|| draw(12)),
            ..Scan::default()
        };
        let inside = |map: &BTreeMap<Bytes, Bytes>| {
            let is_inside =
                |key: &Bytes| *key >= scan.lower && (scan.upper.is_empty() || *key < scan.upper);
            let pairs = map.iter().filter(|(key, _)| is_inside(key));
            let mut pairs: Vec<_> = pairs
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect();
            if scan.direction == Direction::Reverse {
                pairs.reverse();
            }
            pairs
        };
        let mut expected = inside(&model);
        expected.truncate(scan.limit.unwrap_or(u64::MAX) as usize);
        let mut pages = inside(&stored);
        let mut merged = MergedScan::new(Some(&writes), &scan);
        let mut found = Vec::new();
        loop {
            match merged.next() {
                Next::Pair(key, value) => found.push((key, value)),
                Next::End => break,
                Next::Read => {
                    // A page may be empty although others follow: a region without such keys.
                    let page = pages.len().min(draw(4) as usize);
                    let page: Vec<_> = pages.drain(..page).collect();
                    merged.on_read(page, pages.is_empty());
                }
            }
        }
        assert_eq!(found, expected, "seed {seed}");
    }
}
