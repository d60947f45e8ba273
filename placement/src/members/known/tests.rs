//! Tests that the known members survive a restart and that an unreadable file is rejected.

use tinykv_env::OsEnv;

use super::*;

#[test]
fn incarnations_and_participation_survive_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let open =
        || KnownMembers::open(&MetadataFiles::new(OsEnv::shared(), dir.path())).expect("it opens");
    let first = open();
    assert_eq!(first.incarnation(PeerId(2)), None);
    assert!(!first.has_participated());
    let met = BTreeMap::from([(PeerId(2), 22), (PeerId(3), u64::MAX)]);
    first.persist_incarnations(met).expect("written");
    assert_eq!(open().incarnation(PeerId(3)), Some(u64::MAX));
    assert!(!open().has_participated());
    first.persist_participation().expect("written");
    assert!(open().has_participated());
    assert_eq!(open().incarnation(PeerId(2)), Some(22));
    assert_eq!(open().incarnation(PeerId(1)), None, "not the own");
}

#[test]
fn a_founding_is_not_finished_with_a_changed_list() {
    let dir = tempfile::tempdir().expect("a directory");
    let known =
        KnownMembers::open(&MetadataFiles::new(OsEnv::shared(), dir.path())).expect("it opens");
    let alone = InitialCluster::parse("a", "a:1", &[]).expect("valid");
    assert_eq!(known.check_log(true, &alone), Ok(()));
    let changed = InitialCluster::with_changed_list(7, alone.own_member().clone(), Some(alone));
    let failure = known.check_log(true, &changed).expect_err("refused");
    assert!(failure.to_string().contains("first start"), "{failure}");
    assert_eq!(known.check_log(false, &changed), Ok(()));
}

#[test]
fn a_damaged_or_newer_file_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = || KnownMembers::open(&MetadataFiles::new(OsEnv::shared(), dir.path()));
    let path = dir.path().join(FILE);
    let refused = |text: &str| {
        std::fs::write(&path, text).expect("written");
        let failure = open().err().expect("refused");
        assert_eq!(failure.exit_code(), 3);
        failure.to_string()
    };
    let sealed = |body: &str| format!("{body}\ncrc32c {:08x}\n", crc32c::crc32c(body.as_bytes()));
    for text in ["", "x", "{}\ncrc32c 00000000\n", &sealed("{}")] {
        assert!(refused(text).contains("is damaged"), "{text:?}");
    }
    let newer = r#"{"format":3,"took_part":true,"incarnations":{}}"#;
    assert!(refused(&sealed(newer)).contains("newer version"));
}

#[test]
fn the_latest_address_of_a_member_is_kept_only_in_memory() {
    let dir = tempfile::tempdir().expect("a directory");
    let open =
        || KnownMembers::open(&MetadataFiles::new(OsEnv::shared(), dir.path())).expect("it opens");
    let known = open();
    let named = |url: &str| placement::KnownMember {
        member_id: 4,
        name: "m4".into(),
        url: url.into(),
        incarnation: 44,
    };
    known.on_member_list(vec![named("http://old:1")]);
    known.on_member_list(vec![named("http://new:1")]);
    known.on_member_list(Vec::new());
    let told = known.listed_member(PeerId(4)).expect("it was named");
    assert_eq!((told.url.as_str(), told.incarnation), ("http://new:1", 44));
    assert_eq!(known.listed_ids(), [PeerId(4)]);
    assert_eq!(known.incarnation(PeerId(4)), None, "it was not met");
    assert_eq!(open().listed_member(PeerId(4)), None, "it registers again");
}
