//! Formats and parses the results of the bug bank.

use std::collections::BTreeMap;

use serde::Serialize;
use tinykv_mutants::Mutant;

use super::mutant_run::Detection;

/// The summary that is appended to the ledger.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Summary {
    /// Maximum number of seeds per mutant.
    pub seeds_max: u64,
    /// Number of mutants tested.
    pub mutants: u64,
    /// Number of mutants detected.
    pub found: u64,
    /// The seed and the check that failed, by mutant.
    pub detections: BTreeMap<String, (u64, String)>,
    /// Names of the mutants that were not detected.
    pub survived: Vec<String>,
}

impl Summary {
    /// Summarizes the results.
    pub(crate) fn new(results: &[(Mutant, Option<Detection>)], seeds_max: u64) -> Summary {
        let mut figures = Summary {
            seeds_max,
            mutants: results.len() as u64,
            ..Summary::default()
        };
        for (mutant, found) in results {
            let name = format!("{mutant:?}");
            match found {
                Some(found) => {
                    figures.found += 1;
                    let found = (found.seed, found.check.clone());
                    figures.detections.insert(name, found);
                }
                None => figures.survived.push(name),
            }
        }
        figures
    }
}

/// Formats the results as a Markdown table with one row per mutant.
pub(crate) fn markdown(results: &[(Mutant, Option<Detection>)], seeds_max: u64) -> String {
    let mut text = String::from(
        "| mutant | breaks | seed | found by |\n\
         | --- | --- | ---: | --- |\n",
    );
    for (mutant, found) in results {
        let breaks = mutant.breaks();
        let row = match found {
            Some(found) => format!(
                "| {mutant:?} | {breaks} | {} | {} |\n",
                found.seed, found.check
            ),
            None => format!("| {mutant:?} | {breaks} | none of {seeds_max} | |\n"),
        };
        text.push_str(&row);
    }
    text
}

/// Returns the mutants in a table of [`markdown`], each with the seed that detected it.
pub(crate) fn parse(text: &str) -> Vec<(Mutant, Option<u64>)> {
    let row = |line: &str| {
        let mut cells = line.split('|').map(str::trim);
        Some((Mutant::named(cells.nth(1)?)?, cells.nth(1)?.parse().ok()))
    };
    text.lines().filter_map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_round_trips() {
        let found = Detection {
            seed: 43,
            check: "R5".to_owned(),
            violation: String::new(),
        };
        let results = [(Mutant::VotedTwice, Some(found)), (Mutant::StaleRead, None)];
        assert_eq!(
            parse(&markdown(&results, 2_000)),
            [(Mutant::VotedTwice, Some(43)), (Mutant::StaleRead, None)]
        );
    }
}
