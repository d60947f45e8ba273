//! The limits of work, time, memory and depth.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use tinykv_types::reply::{Protocol, Reply};
use tinykv_types::unit::{Limit, Stop};

use super::{Mock, assert_fails, run};
use crate::meter::Meter;
use crate::{SCRIPT_BYTES_MAX, Scripts, check};

const OUT_OF_WORK: Result<Reply, Stop> = Err(Stop::Exceeded(Limit::Work));

/// Defines `t`, which expands to 4 to the power of 15 values.
const SHARED_TABLE: &str = "local t = {('x'):rep(99)} for i = 1, 15 do t = {t, t, t, t} end";

#[test]
fn endless_scripts_exhaust_the_work_budget() {
    for text in [
        "while true do end",
        "local function f() return f() end f()",
        "local function f() while true do pcall(f) end end f()",
        "local function f() while true do end end while true do xpcall(f, f) end",
        "xpcall(error, function() while true do end end)",
        "pcall(string.gsub, 'a', 'a', function() while true do end end)",
        "pcall(string.find, ('a'):rep(120), ('a*'):rep(20) .. 'b')",
        "string.match(('a'):rep(120), ('.-'):rep(20) .. 'b')",
        "string.gmatch(('('):rep(1e5), '%b()')()",
        "string.find(('a'):rep(2e5), ('a'):rep(1e5) .. 'b', 1, true)",
        "table.insert({}, -5e8, 1)",
        "local j = cjson.new() j.encode_sparse_array(false, 0) j.encode({[2e9] = 1})",
        "while true do redis.pcall('ping') end",
    ] {
        assert_eq!(
            Mock::new(1_000_000).run(&Scripts::default(), text),
            OUT_OF_WORK,
            "{text}"
        );
    }
}

#[test]
fn charged_work_grows_with_input_size() {
    let work = |action: &str| {
        let mut host = Mock::new(u64::MAX);
        let text =
            format!("local s, t = ('1'):rep(5e4), {{}} for i = 1, 2000 do t[i] = i end {action}");
        assert_eq!(
            host.run(&Scripts::default(), &text),
            Ok(Reply::Null),
            "{action}"
        );
        host.work
    };
    let base = work("");
    for action in [
        "s:rep(1)",
        "s:upper()",
        "s:reverse()",
        "s:sub(1)",
        "s:format()",
        "s:byte(1, 5000)",
        "s:find('x')",
        "s:gsub('x', '')",
        "tonumber(s)",
        "math.floor(s)",
        "bit.tobit(s)",
        "redis.sha1hex(s)",
        "redis.call('get', s)",
        "cjson.decode(s)",
        "cjson.encode(t)",
        "cmsgpack.pack(t)",
        "struct.pack('s', s)",
        "table.sort({s, s})",
        "table.sort(t)",
        "table.concat(t)",
        "table.insert(t, 1, 0)",
        "table.remove(t, 1)",
        "table.maxn(t)",
        "table.foreach(t, redis.debug)",
        "unpack(t)",
        "s = s .. s",
    ] {
        assert!(work(action) > base + 6_000, "{action}");
    }
}

#[test]
fn the_clock_stops_slow_instructions() {
    let scripts = Scripts::with_thread_clock();
    for text in [
        "local s = ('a'):rep(2e6) for i = 1, 1e5 do local _ = s < s end",
        "local s = ('a'):rep(1e6) for i = 1, 1e5 do local _ = s .. s end",
        "local s = ('0'):rep(1e6) for i = 1, 1e5 do local _ = s + 0 end",
        "local t = {} for i = 1, 1e5 do t[i] = 1 end for i = 1, 1e5 do t[i] = nil end
         for i = 1, 1e5 do next(t) end",
    ] {
        assert_eq!(
            Mock::new(20_000_000).run(&scripts, text),
            OUT_OF_WORK,
            "{text}"
        );
    }
}

#[test]
fn the_clock_interrupts_the_compiler() {
    static READINGS: AtomicU64 = AtomicU64::new(0);
    let clock = || Duration::from_millis(10 * READINGS.fetch_add(1, Ordering::Relaxed));
    let result =
        Mock::new(1_000_000_000).run(&Scripts::with_clock(Arc::new(clock)), &" ".repeat(500_000));
    assert_eq!(result, OUT_OF_WORK);
    assert!(READINGS.load(Ordering::Relaxed) < 200);
}

#[test]
fn only_excess_time_outside_the_host_is_charged() {
    static NOW_NS: AtomicU64 = AtomicU64::new(0);
    let clock = || Duration::from_nanos(NOW_NS.load(Ordering::Relaxed));
    let mut host = Mock::new(u64::MAX);
    let meter = Meter::new(&mut host, Some(&clock), 100);
    meter.with_host(|_| Ok(NOW_NS.fetch_add(1_000_000, Ordering::Relaxed)));
    NOW_NS.fetch_add(107, Ordering::Relaxed);
    meter.flush();
    meter.add(1_000);
    NOW_NS.fetch_add(4_000, Ordering::Relaxed);
    assert_eq!(meter.finish(), Ok(()));
    assert_eq!(host.work, 1_007);
}

#[test]
fn a_quadratic_rehash_is_charged_before_it_starts() {
    // The halves of each key add up to a multiple of `step`.
    let run = |step: u32| {
        let text = format!("local t = {{}} for i = 1, 16385 do t[2^52 + i * {step}] = 1 end");
        Mock::new(20_000_000).run(&Scripts::default(), &text)
    };
    assert_eq!(run(1), Ok(Reply::Null));
    assert_eq!(run(32_767), OUT_OF_WORK);
}

#[test]
fn memory_is_limited_inside_and_outside_the_heap() {
    for text in [
        "local t = {} while true do t = {t} end",
        "local t = {} while true do t[#t + 1] = 1 end",
        "local s = 'a' while true do pcall(function() s = s .. s end) end",
        "local s = ('a'):rep(4e5) pcall(function() return s .. s .. s .. s .. s .. s .. s end)",
        "pcall(string.rep, 'abcde', 2^62)",
        "local s = ('a'):rep(1e4) s:gsub('.', s)",
        "local s = ('a'):rep(4e5) string.format('%s%s%s', s, s, s)",
        "local s = ('a'):rep(4e5) table.concat({s, s, s})",
        "local s = ('a'):rep(4e5) redis.pcall('get', s, s, s)",
        "local s = ('a'):rep(4e5) return {s, s, s}",
        "string.match('', ('.'):rep(1e5))",
        "cjson.decode('[' .. ('[],'):rep(1e5) .. '1]')",
        "cmsgpack.unpack('\\221\\0\\1\\0\\0' .. ('\\1'):rep(65536))",
        "local t = {} t[1], t[2] = t, t return t",
        &format!("{SHARED_TABLE} return t"),
        &format!("{SHARED_TABLE} cjson.encode(t)"),
        &format!("{SHARED_TABLE} cmsgpack.pack(t)"),
    ] {
        let mut host = Mock {
            memory_bytes_max: 1 << 20,
            ..Mock::new(1_000_000_000)
        };
        assert_eq!(
            host.run(&Scripts::default(), text),
            Err(Stop::Exceeded(Limit::Memory)),
            "{text}"
        );
    }
}

#[test]
fn garbage_does_not_count_toward_the_memory_limit() {
    for garbage in [
        "for i = 1, 5e4 do local _ = {i, i, i} end",
        "local s = ('a'):rep(2e5) for i = 1, 200 do local _ = s .. i end",
        "for i = 1, 50 do local _ = #kept:sub(1, 5e5 + i) end",
    ] {
        let text = format!("local kept = ('k'):rep(7e6) {garbage} return #kept");
        assert_eq!(run(&text), Ok(Reply::Integer(7_000_000)), "{garbage}");
    }
}

#[test]
fn script_sources_over_the_limits_are_refused() {
    assert_eq!(check(&vec![b'-'; SCRIPT_BYTES_MAX]), Ok(()));
    assert_fails(&"-".repeat(SCRIPT_BYTES_MAX + 1), "at most 1048576 bytes");
    assert_fails(
        &format!("return {}1", "a or ".repeat(20_001)),
        "at most 20000 of the words",
    );
    let error =
        "ERR Error compiling script (new function): user_script:1: unexpected symbol near '+'";
    assert_eq!(check(b"return +"), Err(error.to_owned()));
}

/// A quarter of a thread's usual 2 MiB is left for the caller.
#[test]
fn the_deepest_recursion_fits_the_stack() {
    let thread = std::thread::Builder::new()
        .stack_size(1536 << 10)
        .spawn(recurse_deeply);
    thread
        .expect("the thread starts")
        .join()
        .expect("the thread does not panic");
}

fn recurse_deeply() {
    for opener in ["(", "{", "- ", "function() return ", "'a' .. "] {
        assert_fails(
            &format!("return {}", opener.repeat(1_000)),
            "too many syntax levels",
        );
    }
    for step in [
        "string.gsub('a', 'a', f)",
        "error(select(2, pcall(f)), 0)",
        "table.sort({1, 2}, f)",
        "tostring(setmetatable({}, {__tostring = f}))",
    ] {
        assert_fails(
            &format!("local function f() {step} end f()"),
            "C stack overflow",
        );
        for (last, error) in [
            (
                "local t = {} t.t = t cjson.encode_max_depth(1e9) cjson.encode(t)",
                "nesting (1001)",
            ),
            ("local t = {} t[1] = t cjson.encode(t)", "nesting (1001)"),
            (
                "cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e4))",
                "structures (1001)",
            ),
            ("cmsgpack.unpack(('\\129'):rep(1e4))", "1000 levels"),
        ] {
            let body = format!(
                "n = n + 1 if n == 197 then {last}
                 elseif n > 99 then table.sort({{1, 2}}, f) end {step}"
            );
            assert_fails(
                &format!("local n = 0 local function f() {body} end f()"),
                error,
            );
        }
    }
    assert_eq!(
        run("return #('a'):rep(2e4):match(('a?'):rep(2e4))"),
        Ok(Reply::Integer(20_000))
    );
    for cycle in ["t[1] = t", "t.map = {t}", "t.set = {[t] = 1}"] {
        let mut out = BytesMut::new();
        run(&format!("local t = {{}} {cycle} return t"))
            .expect(cycle)
            .encode(Protocol::Resp3, &mut out);
        assert!(
            out.ends_with(b"-ERR reached lua stack limit\r\n"),
            "{cycle}"
        );
    }
}
