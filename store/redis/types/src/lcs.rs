//! The longest common subsequence of two values.

use crate::reply::Reply;

/// Maximum size of the comparison table, the product of the two lengths. The limit exists because
/// the comparison blocks a thread.
pub(crate) const CELLS_MAX: usize = 4 << 20;

/// The options of `LCS`, which select the content of the reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LcsOptions {
    /// Whether to return only the length.
    pub(crate) length: bool,
    /// Whether to return the positions of the matches in both values, from last to first.
    pub(crate) matches: bool,
    /// With `matches`, whether to include the length of each match.
    pub(crate) match_lengths: bool,
    /// With `matches`, the minimum length of a reported match.
    pub(crate) match_length_min: usize,
}

/// A run of bytes common to both values, given by its last offset in each and its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Match {
    last: [usize; 2],
    length: usize,
}

/// Returns the reply of `LCS`, which is an error if the values are too long.
pub(crate) fn answer(left: &[u8], right: &[u8], wanted: LcsOptions) -> Reply {
    let cells = (left.len() + 1).checked_mul(right.len() + 1);
    if cells.is_none_or(|cells| cells > CELLS_MAX) {
        let text = format!(
            "ERR the values are too long to be compared: the product of their lengths may be {CELLS_MAX}"
        );
        return Reply::Error(text.into());
    }
    let lengths = build_length_table(left, right);
    let length = lengths[lengths.len() - 1];
    if wanted.length {
        return Reply::count(length.into());
    }
    let (common, matches) = backtrack(left, right, &lengths);
    if !wanted.matches {
        return Reply::Bulk(common.into());
    }
    let long = matches
        .into_iter()
        .filter(|it| it.length >= wanted.match_length_min);
    let matches = long.map(|it| {
        let side = |last: usize| {
            let first = last + 1 - it.length;
            Reply::Array(vec![Reply::count(first as u64), Reply::count(last as u64)])
        };
        let mut parts = vec![side(it.last[0]), side(it.last[1])];
        if wanted.match_lengths {
            parts.push(Reply::count(it.length as u64));
        }
        Reply::Array(parts)
    });
    Reply::record(vec![
        ("matches", Reply::Array(matches.collect())),
        ("len", Reply::count(length.into())),
    ])
}

/// Returns the table of subsequence lengths for every pair of prefixes of `left` and `right`, in
/// row-major order.
fn build_length_table(left: &[u8], right: &[u8]) -> Vec<u32> {
    let width = right.len() + 1;
    let mut lengths = vec![0_u32; (left.len() + 1) * width];
    for (row, from_left) in left.iter().enumerate() {
        for (column, from_right) in right.iter().enumerate() {
            let above = row * width + column;
            lengths[above + width + 1] = if from_left == from_right {
                lengths[above] + 1
            } else {
                lengths[above + 1].max(lengths[above + width])
            };
        }
    }
    lengths
}

/// Backtracks from the ends of both values to recover the subsequence and its matches.
fn backtrack(left: &[u8], right: &[u8], lengths: &[u32]) -> (Vec<u8>, Vec<Match>) {
    let width = right.len() + 1;
    let (mut row, mut column) = (left.len(), right.len());
    let (mut common, mut matches) = (Vec::new(), Vec::<Match>::new());
    while row > 0 && column > 0 {
        if left[row - 1] == right[column - 1] {
            common.push(left[row - 1]);
            (row, column) = (row - 1, column - 1);
            match matches.last_mut() {
                Some(it) if it.last == [row + it.length, column + it.length] => it.length += 1,
                _ => matches.push(Match {
                    last: [row, column],
                    length: 1,
                }),
            }
        } else if lengths[(row - 1) * width + column] > lengths[row * width + column - 1] {
            row -= 1;
        } else {
            column -= 1;
        }
    }
    common.reverse();
    (common, matches)
}
