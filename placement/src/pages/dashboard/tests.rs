use super::troubleshooting_page;
use crate::problems::ProblemKind;

#[test]
fn every_kind_of_problem_has_a_section() {
    // The match has an arm for every kind, so its source also has the sections of future kinds.
    let source = include_str!("../../problems/kind.rs");
    let (_, arms) = source.split_once("fn section").expect("the function");
    let sections = Vec::from_iter(arms.split('"').skip(1).step_by(2));
    assert!(sections.contains(&ProblemKind::Archive.section()));
    let page = troubleshooting_page();
    for section in sections {
        assert!(page.contains(&format!(" id=\"{section}\">")), "{section}");
    }
}

#[test]
fn the_troubleshooting_page_has_no_unconverted_markdown() {
    let page = troubleshooting_page();
    for mark in ["`", "**", "](", "\n- ", "\n|", "\n#", "<p>1. "] {
        assert!(!page.contains(mark), "{mark:?} in {page}");
    }
}
