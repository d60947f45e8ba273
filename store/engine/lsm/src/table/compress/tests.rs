//! Blocks through every codec, and bytes that are no compressed block.

use proptest::prelude::*;
use tinykv_env::Prng;

use super::{Codec, Compressor, RATIO_MAX, RETRY_INTERVAL_BLOCKS, uncompress};
use crate::Compression;

/// Text of few words, so that every codec finds something to do.
fn text(random: &mut Prng, len: usize) -> Vec<u8> {
    let words = ["region", "store", "peer", "leader", "index ", "term"];
    let mut text = Vec::new();
    while text.len() < len {
        text.extend_from_slice(words[random.below(6) as usize].as_bytes());
        text.push(b'0' + random.below(10) as u8);
    }
    text.truncate(len);
    text
}

#[test]
fn compressed_blocks_round_trip() {
    let random = &mut Prng::new(1);
    let mut compressor = Compressor::default();
    for len in [200, 1000, 4096, 100_000] {
        let block = text(random, len);
        for (compression, expected) in [
            (Compression::Lz4, Codec::Lz4),
            (Compression::Zstd, Codec::Zstd),
        ] {
            let compressed = compressor.compress(&block, compression);
            let (codec, bytes) = compressed.expect("it shrinks");
            assert_eq!(codec, expected, "{len} bytes");
            assert!(bytes.len() < block.len());
            assert_eq!(uncompress(codec, &bytes), Ok(block.clone()));
        }
        assert_eq!(compressor.compress(&block, Compression::None), None);
    }
}

#[test]
fn zstd_is_smaller_than_lz4() {
    let block = text(&mut Prng::new(2), 4096);
    let mut compressor = Compressor::default();
    let mut len = |compression| {
        let compressed = compressor.compress(&block, compression);
        compressed.expect("it shrinks").1.len()
    };
    assert!(len(Compression::Zstd) < len(Compression::Lz4));
}

#[test]
fn an_incompressible_block_is_stored_uncompressed() {
    let random = &mut Prng::new(3);
    let mut compressor = Compressor::default();
    for len in [0, 1, 20, 4096] {
        let mut block = vec![0; len];
        random.fill(&mut block);
        for compression in [Compression::Lz4, Compression::Zstd] {
            assert_eq!(compressor.compress(&block, compression), None, "{len}");
        }
    }
}

#[test]
fn compression_resumes_soon_after_incompressible_blocks() {
    let random = &mut Prng::new(5);
    let (mut compressor, mut skipped) = (Compressor::default(), 0);
    for random_blocks in 0..5 * RETRY_INTERVAL_BLOCKS {
        for _ in 0..random_blocks {
            // A twentieth could be saved.
            let mut block = vec![0; 4000];
            random.fill(&mut block[200..]);
            assert_eq!(compressor.compress(&block, Compression::Lz4), None);
        }
        let block = text(random, 4000);
        let stored = (0..RETRY_INTERVAL_BLOCKS)
            .position(|_| compressor.compress(&block, Compression::Zstd).is_some())
            .expect("one block is tried");
        assert!(
            stored == 0 || random_blocks > RETRY_INTERVAL_BLOCKS,
            "{random_blocks}"
        );
        skipped += stored;
    }
    assert!(skipped > 0);
}

/// A megabyte of zeros is a few dozen bytes to zstd; a reader would not believe it.
#[test]
fn the_compression_ratio_stays_within_the_reader_limit() {
    let block = vec![0; 1 << 20];
    let compressed = Compressor::default().compress(&block, Compression::Zstd);
    let (codec, bytes) = compressed.expect("it shrinks");
    assert_eq!(codec, Codec::Lz4);
    assert!(block.len() <= bytes.len() * RATIO_MAX);
    assert_eq!(uncompress(codec, &bytes), Ok(block));
}

#[test]
fn a_wrong_uncompressed_length_is_refused() {
    let block = text(&mut Prng::new(4), 1000);
    let mut compressor = Compressor::default();
    for compression in [Compression::Lz4, Compression::Zstd] {
        let compressed = compressor.compress(&block, compression);
        let (codec, bytes) = compressed.expect("it shrinks");
        for len in [0, 1, 999, 1001, 5000, u32::MAX] {
            let mut lie = bytes.clone();
            lie[..4].copy_from_slice(&len.to_le_bytes());
            assert!(uncompress(codec, &lie).is_err(), "{codec:?}, {len}");
        }
    }
}

proptest! {
    #[test]
    fn decompressing_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        for codec in [Codec::Lz4, Codec::Zstd] {
            if let Ok(block) = uncompress(codec, &bytes) {
                prop_assert!(block.len() <= bytes.len() * RATIO_MAX);
            }
        }
    }

    #[test]
    fn decompressing_a_corrupt_block_never_panics(seed: u64, at: prop::sample::Index, bit in 0u32..8) {
        let block = text(&mut Prng::new(seed), 500);
        for compression in [Compression::Lz4, Compression::Zstd] {
            let compressed = Compressor::default().compress(&block, compression);
            let (codec, mut bytes) = compressed.expect("it shrinks");
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            if let Ok(block) = uncompress(codec, &bytes) {
                prop_assert!(block.len() <= bytes.len() * RATIO_MAX);
            }
        }
    }
}
