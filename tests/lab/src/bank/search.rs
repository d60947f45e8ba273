//! Searches for a seed that fails with a mutant and passes without it.

use std::path::Path;

use tinykv_mutants::Mutant;

use super::mutant_run::{Detection, MutantRun};

/// Searches the first `count` seeds, beginning with the one that last detected the mutant.
///
/// # Errors
/// A child cannot be run, or the seed also fails without the mutant.
pub(crate) fn search(
    program: &Path,
    mutant: Mutant,
    count: u64,
    last: Option<u64>,
) -> Result<Option<Detection>, String> {
    let run = |mutant, seeds| MutantRun { mutant, seeds }.run(program);
    let Some(found) = run(Some(mutant), order(count, last))? else {
        return Ok(None);
    };
    match run(None, vec![found.seed])? {
        None => Ok(Some(found)),
        Some(it) => Err(format!(
            "seed {} fails without a mutant: {}",
            it.seed, it.violation
        )),
    }
}

/// Orders the seeds by their similarity to `last`. The last two digits select a seed's workload.
fn order(count: u64, last: Option<u64>) -> Vec<u64> {
    let mut seeds: Vec<u64> = (0..count).collect();
    if let Some(last) = last {
        seeds.sort_by_key(|&it| (it != last, it % 100 != last % 100, it % 50 != last % 50));
    }
    seeds
}

#[cfg(test)]
mod tests {
    use super::order;

    #[test]
    fn similar_seeds_come_first_and_none_is_left_out() {
        let mut seeds = order(200, Some(117));
        assert_eq!(seeds[..6], [117, 17, 67, 167, 0, 1]);
        seeds.sort_unstable();
        assert_eq!(seeds, order(200, None));
    }
}
