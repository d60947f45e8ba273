//! Random input for the codecs and patterns. `TINYKV_LUA_SEEDS` sets the number of seeds.

use std::assert_matches;

use tinykv_types::reply::Reply;
use tinykv_types::unit::Stop;

use super::Mock;
use crate::Scripts;

const GENERATORS: &str = "
    local random = math.random
    local function bytes(count)
        local codes = {}
        for i = 1, random(0, count) do codes[i] = random(0, 255) end
        return string.char(unpack(codes))
    end
    local function value(depth)
        local kind = random(depth < 4 and 6 or 4)
        if kind == 1 then return random(2) == 1 end
        if kind == 2 then return random(-999, 999) * 2 ^ random(-4, 34) end
        if kind <= 4 then return bytes(40) end
        local t = {}
        for i = 1, random(0, 4) do t[kind == 5 and i or bytes(4)] = value(depth + 1) end
        return t
    end
    local function equal(a, b)
        if type(a) ~= 'table' or type(b) ~= 'table' then return a == b end
        for k, v in pairs(a) do if not equal(v, b[k]) then return false end end
        for k in pairs(b) do if a[k] == nil then return false end end
        return true
    end
    local function damage(text)
        local at = random(0, #text)
        return text:sub(1, at) .. bytes(2) .. text:sub(at + random(3))
    end
    local function try(...)
        local ok, message = pcall(...)
        assert(ok or type(message) == 'string')
    end";

/// Runs `body` 50 times for each seed, with a memory limit that causes frequent collections.
fn fuzz(body: &str) {
    let (scripts, text) = (
        Scripts::default(),
        format!("{GENERATORS} for _ = 1, 50 do {body} end"),
    );
    for seed in 0..seeds() {
        let mut host = Mock {
            seed,
            memory_bytes_max: 128 << 10,
            ..Mock::new(1_000_000_000)
        };
        assert_eq!(host.run(&scripts, &text), Ok(Reply::Null), "seed {seed}");
    }
}

#[test]
fn codecs_round_trip_and_tolerate_corrupt_input() {
    fuzz(
        "local v = value(0)
         local json, packed = cjson.encode(v), cmsgpack.pack(v)
         assert(equal(v, cjson.decode(json)) and equal(v, cmsgpack.unpack(packed)))
         try(cjson.decode, damage(json))
         try(cmsgpack.unpack_limit, damage(packed), random(0, 2), random(0, 2))
         local format, text, number = '>!4Bc0i5<d', bytes(20), random(-1e9, 1e9)
         packed = struct.pack(format, #text, text, number, 0.1)
         assert(equal({struct.unpack(format, packed)}, {text, number, 0.1, #packed + 1}))
         try(struct.unpack, damage(format), damage(packed))",
    );
}

#[test]
fn escaped_patterns_match_literally_and_corrupt_patterns_do_not_panic() {
    fuzz(
        "local text = bytes(60)
         local part = text:sub(random(30), random(60))
         local pattern = part:gsub('%p', '%%%0'):gsub('%z', '%%z')
         assert(equal({text:find(pattern)}, {text:find(part, 1, true)}))
         assert(text:gsub('(.-)(%W?)', '%1%2') == text)
         try(string.gsub, text, damage('(%f[%w].-)([^a-z%]]+)()%1?%bab'), damage('%1%3'))",
    );
}

#[test]
fn every_function_survives_extreme_arguments() {
    let text = "
        local functions = {}
        for _, library in ipairs({_G, string, table, math, bit, struct, cjson, cmsgpack}) do
            for _, f in pairs(library) do
                if type(f) == 'function' then functions[#functions + 1] = f end
            end
        end
        local values = {0, 1, -1, 2^31, -2^31, 2^31 - 1, 2^63, -2^63, 0/0, 1/0, '', 'b', '%d', 'i0', false,
                        {}, {3, 2, 1}, {a = 1}, _G, type, cjson.null}
        for _ = 1, 100 do
            local arguments = {}
            for i = 1, math.random(0, 4) do arguments[i] = values[math.random(#values)] end
            pcall(functions[math.random(#functions)], unpack(arguments))
        end";
    let scripts = Scripts::default();
    for seed in 0..10 * seeds() {
        let result = Mock {
            seed,
            ..Mock::new(2_000_000)
        }
        .run(&scripts, text);
        assert_matches!(
            result,
            Ok(Reply::Null) | Err(Stop::Exceeded(_)),
            "seed {seed}: {result:?}"
        );
    }
}

fn seeds() -> u64 {
    std::env::var("TINYKV_LUA_SEEDS").map_or(10, |text| text.parse().expect("a number"))
}
