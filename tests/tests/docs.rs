//! Checks the documentation against the repository: every id cited in a comment is explained, every
//! file named in a page exists, and every link resolves.

use std::assert_matches;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The top-level directories that contain source files.
const SOURCES: [&str; 5] = ["client", "placement", "proto", "store", "tests"];

/// Pages outside of `docs`.
const OTHER_PAGES: [&str; 6] = [
    "README.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "tests/mutants/README.md",
    "store/raft/tests/PARITY.md",
];

/// The limit for `README.md` and `docs/*.md` together, as `wc -w` counts.
const USER_WORDS_MAX: usize = 42_000;

/// The letters that ids begin with, as in `D4` and `R10`. No other word in a comment may have this
/// form.
const LETTERS: [char; 14] = [
    'A', 'B', 'C', 'D', 'F', 'K', 'L', 'M', 'P', 'R', 'T', 'U', 'W', 'X',
];

#[test]
fn every_id_in_a_comment_is_explained() {
    let promises = read(&top().join("docs/guarantees.md"));
    let page = read(&top().join("docs/contributing/invariants.md"));
    let (invariants, tests) = page
        .split_once("\n## Tests of the promises\n")
        .expect("the page has the section");
    let mut explained: BTreeSet<String> = promises.lines().filter_map(explained_id).collect();
    let tested: BTreeSet<String> = tests.lines().filter_map(explained_id).collect();
    assert_eq!(explained, tested, "each promise lists its tests");
    for id in invariants.lines().filter_map(explained_id) {
        assert!(explained.insert(id.clone()), "{id} has two meanings");
    }
    assert!(explained.len() > 50, "{explained:?}");
    let mut unknown = BTreeSet::new();
    for file in SOURCES.iter().flat_map(|folder| files(&top().join(folder))) {
        let is_source = file
            .extension()
            .is_some_and(|it| it == "rs" || it == "proto");
        if !is_source {
            continue;
        }
        for (number, line) in (1..).zip(read(&file).lines()) {
            let cited = line.find("//").map(|at| ids(&line[at..]));
            for id in cited.unwrap_or_default() {
                if !explained.contains(&id) {
                    unknown.insert(format!("{id} in {}:{number}", file.display()));
                }
            }
        }
    }
    assert!(unknown.is_empty(), "no page explains {unknown:#?}");
}

#[test]
fn every_file_that_a_page_names_exists() {
    let mut missing = BTreeSet::new();
    let mut in_architecture = 0;
    for page in pages()
        .iter()
        .filter(|page| page.starts_with(top().join("docs")))
    {
        for name in read(page).split('`').skip(1).step_by(2) {
            let (first, rest) = name.split_once('/').unwrap_or((name, ""));
            let is_path = (SOURCES.contains(&first) || first == "deploy" || first == ".ci")
                && !rest.is_empty()
                && !name.contains([' ', '\n', '*']);
            if is_path && !top().join(name).exists() {
                missing.insert(format!("{name} in {}", page.display()));
            }
            in_architecture += usize::from(is_path && page.ends_with("architecture.md"));
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
    assert!(in_architecture > 20, "{in_architecture}");
}

#[test]
fn every_link_between_pages_resolves() {
    let mut broken = BTreeSet::new();
    for page in pages() {
        for link in links(&read(&page)) {
            let (path, heading) = link.split_once('#').unwrap_or((&link, ""));
            let target = match path {
                "" => page.clone(),
                _ => page.parent().expect("it is in a folder").join(path),
            };
            let leads = target.exists()
                && (heading.is_empty() || anchors(&read(&target)).contains(heading));
            if !leads {
                broken.insert(format!("{link} in {}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn every_page_is_reached_from_the_readme() {
    let readme = read(&top().join("README.md"));
    let linked: BTreeSet<String> = links(&readme).into_iter().collect();
    for page in pages() {
        let name = page.strip_prefix(top()).expect("below the top");
        let name = name.to_str().expect("a name in UTF-8");
        assert!(
            !name.starts_with("docs/") || linked.contains(name),
            "README.md has no link to {name}"
        );
    }
}

#[test]
fn the_pages_for_users_stay_within_their_word_limit() {
    let (readme, docs) = (top().join("README.md"), top().join("docs"));
    let words: usize = pages()
        .into_iter()
        .filter(|page| *page == readme || page.parent() == Some(docs.as_path()))
        .map(|page| read(&page).split_whitespace().count())
        .sum();
    assert!(
        words <= USER_WORDS_MAX,
        "the pages for users have {words} words; the limit is {USER_WORDS_MAX}"
    );
}

#[test]
fn every_alert_has_a_severity_and_links_to_its_symptom() {
    let rules = read(&top().join("deploy/prometheus/tinykv.rules.yml"));
    let headings = anchors(&read(&top().join("docs/troubleshooting.md")));
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert!(alerts.len() > 20, "{alerts:?}");
    for alert in alerts {
        let (rule, annotations) = alert.split_once("annotations:").unwrap_or_default();
        let (_, labels) = rule.split_once("labels:").unwrap_or_default();
        let severity = labels
            .lines()
            .find_map(|it| it.trim().strip_prefix("severity: "));
        assert_matches!(
            severity,
            Some("critical" | "warning"),
            "no severity in {alert}"
        );
        let heading = annotations
            .lines()
            .find_map(|it| it.trim().strip_prefix("runbook: docs/troubleshooting.md#"));
        assert!(
            heading.is_some_and(|it| headings.contains(it)),
            "no link to an existing heading in {alert}"
        );
    }
}

#[test]
fn the_changelog_begins_with_the_current_version() {
    let changelog = read(&top().join("CHANGELOG.md"));
    let mut headings = changelog.lines().filter_map(|it| it.strip_prefix("## "));
    let newest = headings.find_map(|it| Some(it.split_once(" (")?.0));
    assert_eq!(newest, Some(env!("CARGO_PKG_VERSION")));
}

#[test]
fn the_blocking_client_has_every_documented_call() {
    let (mut blocking, mut asynchronous) = (BTreeSet::new(), BTreeSet::new());
    let sources = top().join("client/src");
    for file in files(&sources) {
        let is_blocking = file
            .with_extension("")
            .starts_with(sources.join("blocking"));
        let calls = if is_blocking {
            &mut blocking
        } else {
            &mut asynchronous
        };
        let source = read(&file)
            .replace("pub async fn", "pub fn")
            .replace("#[doc(hidden)]\n    pub", "");
        for block in source.split("\nimpl RawClient {").skip(1) {
            let (block, _) = block.split_once("\n}").expect("the block ends");
            let methods = block.split("pub fn ").skip(1);
            calls.extend(methods.filter_map(|it| Some(it.split_once(['(', '<'])?.0.to_owned())));
        }
    }
    assert!(blocking.len() > 25, "{blocking:?}");
    assert_eq!(blocking, asynchronous);
}

/// Returns the id that a line explains, from a row's first cell or a heading.
fn explained_id(line: &str) -> Option<String> {
    let cell = line.strip_prefix("| ").and_then(|row| row.split_once(" |"));
    let heading = line.strip_prefix("### ").and_then(|it| it.split_once(':'));
    let (text, _) = cell.or(heading)?;
    let found = ids(text);
    found.into_iter().find(|id| id == text)
}

/// Returns the ids in a text. Ids of TiKV's protocol are `WIRE` and a number.
fn ids(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut before = "";
    for word in text.split(|c: char| !c.is_alphanumeric() && c != '_') {
        let digits = word.strip_prefix(LETTERS).unwrap_or_default();
        let is_id = matches!(digits.len(), 1 | 2) && digits.bytes().all(|b| b.is_ascii_digit());
        match (is_id, before) {
            (_, "WIRE") if !word.is_empty() => found.push(format!("WIRE {word}")),
            (true, _) => found.push(word.to_owned()),
            (false, _) => {}
        }
        before = word;
    }
    found
}

/// Returns the targets of links to files and headings, ignoring code blocks.
fn links(page: &str) -> Vec<String> {
    let text = without_code(page);
    let targets = text.split("](").skip(1);
    let targets = targets.filter_map(|rest| rest.split_once(')'));
    targets
        .map(|(target, _)| target.to_owned())
        .filter(|target| !target.contains("://"))
        .collect()
}

/// Returns the valid link anchors of a page: its headings in lower case, with hyphens for spaces
/// and without punctuation.
fn anchors(page: &str) -> BTreeSet<String> {
    let text = without_code(page);
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let anchor = |heading: &str| -> String {
        let words = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = words
            .chars()
            .filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    headings.map(anchor).collect()
}

/// Returns the page without its code blocks.
fn without_code(page: &str) -> String {
    let mut is_code = false;
    let mut text = String::new();
    for line in page.lines() {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        } else if !is_code {
            text.push_str(line);
            text.push('\n');
        }
    }
    text
}

fn pages() -> Vec<PathBuf> {
    let others = OTHER_PAGES.iter().map(|page| top().join(page));
    let mut pages = files(&top().join("docs"));
    pages.retain(|file| file.extension().is_some_and(|it| it == "md"));
    pages.into_iter().chain(others).collect()
}

/// Returns all files under a directory, except build output.
fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display()));
    let mut found = Vec::new();
    for entry in entries {
        let path = entry.expect("an entry of a folder").path();
        match path.is_dir() {
            true if path.ends_with("target") => {}
            true => found.extend(files(&path)),
            false => found.push(path),
        }
    }
    found.sort();
    found
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the repository root.
fn top() -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    tests.parent().expect("it is in the repository").to_owned()
}
