//! The caches of texts and interpreters.

use std::assert_matches;

use bytes::Bytes;
use tinykv_types::reply::Reply;
use tinykv_types::script::{Interpreter, Invocation};
use tinykv_types::unit::Stop;

use super::Mock;
use crate::cache::Cache;
use crate::source::Form;
use crate::{Runner, Scripts, script_id};

fn run_cached(runner: &Runner<'_>, text: &[u8]) -> Result<Reply, Stop> {
    let invocation = Invocation {
        id: script_id(text),
        function: None,
        keys: &[],
        arguments: &[],
        seed: 0,
        memory_bytes_max: 8 << 20,
    };
    runner.run(invocation, &mut Mock::new(20_000_000))
}

#[test]
fn a_script_stays_cached_until_evicted() {
    let scripts = Scripts::default();
    let texts = [Bytes::from("return 1")];
    let unknown = Err(Stop::NeedsScript(script_id(&texts[0])));
    assert_eq!(run_cached(&scripts.runner("a", &[]), &texts[0]), unknown);
    let owner = scripts.runner("a", &texts);
    assert_eq!(
        run_cached(&scripts.runner("b", &[]), &texts[0]),
        Ok(Reply::Integer(1))
    );
    for byte in 0..16 {
        scripts.runner("a", &[vec![byte; 1 << 20].into()]);
    }
    assert_eq!(run_cached(&scripts.runner("b", &[]), &texts[0]), unknown);
    assert_eq!(run_cached(&owner, &texts[0]), Ok(Reply::Integer(1)));
}

#[test]
fn each_user_keeps_one_small_interpreter() {
    let (scripts, texts) = (Scripts::default(), [Bytes::from("return #('a'):rep(5e6)")]);
    for user in ["a", "b", "a"] {
        assert_eq!(
            run_cached(&scripts.runner(user, &texts), &texts[0]),
            Ok(Reply::Integer(5_000_000))
        );
    }
    for user in ["a", "b"] {
        let take = || {
            scripts
                .idle
                .lock()
                .take(&(script_id(&texts[0]), Form::Script, user.into()))
        };
        let bytes = take().expect("the interpreter is idle").bytes();
        assert!((64 << 10..256 << 10).contains(&bytes), "{bytes} bytes");
        assert!(take().is_none());
    }
}

#[test]
fn the_least_recently_used_value_is_evicted() {
    let mut cache = Cache::new(25_000);
    assert_eq!(cache.insert(1, 'a', 10_000), []);
    assert_eq!(cache.insert(2, 'b', 10_000), []);
    assert_eq!(cache.get(&1), Some('a'));
    assert_eq!(cache.insert(1, 'c', 10_000), ['b']);
    assert_eq!(cache.insert(3, 'd', 20_000), ['d']);
    assert_eq!(
        [1, 2, 1, 1].map(|key| cache.take(&key)),
        [Some('c'), None, Some('a'), None]
    );
}

#[test]
fn reply_and_work_do_not_depend_on_earlier_runs() {
    let text =
        "local t = {} for i = 1, 500 do t['k' .. math.random(300)] = ('v'):rep(9000) .. i end
                return {(next(t)), tostring(t), gcinfo(), math.random(1e9)}";
    let scripts = Scripts::default();
    let run = |seed, work_max| {
        let mut host = Mock {
            seed,
            ..Mock::new(work_max)
        };
        (host.run(&scripts, text), host.work)
    };
    let first = run(1, u64::MAX);
    assert_matches!(first.0, Ok(Reply::Array(_)), "{first:?}");
    assert_ne!(run(2, u64::MAX).0, first.0);
    std::thread::scope(|scope| {
        for share in [2, 7, 1_000] {
            let (run, first) = (&run, &first);
            scope.spawn(move || {
                assert!(run(3, first.1 / share).0.is_err());
                assert_eq!(&run(1, first.1), first);
            });
        }
    });
}
