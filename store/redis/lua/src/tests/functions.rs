//! The limits and the isolation of libraries. Their replies are compared with Redis's in `tinykv-types`.

use super::*;
use crate::load_library;

#[test]
fn each_call_starts_from_the_state_after_the_load() {
    // Both the load and the call collect garbage.
    let code = "#!lua name=l
        local function litter() for i = 1, 300 do local text = ('x'):rep(9000 + i) end end
        local state = {calls = 0}
        redis.register_function('f', function() state = {calls = state.calls + 1} litter() return state.calls end)
        litter()";
    let scripts = Scripts::default();
    let call = |function| {
        let mut host = Mock {
            function,
            ..Mock::new(u64::MAX)
        };
        (host.run(&scripts, code), host.work)
    };
    let first = call(Some(b"f"));
    assert_eq!(first.0, Ok(Reply::Integer(1)));
    assert_eq!(call(Some(b"f")), first);
    assert_eq!(call(Some(b"g")).0, Ok(Reply::error("Function not found")));
    assert_eq!(
        call(None).0,
        Ok(Reply::error("Unknown lua shebang option: name=l"))
    );
}

#[test]
fn a_load_is_limited_in_time_and_memory() {
    for (code, expected) in [
        ("while true do end", "more than 1 s"),
        ("local s = 'x' while true do s = s .. s end", "or 16 MiB"),
        (
            "for i = 1, 1e9 do redis.register_function(('f'):rep(9999) .. i, redis.log) end",
            "more than 1 MiB",
        ),
    ] {
        let error = load_library(code.as_bytes()).expect_err(code);
        assert!(error.contains(expected), "{code}: {error}");
    }
}
