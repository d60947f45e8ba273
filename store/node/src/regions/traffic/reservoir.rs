//! Uniform sampling of a stream of unknown length in bounded memory (Vitter 1985, algorithm R).

use bytes::Bytes;

/// Length at which sampled keys are truncated. A prefix is as good a split point as the whole key,
/// unless keys differ only after it.
pub const KEY_BYTES_MAX: usize = 1024;

/// The engine keys that a request accessed: one key or a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The lowest key.
    pub first: Bytes,
    /// The highest key, inclusive. It equals `first` for a single key.
    pub last: Bytes,
}

impl Span {
    /// Creates the span of a single key.
    pub fn key(key: &[u8]) -> Span {
        let first = truncate_key(key);
        Span {
            last: first.clone(),
            first,
        }
    }

    /// Creates the span of an inclusive key range.
    pub fn range(first: &[u8], last: &[u8]) -> Span {
        Span {
            first: truncate_key(first),
            last: truncate_key(last),
        }
    }
}

/// Returns a truncated copy of a key, so that a sample does not keep its request in memory.
fn truncate_key(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES_MAX)])
}

/// One sampled request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sample {
    /// The request's zero-based position among all offered requests.
    pub position: u64,
    /// The keys that the request accessed.
    pub span: Span,
}

/// A sample that contains each offered request with equal probability.
#[derive(Clone, Debug)]
pub struct Reservoir {
    capacity: usize,
    samples: Vec<Sample>,
    offered: u64,
    random: u64,
}

impl Reservoir {
    /// Creates an empty reservoir for at most `capacity` samples. `seed` determines its random
    /// choices.
    pub fn new(capacity: usize, seed: u64) -> Reservoir {
        Reservoir {
            capacity,
            samples: Vec::new(),
            offered: 0,
            random: seed,
        }
    }

    /// Offers the next request, which may or may not be kept.
    pub fn offer(&mut self, span: Span) {
        self.offer_with(|| span);
    }

    /// Like [`Reservoir::offer`], but calls `span` only if the request is kept.
    pub fn offer_with(&mut self, span: impl FnOnce() -> Span) {
        let position = self.offered;
        let sample = || Sample {
            position,
            span: span(),
        };
        self.offered += 1;
        if self.samples.len() < self.capacity {
            self.samples.push(sample());
            return;
        }
        let place = self.next_random() % self.offered;
        let place = usize::try_from(place).unwrap_or(usize::MAX);
        if let Some(old) = self.samples.get_mut(place) {
            *old = sample();
        }
    }

    /// Returns the samples, in no particular order.
    pub fn into_samples(self) -> Vec<Sample> {
        self.samples
    }

    /// SplitMix64 (Steele, Lea, Flood 2014).
    fn next_random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_is_kept_with_the_same_probability() {
        const OFFERED: u64 = 10_000;
        const CAPACITY: usize = 100;
        let mut tenths = [0_u32; 10];
        for seed in 0..200 {
            let mut reservoir = Reservoir::new(CAPACITY, seed);
            for number in 0..OFFERED {
                reservoir.offer(Span::key(&number.to_be_bytes()));
            }
            let samples = reservoir.into_samples();
            assert_eq!(samples.len(), CAPACITY);
            for sample in samples {
                assert_eq!(sample.span, Span::key(&sample.position.to_be_bytes()));
                let tenth = usize::try_from(sample.position * 10 / OFFERED).expect("small");
                tenths[tenth] += 1;
            }
        }
        // The expected count is 2,000 per tenth, with a standard deviation of 42.
        for kept in tenths {
            assert!((1_800..2_200).contains(&kept), "{tenths:?}");
        }
    }

    #[test]
    fn few_requests_are_all_kept_and_long_keys_are_cut() {
        let mut reservoir = Reservoir::new(8, 1);
        reservoir.offer(Span::range(b"a", b"c"));
        reservoir.offer(Span::key(&vec![7; 2 * KEY_BYTES_MAX]));
        let samples = reservoir.into_samples();
        assert_eq!(samples.len(), 2);
        assert_eq!(samples[0].span.last, Bytes::from_static(b"c"));
        assert_eq!(samples[1].span.first.len(), KEY_BYTES_MAX);
    }
}
