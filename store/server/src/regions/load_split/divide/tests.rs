//! Loads of all kinds, through the reservoir.

use std::assert_matches;

use tinykv_machine::space::Space;
use tinykv_node::regions::traffic::reservoir::{Reservoir, Span};

use super::*;

/// Requests of each load: far more than are sampled.
const REQUESTS: u64 = 20_000;

/// Even random numbers below `bound`, the same in every run.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        // Knuth's MMIX generator; its high bits are good enough here.
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }
}

fn key(number: u64) -> Vec<u8> {
    Space::Plain
        .engine_key(format!("k{number:06}").as_bytes())
        .to_vec()
}

fn point(number: u64) -> Span {
    Span::key(&key(number))
}

/// Returns the boundary chosen for a load on the region of all raw keys.
fn chosen(request: impl FnMut(u64, &mut Random) -> Span) -> Result<String, DivideError> {
    chosen_in(&Bounds::ALL, REQUESTS, request)
}

fn chosen_in(
    bounds: &Bounds<'_>,
    requests: u64,
    mut request: impl FnMut(u64, &mut Random) -> Span,
) -> Result<String, DivideError> {
    let mut random = Random(7);
    let mut reservoir = Reservoir::new(512, 1);
    for number in 0..requests {
        reservoir.offer(request(number, &mut random));
    }
    let boundary = choose(bounds, &reservoir.into_samples())?;
    assert!(bounds.can_split_at(&boundary));
    Ok(boundary.to_string())
}

/// Returns the percentage of point requests that fall below a boundary.
fn percent_below(boundary: &str, mut request: impl FnMut(&mut Random) -> u64) -> u64 {
    let mut random = Random(99);
    let below = (0..REQUESTS)
        .filter(|_| format!("k{:06}", request(&mut random)).as_str() < boundary)
        .count();
    below as u64 * 100 / REQUESTS
}

#[test]
fn uniform_load_is_split_in_the_middle() {
    let boundary = chosen(|_, random| point(random.below(10_000))).expect("divided");
    let below = percent_below(&boundary, |random| random.below(10_000));
    assert!((40..=60).contains(&below), "{boundary}: {below} %");
}

#[test]
fn zipfian_load_is_split_into_equally_busy_parts() {
    // Zipf's law with exponent 1 over 10,000 keys, by inverting the sum of 1/rank.
    let harmonic: Vec<f64> = (1..=10_000_u32)
        .scan(0.0, |sum, rank| {
            *sum += 1.0 / f64::from(rank);
            Some(*sum)
        })
        .collect();
    let zipf = |random: &mut Random| {
        let all = harmonic.last().expect("not empty");
        let at = random.below(1 << 30) as f64 / f64::from(1 << 30) * all;
        harmonic.partition_point(|sum| *sum < at) as u64
    };
    let boundary = chosen(|_, random| point(zipf(random))).expect("divided");
    let below = percent_below(&boundary, zipf);
    assert!((35..=65).contains(&below), "{boundary}: {below} %");
    // Hot keys are not neighbours when ranks are spread over the keys.
    let spread = |random: &mut Random| zipf(random) * 7_919 % 10_000;
    let boundary = chosen(|_, random| point(spread(random))).expect("divided");
    let below = percent_below(&boundary, spread);
    assert!((30..=70).contains(&below), "{boundary}: {below} %");
}

#[test]
fn a_hot_key_cannot_be_divided() {
    let refused = chosen(|_, _| point(5)).expect_err("one key");
    assert_eq!(refused, DivideError::OneKey { percent: 100 });
    let refused = chosen(|_, random| match random.below(10) {
        0 => point(random.below(1_000)),
        _ => point(500),
    });
    let refused = refused.expect_err("nine of ten");
    assert_matches!(refused, DivideError::OneKey { percent: 90..=100 });
    assert!(refused.to_string().contains("a key is hot"), "{refused}");
    // Two hot keys can.
    let two = chosen(|number, _| point(number % 2 + 5));
    assert_eq!(two.as_deref(), Ok("k000006"));
}

#[test]
fn sequential_inserts_alone_do_not_cause_a_split() {
    assert_eq!(
        chosen(|number, _| point(number)),
        Err(DivideError::MovingHotspot)
    );
    let downwards = chosen(|number, _| point(REQUESTS - number));
    assert_eq!(downwards, Err(DivideError::MovingHotspot));
    // With as many reads of what is there, a boundary helps.
    let mixed = chosen(|number, random| match number % 2 {
        0 => point(100_000 + number),
        _ => point(random.below(100_000)),
    });
    let boundary = mixed.expect("divided");
    assert!(boundary.as_str() > "k070000", "{boundary}");
}

#[test]
fn scans_that_cross_every_boundary_prevent_a_split() {
    let long = chosen(|_, random| {
        let first = random.below(10);
        Span::range(&key(first), &key(990 + random.below(10)))
    });
    let refused = long.expect_err("nothing lies in one part");
    assert_matches!(refused, DivideError::ScansSpan { .. }, "{refused}");
    let short = chosen(|_, random| {
        let first = random.below(1_000);
        Span::range(&key(first), &key(first + 50))
    });
    let boundary = short.expect("divided");
    assert!(("k000300".."k000700").contains(&boundary.as_str()));
    // Of all keys, to the end: no boundary is above it.
    let all = chosen(|_, _| {
        let end = Space::Plain.upper_bound(b"");
        Span::range(&Space::Plain.lower_bound(b""), &end)
    });
    let refused = all.expect_err("everything is asked for");
    assert_eq!(refused, DivideError::ScansSpan { percent: 100 });
}

#[test]
fn a_split_needs_enough_samples_and_a_key_inside_the_region() {
    let few = chosen_in(&Bounds::ALL, 99, |_, random| point(random.below(1_000)));
    assert_eq!(few, Err(DivideError::TooFewSamples(99)));
    // All requests go to the first key of the region: there is nothing below it.
    let bounds = Bounds::new(b"k000005", b"k000007");
    let first = chosen_in(&bounds, REQUESTS, |_, _| point(5));
    assert_eq!(first, Err(DivideError::OneKey { percent: 100 }));
    // Samples from before a split may lie outside: they are no boundaries.
    let outside = chosen_in(&bounds, REQUESTS, |number, _| point(number % 2 * 100));
    assert_eq!(outside, Err(DivideError::OneKey { percent: 100 }));
}

fn quantiles_of(parts: usize, request: impl Fn(u64) -> Span) -> Vec<String> {
    let mut reservoir = Reservoir::new(400, 1);
    (0..400).for_each(|number| reservoir.offer(request(number)));
    let boundaries = quantiles(&Bounds::ALL, &reservoir.into_samples(), parts);
    boundaries.iter().map(RoutingKey::to_string).collect()
}

#[test]
fn several_parts_get_equal_load() {
    assert_eq!(quantiles_of(4, point), ["k0001", "k0002", "k0003"]);
    assert_eq!(quantiles_of(usize::MAX, point).len(), 24, "16 samples each");
    assert_eq!(quantiles_of(0, point), [""; 0]);
}

#[test]
fn hot_keys_and_scans_reduce_the_number_of_parts() {
    assert_eq!(
        quantiles_of(4, |it| point(it.min(150))),
        ["k0001", "k00015"]
    );
    assert_eq!(quantiles_of(4, |it| point(it.max(250))), ["k0003"]);
    let scans_below_200 = |number: u64| Span {
        last: point(number.max(199)).last,
        ..point(number)
    };
    assert_eq!(quantiles_of(4, scans_below_200), ["k0002", "k0003"]);
}

#[test]
fn boundaries_show_only_the_start_of_random_keys() {
    for seed in 0..50 {
        let mut random = tinykv_env::Prng::new(seed);
        let engine_key = [engine::raw, engine::keyspace_raw, engine::newest][seed as usize % 3];
        let keys = Vec::from_iter((0..200).map(|_| format!("login:{:016x}", random.next_u64())));
        let mut reservoir = Reservoir::new(512, seed);
        for _ in 0..2_000 {
            let key = random.pick(&keys).expect("there are keys");
            reservoir.offer(Span::key(&engine_key(key.as_bytes())));
        }
        let samples = reservoir.into_samples();
        let mut boundaries = quantiles(&Bounds::ALL, &samples, 8);
        assert!(
            boundaries.len() == 7 && boundaries.is_sorted(),
            "seed {seed}"
        );
        boundaries.push(choose(&Bounds::ALL, &samples).expect("divided"));
        for boundary in boundaries {
            let decoded = tinykv_keys::memcomparable::decode(boundary.as_bytes());
            assert_eq!(decoded.is_some(), seed % 3 > 0, "seed {seed}: {boundary}");
            let shown = decoded.unwrap_or_else(|| boundary.as_bytes().to_vec());
            assert!(shown.len() <= "login:".len() + 8, "seed {seed}: {boundary}");
        }
    }
}
