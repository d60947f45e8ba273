//! Restores of users and settings (B4).

use tinykv_access::{Grant, User};

use super::*;

fn cluster(policy: Policy) -> State {
    State {
        cluster_version: 7,
        policy: Arc::new(policy),
        ..bootstrapped()
    }
}

/// Returns an enabled policy with one administrator, and other users without grants.
fn policy(administrator: &str, others: &[&str]) -> Policy {
    let mut users: BTreeMap<_, _> = others
        .iter()
        .map(|name| ((*name).to_owned(), User::default()))
        .collect();
    users.entry(administrator.to_owned()).or_default().grants = vec![Grant::EVERYTHING];
    Policy {
        is_enabled: true,
        users,
        ..Policy::default()
    }
}

#[test]
fn a_restore_keeps_its_caller_and_authentication_and_can_be_repeated() {
    let mut state = cluster(policy("me", &["both", "local"]));
    let mut saved = cluster(Policy {
        is_enabled: false,
        ..policy("both", &["me", "new"])
    });
    (state.settings.hot_limit, saved.settings.merge_limit) = (1, 2);
    apply(&mut saved, Command::KeepPrefix { prefix: "k".into() });
    let plan = |state: &State| {
        state
            .plan_restoration(Some(&saved.policy), Some(&saved), Some("me"))
            .expect("a plan")
    };
    let first = plan(&state);
    assert_eq!(
        first.additions,
        [
            "set merge_limit from 8 to 2",
            "keep prefix `k`",
            "add user new"
        ]
    );
    assert_eq!(
        first.overwrites,
        ["set hot_limit from 1 to 4", "replace user both"]
    );
    for command in first.commands {
        assert_eq!(apply(&mut state, command), Reply::Done);
    }
    assert!(state.policy.is_enabled && state.policy.is_administrator("me"));
    assert_eq!(state.policy.users.len(), 4);
    assert_eq!(plan(&state).commands, []);
}

#[test]
fn only_an_administrator_of_the_result_enables_authentication() {
    let (state, saved) = (cluster(Policy::default()), policy("root", &["app"]));
    let may = |caller| state.plan_restoration(Some(&saved), None, caller).is_ok();
    assert_eq!(
        [None, Some("app"), Some("root")].map(may),
        [false, false, true]
    );
}

#[test]
fn a_restore_does_not_restrict_its_caller_before_authentication() {
    let saved = Policy {
        is_enabled: false,
        ..policy("root", &["app"])
    };
    let state = cluster(Policy::default());
    let may = |caller| state.plan_restoration(Some(&saved), None, caller).is_ok();
    assert_eq!(
        [None, Some("app"), Some("root"), Some("other")].map(may),
        [true, false, true, true]
    );
}

#[test]
fn settings_that_do_not_fit_are_refused_before_any_change() {
    let mut saved = State::default();
    saved.settings.isolation_level = Level::parse("rack");
    let error = cluster(Policy::default())
        .plan_restoration(None, Some(&saved), None)
        .expect_err("no store has a rack");
    assert!(error.contains("store label"), "{error}");
}

#[test]
fn a_restore_that_removes_replicas_needs_confirmation() {
    let rule = |prefix: &'static str, replicas| PlacementRule {
        prefix: prefix.into(),
        replicas: Some(replicas),
        ..PlacementRule::default()
    };
    let mut saved = State::default();
    saved.settings.replica_count = 1;
    saved.placement_rules = Arc::new(
        [rule("cache/", 1), rule("orders/", 3)]
            .into_iter()
            .collect(),
    );
    let mut state = cluster(Policy::default());
    for id in 1_050..1_052 {
        apply(&mut state, Command::PutStore(store(id)));
    }
    let plan = state
        .plan_restoration(None, Some(&saved), None)
        .expect("a plan");
    assert_eq!(
        plan.overwrites,
        [
            "set replica_count from 3 to 1",
            "add the rule for `cache/` (1 replica)"
        ]
    );
    assert_eq!(plan.additions, ["add the rule for `orders/`"]);
}
