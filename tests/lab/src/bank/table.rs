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
        let row = match found {
            Some(found) => detection_row(*mutant, found),
            None => format!(
                "| {mutant:?} | {} | none of {seeds_max} | |\n",
                mutant.breaks()
            ),
        };
        text.push_str(&row);
    }
    text
}

/// Returns the mutants in a table of [`markdown`], each with the seed that detected it.
pub(crate) fn parse(text: &str) -> Vec<(Mutant, Option<u64>)> {
    text.lines().filter_map(parse_row).collect()
}

/// Returns `page` with the detections of `results` in its table.
///
/// An undetected mutant keeps its row, so that it does not become a known survivor unnoticed.
pub(crate) fn renew(page: &str, results: &[(Mutant, Option<Detection>)]) -> String {
    let mut lines: Vec<String> = page.lines().map(|line| format!("{line}\n")).collect();
    for (mutant, found) in results {
        let Some(found) = found else {
            continue;
        };
        let row = detection_row(*mutant, found);
        let is_its_row = |line: &String| parse_row(line).is_some_and(|it| it.0 == *mutant);
        if let Some(index) = lines.iter().position(is_its_row) {
            lines[index] = row;
        } else {
            let last_row = lines.iter().rposition(|line| parse_row(line).is_some());
            lines.insert(last_row.map_or(lines.len(), |index| index + 1), row);
        }
    }
    lines.concat()
}

fn detection_row(mutant: Mutant, found: &Detection) -> String {
    let Detection { seed, check, .. } = found;
    format!("| {mutant:?} | {} | {seed} | {check} |\n", mutant.breaks())
}

fn parse_row(line: &str) -> Option<(Mutant, Option<u64>)> {
    let mut cells = line.split('|').map(str::trim);
    Some((Mutant::named(cells.nth(1)?)?, cells.nth(1)?.parse().ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(seed: u64) -> Option<Detection> {
        Some(Detection {
            seed,
            check: "R5".to_owned(),
            violation: String::new(),
        })
    }

    #[test]
    fn a_renewal_replaces_and_adds_rows_but_records_no_survivor() {
        let page = |rows: &[_]| format!("Above.\n\n{}\nBelow.\n", markdown(rows, 2_000));
        let old = page(&[
            (Mutant::VotedTwice, found(1)),
            (Mutant::StaleRead, found(2)),
        ]);
        let results = [
            (Mutant::VotedTwice, found(3)),
            (Mutant::StaleRead, None),
            (Mutant::BatchTorn, found(4)),
        ];
        let expected = page(&[
            (Mutant::VotedTwice, found(3)),
            (Mutant::StaleRead, found(2)),
            (Mutant::BatchTorn, found(4)),
        ]);
        assert_eq!(renew(&old, &results), expected);
    }

    #[test]
    fn a_table_round_trips() {
        let results = [(Mutant::VotedTwice, found(43)), (Mutant::StaleRead, None)];
        assert_eq!(
            parse(&markdown(&results, 2_000)),
            [(Mutant::VotedTwice, Some(43)), (Mutant::StaleRead, None)]
        );
    }
}
