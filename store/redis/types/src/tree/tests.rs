use bytes::Bytes;

use super::*;
use crate::memory::Memory;
use crate::random::Random;
use crate::state::State;
use crate::unit::Budget;

const KEY: Bytes = Bytes::from_static(b"key");

type Model = Vec<(Bytes, Bytes)>;

/// Returns bytes that often share a long prefix with others, or are a prefix of them.
fn bytes(random: &mut Random) -> Bytes {
    let mut bytes = vec![1; [0, 0, 17, 60, 300][random.below(5) as usize]];
    bytes.extend((0..random.below(7)).map(|_| random.below(3) as u8));
    bytes.into()
}

fn change(
    cx: &mut Context<'_>,
    tree: &mut Tree,
    model: &mut Model,
    random: &mut Random,
) -> Outcome<()> {
    let (mut at, value) = (random.below(tree.len() + 1) as usize, bytes(random));
    match random.below(300) {
        choice @ 0..60 => {
            let end = model
                .len()
                .min(at + random.below(if choice == 0 { 200 } else { 4 }) as usize);
            model.drain(at..end);
            tree.remove(cx, at as u64..end as u64)
        }
        60..80 if at < model.len() => {
            model[at].1 = value.clone();
            tree.replace(cx, at as u64, &value)
        }
        _ => {
            let mut name = Bytes::new();
            if tree.collection.kind != CollectionKind::List {
                name = bytes(random);
                at = model.partition_point(|(other, _)| *other < name);
                let exists = model.get(at).is_some_and(|(other, _)| *other == name);
                let (position, found) = tree.find(cx, &name)?;
                assert_eq!((position, found.is_some()), (at as u64, exists));
                if exists {
                    return Ok(());
                }
            }
            model.insert(at, (name.clone(), value.clone()));
            tree.insert(cx, at as u64, &name, &value)
        }
    }
}

#[test]
fn a_tree_behaves_like_a_vector() -> Outcome<()> {
    for seed in 0..8 {
        let kind = [CollectionKind::List, CollectionKind::Set][seed as usize % 2];
        let (mut random, mut memory, mut model) =
            (Random::new(seed), Memory::default(), Model::new());
        for round in 0..30 {
            // Half of the seeds mix page sizes in one tree.
            let page_bytes = if seed < 4 { 64 } else { 64 << random.below(5) };
            let mut state = State::new(memory.now, round, page_bytes);
            let cx = &mut Context::new(&mut state, &mut memory, Budget::UNLIMITED);
            let mut tree = cx.tree(&KEY, kind)?;
            for _ in 0..random.below(120) {
                change(cx, &mut tree, &mut model, &mut random)?;
            }
            let mut expected = model.iter().cloned().enumerate().rev();
            tree.visit(
                cx,
                0..tree.len(),
                Direction::Backward,
                &mut |cx, position, entry| {
                    let found = (
                        tree.read(cx, entry.name, 0)?,
                        tree.read(cx, entry.value, 0)?,
                    );
                    assert_eq!(
                        Some((position as usize, found)),
                        expected.next(),
                        "seed {seed}"
                    );
                    Ok(true)
                },
            )?;
            assert_eq!(expected.next(), None, "seed {seed}");
            let pages = tree.check(cx)?;
            cx.save(tree)?;
            memory.apply(state.finish());
            memory.sweep();
            assert!(
                memory.pages.keys().map(|(_, id)| id).eq(&pages),
                "seed {seed}"
            );
        }
    }
    Ok(())
}

#[test]
fn a_full_collection_may_shrink_but_not_grow() -> Outcome<()> {
    let (mut state, mut memory) = (State::new(PlacementTime(1), 0, 1 << 20), Memory::default());
    let cx = &mut Context::new(&mut state, &mut memory, Budget::UNLIMITED);
    let mut tree = cx.tree(&KEY, CollectionKind::List)?;
    // Only the lengths matter, so the pages of the values are left out.
    let mut leaf = vec![0];
    for page in 0..511 {
        leaf.push(0);
        Part {
            inline: &[0; PREFIX_BYTES_MIN],
            len: VALUE_BYTES_MAX,
            page: Some(page),
        }
        .put(&mut leaf);
    }
    (tree.root, tree.next_page) = (Arc::new(Node::decode(&leaf).expect("a leaf")), 511);
    tree.insert(cx, 0, &[], b"fits")?;
    cx.save(tree.clone())?;
    tree.insert(cx, 0, &[], &vec![0; VALUE_BYTES_MAX])?;
    assert!(format!("{:?}", cx.save(tree.clone())).contains("would exceed 4 GiB"));
    tree.remove(cx, 5..6)?;
    cx.save(tree)
}
