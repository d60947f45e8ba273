use std::assert_matches;
use std::collections::BTreeSet;

use proptest::prelude::*;
use tinykv_command::value::StoredValue;

use super::*;
use crate::memory::Memory;
use crate::portable::tests::{KEY, ask, chunks, filled, run};
use crate::portable::{OnConflict, Request, Validator};
use crate::verify::verify;

/// A region, and a caller that builds one draft in it. Garbage is removed after every change.
#[derive(Default)]
struct Region {
    memory: Memory,
    page_bytes: usize,
    draft: Option<DraftId>,
    keeps_value: bool,
    grants: Option<Grants>,
    written_bytes: usize,
}

impl Region {
    fn new(page_bytes: usize) -> Region {
        Region {
            page_bytes,
            ..Region::default()
        }
    }

    fn send(&mut self, chunk: &Chunk) -> Result<Answer, String> {
        let request = Request::Build {
            draft: self.draft,
            existing: [OnConflict::Replace, OnConflict::Keep][usize::from(self.keeps_value)],
            chunk: chunk.encode(),
        };
        let step = Step {
            unit: &request.unit(&KEY, None),
            grants: self.grants.as_ref(),
            now: self.memory.now,
            seed: !(self.written_bytes as u64),
            page_bytes: self.page_bytes,
        };
        let (changes, result) = step.run(&mut self.memory).expect("memory is readable");
        changes.into_iter().for_each(|it| self.apply(it));
        let answer = Answer::from_result(&result)?;
        if let Answer::Building(draft) = answer {
            self.draft = Some(draft);
        }
        Ok(answer)
    }

    fn apply(&mut self, change: DraftChange) {
        let Memory { pages, values, .. } = &mut self.memory;
        let state = pages.get(&(KEY, change.state));
        assert_eq!(state.map(|it| it.slice(..REVISION_BYTES)), change.revision);
        let bytes: usize = change.pages.iter().map(PageChange::encoded_len).sum();
        assert!(bytes < COMMAND_BYTES_MAX);
        self.written_bytes += bytes;
        for page in change.pages {
            pages.remove(&(KEY, page.id));
            pages.extend(page.contents.map(|it| ((KEY, page.id), it)));
        }
        if let Some(Publication { head, .. }) = change.publication {
            values.remove(&KEY);
            values.extend(head.map(|it| (KEY, StoredValue::decode(&it).expect("a head"))));
        }
        self.pass_time(1);
    }

    fn pass_time(&mut self, ms: u64) {
        let Memory {
            pages, values, now, ..
        } = &mut self.memory;
        *now = now.plus_ms(ms);
        let mut live = BTreeSet::from_iter(pages.keys().map(|(_, id)| id.generation));
        live.retain(|it| {
            let state = pages.get(&(KEY, state_page(*it)));
            state.and_then(|state| needed_until(state, *it)) > Some(*now)
        });
        live.extend(
            values
                .values()
                .filter_map(|it| Some(it.collection?.generation)),
        );
        pages.retain(|(_, id), _| live.contains(&id.generation));
    }

    /// Completes the draft, and checks that the key is unchanged until the last step.
    fn build(&mut self, chunks: &[Chunk]) -> Result<Answer, String> {
        let (before, tail) = (self.memory.values.clone(), chunks[chunks.len() - 1].tail());
        let mut chunks = chunks.iter();
        loop {
            match self.send(chunks.next().unwrap_or(&tail))? {
                Answer::Building(_) => assert_eq!(self.memory.values, before),
                answer => return Ok(answer),
            }
        }
    }

    /// Checks that only the pages of a whole tree outlive the draft.
    fn assert_clean(&mut self) {
        self.pass_time(LIFETIME_MS);
        let used = verify(&mut self.memory, &KEY).expect("the tree is whole");
        assert_eq!(used.len(), self.memory.pages.len());
    }
}

fn divided(elements: &[Element], len: usize) -> Vec<Chunk> {
    let chunk = |(index, part): (usize, &[Element])| Chunk {
        kind: part[0].kind(),
        expires_at: None,
        offset: (index * len) as u64,
        is_last: (index + 1) * len >= elements.len(),
        elements: part.to_vec(),
    };
    elements.chunks(len).enumerate().map(chunk).collect()
}

/// Returns an element of a set, a sorted set or a hash.
fn element(kind: usize, member: String, number: u64) -> Element {
    let (member, score) = (Bytes::from(member), number as f64);
    match kind {
        0 => Element::Member(member),
        1 => Element::Scored { member, score },
        _ => Element::Field {
            name: member,
            value: number.to_string().into(),
            expires_at: (number > 0).then_some(PlacementTime(9 * LIFETIME_MS + number)),
        },
    }
}

#[test]
fn every_type_appears_whole_despite_clients_and_repeated_chunks() {
    let groups = "XGROUP CREATE k g 0; XREADGROUP GROUP g c COUNT 600 STREAMS k >; XDEL k 1100-1";
    for (fill, then) in [
        ("LPUSH k #", "PEXPIRE k 7000000"),
        ("SADD k m#", "SREM k m1"),
        ("ZADD k 0.# m#", "ZADD k -inf low"),
        ("HSET k f# #", "HPEXPIRE k 7000000 FIELDS 1 f7"),
        ("XADD k #-1 f #", groups),
    ] {
        let (mut original, mut region) = (filled(fill), Region::new(128));
        run(&mut original, then);
        let all = chunks(&original);
        for (chunk, client) in all.iter().zip(["SET k string", "DEL k; SADD k client"]) {
            assert_matches!(region.send(chunk), Ok(Answer::Building(_)));
            run(&mut region.memory, client);
            region.pass_time(LIFETIME_MS - 2);
        }
        assert_eq!(region.build(&all), Ok(Answer::Loaded));
        assert_eq!(chunks(&region.memory), all, "{fill}");
        run(&mut region.memory, "PEXPIREAT k 8000000");
        assert_eq!(region.build(&all), Ok(Answer::Loaded));
        assert_eq!(run(&mut region.memory, "PEXPIRETIME k"), [":8000000\r\n"]);
        region.assert_clean();
    }
}

#[test]
fn a_draft_that_fails_leaves_the_key_and_no_pages() {
    let (all, mut region) = (chunks(&filled("SADD k #")), Region::new(128));
    region.send(&all[0]).expect("it begins");
    assert!(region.send(&all[2]).expect_err("a gap").contains("missing"));
    region.assert_clean();
    assert_eq!(region.send(&all[1]), Err(GONE.to_owned()));

    (region.draft, region.keeps_value) = (None, true);
    region.send(&all[0]).expect("it begins");
    run(&mut region.memory, "SADD k client");
    assert_eq!(region.build(&all[1..]), Ok(Answer::Different));
    assert_eq!(run(&mut region.memory, "SCARD k"), [":1\r\n"]);
    region.assert_clean();

    region.grants = Some(Grants {
        readable: vec![KEY],
        ..Grants::default()
    });
    assert!(
        region
            .send(&all[0])
            .expect_err("no grant")
            .starts_with("NOPERM")
    );
}

#[test]
fn elements_in_random_order_are_written_a_few_times() {
    for kind in 0..3 {
        let player = |it: u64| element(kind, format!("user:{it}"), it * 7_919 % 10_007);
        let (all, mut region) = (Vec::from_iter((0..20_000).map(player)), Region::new(1024));
        assert_eq!(region.build(&divided(&all, 512)), Ok(Answer::Loaded));
        let stored: usize = region.memory.pages.values().map(Bytes::len).sum();
        assert!(region.written_bytes < 3 * stored, "{kind}");
    }
}

#[test]
fn the_longest_elements_fit_into_log_entries() {
    let long = element(2, "x".repeat(tinykv_keys::VALUE_BYTES_MAX), 1);
    let (all, mut region) = (divided(&[long], 1), Region::new(1024));
    assert_eq!(region.build(&all), Ok(Answer::Loaded));
    assert!(chunks(&region.memory) == all);
    region.assert_clean();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_draft_equals_inserting_its_elements_in_order(
        kind in 0..3_usize,
        members in prop::collection::vec((0..300, 0..4_u64), 1..500),
        width in prop_oneof![Just(1), Just(40)],
        len in 3..40_usize,
    ) {
        let all = members.into_iter().map(|(it, number)| element(kind, format!("{it:0width$}"), number));
        let (all, mut model, mut region) = (Vec::from_iter(all), Memory::default(), Region::new(32));
        ask(&mut model, Request::Load, &divided(&all, 512)[0]).expect("it loads");
        prop_assert_eq!(region.build(&divided(&all, len)), Ok(Answer::Loaded));
        region.assert_clean();
        let expected = &chunks(&model)[0];
        let (len, at) = (expected.end(), region.memory.now);
        prop_assert_eq!(ask(&mut region.memory, Request::Compare, expected), Ok(Answer::Contained { len, at }));
    }
}

proptest! {
    #[test]
    fn a_stream_that_the_validator_admits_is_built(order in prop::collection::vec(0..7_usize, 1..6)) {
        let mut original = Memory::default();
        run(&mut original, "XADD k 1-1 f v; XADD k 2-1 f v; XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >");
        let elements = chunks(&original).remove(0).elements;
        let all = divided(&Vec::from_iter(order.iter().map(|it| elements[*it].clone())), 1);
        let (mut validator, mut region) = (Validator::default(), Region::new(64));
        let is_valid = all.iter().all(|it| validator.admit(it).is_ok());
        prop_assert!(region.build(&all).is_ok() || !is_valid);
        region.assert_clean();
    }
}
