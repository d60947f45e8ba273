//! The reach of scripts, and the known faults of Lua 5.1.5 and of Redis's libraries.

use tinykv_types::reply::Reply;
use tinykv_types::unit::Stop;

use super::{Mock, assert_fails, bulk, run};
use crate::Scripts;

/// The list lacks `getfenv`, `setfenv` and `newproxy` (CVE-2025-46818).
#[test]
fn only_the_listed_globals_exist() {
    let text = "local r = {} for k in pairs(_G) do r[#r + 1] = k end table.sort(r) return table.concat(r, ' ')";
    let names = "ARGV KEYS _G _VERSION assert bit cjson cmsgpack collectgarbage error gcinfo getmetatable \
                 ipairs math next pairs pcall rawequal rawget rawset redis select setmetatable string \
                 struct table tonumber tostring type unpack xpcall";
    assert_eq!(run(text), Ok(bulk(names)));
    assert_eq!(
        run("return string.dump == nil and ('').dump == nil"),
        Ok(Reply::Integer(1))
    );
}

#[test]
fn bytecode_is_read_as_text() {
    assert_fails(
        "\x1bLuaQ\0\x01\x04\x08\x04\x08\0",
        "unexpected symbol near 'char(27)'",
    );
}

#[test]
fn no_state_leaks_between_script_runs() {
    let text = "
        local tables = {_G, string, redis, cjson, KEYS, getmetatable(''), getmetatable(_G),
                        getmetatable('').__index, (select(2, pairs(math)))}
        for _, t in ipairs(tables) do
            for k, v in pairs(t) do assert(v ~= 'mark') end
            assert(not (getmetatable(t) or {}).mark)
            pcall(function() t.mark = 'mark' end)
            pcall(rawset, t, 'mark', 'mark')
            pcall(table.insert, t, 'mark')
            pcall(setmetatable, t, {mark = true})
        end
        assert(cjson.encode(1.25) == '1.25' and redis.call('get', 'none') == false)
        cjson.encode_number_precision(1)
        redis.setresp(3)";
    let scripts = Scripts::default();
    for _ in 0..2 {
        assert_eq!(Mock::new(1_000_000).run(&scripts, text), Ok(Reply::Null));
    }
}

#[test]
fn a_script_cannot_catch_its_termination() {
    for attempt in [
        "redis.pcall('unavailable')",
        "pcall(pcall, redis.call, 'unavailable')",
        "xpcall(function() redis.call('unavailable') end, function() redis.call('ping') end)",
        "xpcall(error, function() redis.call('unavailable') end)",
    ] {
        let mut host = Mock::new(1_000_000);
        let result = host.run(
            &Scripts::default(),
            &format!("{attempt} redis.call('ping')"),
        );
        assert_eq!(
            (result, host.calls),
            (Err(Stop::Unavailable), 1),
            "{attempt}"
        );
    }
}

#[test]
#[should_panic(expected = "unknown command")]
fn a_panic_of_the_host_reaches_the_caller() {
    drop(run("pcall(redis.call, 'nope')"));
}

#[test]
fn the_host_receives_script_flags_and_answers_acl_checks() {
    let scripts = Scripts::default();
    for flag in ["no-writes", "allow-oom", "no-writes"] {
        let mut host = Mock::new(1_000_000);
        let text = format!("#!lua flags={flag}\nreturn tostring(redis.acl_check_cmd('del', 'a'))");
        assert_eq!(host.run(&scripts, &text), Ok(bulk("false")));
        assert_eq!(host.is_read_only, flag == "no-writes");
    }
}

#[test]
fn an_error_reply_has_no_line_breaks() {
    assert_fails("error('a\\r\\n+OK')", "a  +OK script:");
    assert_fails("error({})", "ERR unknown error script:");
    assert_fails("return 1 [[a\nb]]", "near '[[a b]]'");
}

/// CVE-2025-49844: a collection in the compiler frees the chunk's name.
#[test]
fn the_name_of_a_large_script_survives_compilation() {
    let functions: String = (0..8_000)
        .map(|n| format!("f = function() return 's{n}' end "))
        .collect();
    assert_fails(
        &format!("local f {functions} error('end')"),
        "ERR user_script:1: end",
    );
}

/// CVE-2025-46817, CVE-2024-31449 and CVE-2020-14147.
#[test]
fn extreme_integers_do_not_overflow() {
    for range in [
        "0, 2^31 - 1",
        "-2, 2^31 - 1",
        "-2^31, 2^31 - 1",
        "-2^31, -1",
    ] {
        assert_fails(
            &format!("unpack({{1}}, {range})"),
            "too many results to unpack",
        );
    }
    assert_eq!(
        run("return unpack({1}, -2^31, -2^31) or ({1})[-2^31]"),
        Ok(Reply::Null)
    );
    assert_eq!(run("return bit.tohex(65535, -2^31)"), Ok(bulk("0000FFFF")));
    assert_fails(
        "struct.pack('c99999999999999999999', '')",
        "integral size overflow",
    );
    assert_fails("table.insert({}, -2^31, 1)", "position out of bounds");
}

/// CVE-2025-46819 needs a delimiter that is far longer than a script may be.
#[test]
fn the_longest_delimiter_is_read_correctly() {
    let signs = "=".repeat(500_000);
    assert_eq!(run(&format!("return [{signs}[a]{signs}]")), Ok(bulk("a")));
}

/// CVE-2014-5461: the stack is too small for a variadic function's missing parameters.
#[test]
fn missing_parameters_fit_the_stack() {
    let text = format!(
        "local function f({}last, ...) return select('#', last, ...) end
         local function g(n) return n == 0 and 0 or f() + g(n - 1) end
         return g(500)",
        "p, ".repeat(190)
    );
    assert_eq!(run(&text), Ok(Reply::Integer(500)));
}

/// The collections fall between a call with any number of results and the instruction that uses them.
#[test]
fn garbage_collection_in_the_hook_keeps_all_registers() {
    let text = format!(
        "for i = 1, 3000 do type(string.char(i % 256, i / 256)) end
         return select('#', {}1)",
        "1, ".repeat(229)
    );
    let mut host = Mock {
        memory_bytes_max: 80 << 10,
        ..Mock::new(1_000_000_000)
    };
    assert_eq!(
        host.run(&Scripts::default(), &text),
        Ok(Reply::Integer(230))
    );
}

#[test]
fn tables_are_never_weak() {
    let text = "local t = setmetatable({{}}, {__mode = 'v', ['^_mode'] = 'v'})
                for i = 1, 20 do string.rep('a', 1e6 + i) end
                return #t";
    assert_eq!(run(text), Ok(Reply::Integer(1)));
}
