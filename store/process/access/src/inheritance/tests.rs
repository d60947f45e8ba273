use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::{Level, Scope, SecretHash};

fn user(name: &str) -> Grantee {
    Grantee::User(name.to_owned())
}

fn read(prefix: &str) -> Grant {
    Grant {
        level: Level::Read,
        scope: Scope::Prefix(prefix.into()),
    }
}

/// Applies the steps that are valid.
fn changed(policy: &Policy, steps: Vec<Change>) -> Policy {
    steps.into_iter().fold(policy.clone(), |policy, step| {
        policy.with_changes(&[step]).unwrap_or(policy)
    })
}

fn step() -> impl Strategy<Value = Change> {
    let role = "staff".to_owned();
    let mut steps = vec![Change::Enable];
    for holder in [user("ada"), user("bob"), Grantee::Role(role.clone())] {
        for grant in [read("a"), read("b"), Grant::EVERYTHING] {
            steps.push(Change::Grant(holder.clone(), grant.clone()));
            steps.push(Change::Revoke(holder.clone(), grant));
        }
        steps.extend([Change::Add(holder.clone()), Change::Add(holder.clone())]);
        steps.push(Change::Remove(holder));
    }
    let user = "ada".to_owned();
    steps.push(Change::Assign {
        user: user.clone(),
        role: role.clone(),
    });
    steps.push(Change::Unassign { user, role });
    select(steps)
}

fn allows(policy: &Policy, name: &str, grant: &Grant) -> bool {
    policy.gives_full_access(name) || policy.rights(name).is_some_and(|it| it.includes(grant))
}

proptest! {
    #[test]
    fn an_unchanged_clone_allows_no_more_than_its_original_and_keeps_its_administrators(
        before in vec(step(), 0..40), after in vec(step(), 0..40),
    ) {
        let inherited = &changed(&Policy::default(), before);
        let original = &changed(inherited, after);
        let enforced = Inheritance { inherited, original }.enforced(inherited);
        for name in ["ada", "bob"] {
            for grant in [read("a"), read("b"), Grant::EVERYTHING] {
                prop_assert!(!allows(&enforced, name, &grant) || allows(original, name, &grant));
            }
            prop_assert_eq!(enforced.is_administrator(name), original.is_administrator(name));
        }
        let same = Inheritance { inherited, original: inherited }.enforced(inherited);
        prop_assert_eq!((&same.users, &same.roles), (&inherited.users, &inherited.roles));
    }
}

#[test]
fn a_clone_keeps_its_own_additions_and_cannot_undo_a_removal() {
    let secret = Change::AddSecret("ada".to_owned(), SecretHash::default());
    let setup = vec![Change::Add(user("ada")), secret, Change::Add(user("bob"))];
    let inherited = &changed(&Policy::default(), setup);
    let removals = vec![
        Change::Remove(user("bob")),
        Change::AddSecret("ada".to_owned(), SecretHash::new(b"new", [1; 16])),
        Change::DropOldSecret("ada".to_owned()),
        Change::Add(user("root")),
        Change::Grant(user("root"), Grant::EVERYTHING),
        Change::Enable,
    ];
    let original = &changed(inherited, removals);
    let clone = Inheritance {
        inherited,
        original,
    };
    for step in [
        Change::Add(user("bob")),
        Change::Remove(user("root")),
        Change::Disable,
    ] {
        let refused = clone.with_changes(inherited, &[step]);
        assert_eq!(refused, Err(Refusal::DecidedByOriginal));
    }
    let additions = [
        Change::Add(user("eve")),
        Change::Grant(user("ada"), read("a")),
    ];
    let own = clone.with_changes(inherited, &additions).expect("its own");
    assert!(own.users.keys().eq(["ada", "eve"]));
    let enforced = clone.enforced(&own);
    assert!(enforced.is_enabled && enforced.users.keys().eq(["ada", "eve", "root"]));
    assert!(allows(&enforced, "ada", &read("a")));
    assert_eq!(enforced.users["ada"].secrets, []);
}
