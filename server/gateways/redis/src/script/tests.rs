//! Tests for what the sandbox lets Lua scripts do. The end-to-end tests compare script results with a real server's.

use std::{rc::Rc, time::Instant};

use bytes::Bytes;
use mlua::{Lua, Value};

use super::{CACHED_MAX, Scripts, TIME_MAX, values};
use crate::{reply::Reply, state::State};

/// Runs a script, and returns its reply and whether the key exists afterward.
fn run(scripts: &Rc<Scripts>, text: &str) -> (Reply, bool) {
    let mut state = State::default();
    let call = scripts.load(text.as_bytes()).and_then(|it| scripts.call(it.as_bytes(), &["1", "k"].map(Bytes::from)));
    (call.map_or_else(|error| error, |call| call.run_on_key(&mut state)), state.entry().is_some())
}

#[test]
fn numbers_are_printed_as_in_lua_5_1() {
    let scripts = Rc::new(Scripts::new().unwrap());
    for (expression, text) in [
        ("10/2 .. '..' .. 7/2 .. [[..]] --[[ .. ' ]] ..1e15", "5..3.5..1e+15"),
        ("tostring(2^10)", "1024"),
        ("(('n=5'):gsub('%d+', function(x) return x + 1 end))", "n=6"),
        ("'5000000000' * '5000000000' .. ' ' .. math.floor(5e9) * math.floor(5e9)", "2.5e+19 2.5e+19"),
        ("5000000000 * 5000000000 .. ' ' .. 0x7fffffffffffffff + #'a'", "2.5e+19 9.2233720368548e+18"),
        ("1e+2 .. .5 .. 3. .. 0xe+1 .. 25E-1 .. ({[2] = 'x'})[2]", "1000.53152.5x"),
        ("tonumber(' -Inf ') .. tonumber('nan') .. tonumber('0x10000000000000000')", "-infnan1.844674407371e+19"),
        ("tostring(tonumber('')) .. tostring(tonumber('0x')) .. tonumber('-7') .. tonumber('1e2')", "nilnil-7100"),
        ("tonumber('1.5', 10) .. tonumber('ff', 16) .. tostring(tonumber('x')) .. ('abc'):sub(1, 5/2)", "1.5255nilab"),
        (
            "redis.call('ECHO', 1e21) .. redis.call('ECHO', 1e-7) .. redis.call('ECHO', 1e15)",
            "1e+211e-71000000000000000",
        ),
        ("redis.call('ECHO', 2^60) .. ' ' .. 1 % 0.1", "1152921504606846976 0"),
        ("(('a'):rep(2000) .. ':b'):match('^.-:(.*)$')", "b"),
        ("string.format('%d%% %s %5.1f', 3.9, 4/2, 1)", "3% 2   1.0"),
        ("table.concat({4/2, 'a'}, 2/2)", "21a"),
        ("(function(...) return select('#', ...) .. '\\'..' end)(unpack({1, 2}))", "2'.."),
        ("redis.call('SET', KEYS[1], 10/2).ok .. redis.call('GET', KEYS[1])", "OK5"),
    ] {
        assert_eq!(run(&scripts, &format!("return {expression}")).0, Reply::text(text), "{expression}");
    }
}

#[test]
fn a_refusal_discards_the_writes_even_within_pcall() {
    let scripts = Rc::new(Scripts::new().unwrap());
    for statement in [
        "redis.pcall('LPUSH', KEYS[1], 1)",
        "redis.pcall('GET', 'other')",
        "return os",
        "return string.gsub(('a'):rep(1e4), '', ('%0'):rep(3e4))",
        "local t, s = {}, ('\\0'):rep(1e5) for i = 1, 50000 do t[i] = s end table.sort(t)",
        "redis.call('SET', KEYS[1], ('x'):rep(1e7)) local t = {} for i = 1, 20 do t[i] = redis.call('GET', KEYS[1]) end",
        "return load",
        "return ('').dump",
        "for name in pairs(math) do end",
        "return #{1, nil, 3, nil}",
        "return ('%d'):format(2^63)",
        "return unpack({}, 1, 8000)",
        "error(1)",
        "local function f() f() end f()",
        "local function f(n) return n > 0 and 1 + f(n - 1) or 0 end f(17000)",
        "local t = {} for i = 1, 64 do t[i] = i end t[40] = nil return #t",
        "local t = {} for i = 1, 64 do t[#t + 1] = i end t[40] = nil return unpack(t)",
        "table.sort({1, 1, 1, 1, 1}, function(a, b) return true end)",
        "table.insert({}, -2e9, 1)",
        "return setmetatable",
        "return string.dump",
        "return ('a'):find('[' .. ('a'):rep(1e5) .. ']')",
        "return ('a'):find('%g')",
        "while true do pcall(function() while true do end end) end",
        "local s = 'x' while true do s = s .. s end",
        "return ('a'):rep(1e5):find('.-.-.-b')",
        "return string.rep('a', 1e6):find(string.rep('a', 5e5) .. 'b', 1, true)",
    ] {
        let (reply, exists) =
            run(&scripts, &format!("redis.call('SET', KEYS[1], 1) pcall(function() {statement} end)"));
        assert!(matches!(reply, Reply::Refusal(_)) && !exists, "{statement}: {reply:?}");
    }
    let (reply, exists) = run(&scripts, "redis.call('SET', KEYS[1], 'a') redis.call('INCR', KEYS[1])");
    assert!(matches!(reply, Reply::Error(_)) && exists);
}

#[test]
fn fields_are_visited_in_the_same_order_in_every_process() {
    let scripts = Rc::new(Scripts::new().unwrap());
    for (body, order) in [("", "1 2 -1 0.5 a b c false "), ("t[k] = nil t.b = nil", "1 2 -1 0.5 a c false ")] {
        let text = format!(
            "local t, s = {{7, 8, c = 1, a = 1, b = 1, [false] = 1, [0.5] = 1, [-1] = 1}}, ''
             for k in pairs(t) do s = s .. tostring(k) .. ' ' {body} next(t) end return s"
        );
        assert_eq!(run(&scripts, &text).0, Reply::text(order));
    }
}

#[test]
fn only_text_that_means_something_else_in_lua_5_1_is_refused() {
    let scripts = Rc::new(Scripts::new().unwrap());
    for text in ["return -0", "return 1 / - 0.0", "local arg = 1 return (function(...) return arg end)(2)"] {
        assert!(matches!(run(&scripts, text).0, Reply::Refusal(_)), "{text}");
    }
    for text in [
        "return '1' - 0 - 0 + -0.5 + 0.5",
        "local arg = 1 return (function() return arg end)(...)",
        "return (function(...) for _, arg in ipairs({...}) do return arg end end)(1)",
        "local function f(n) return n > 0 and 1 * f(n - 1) or 1 end return f(10000)",
    ] {
        assert_eq!(run(&scripts, text).0, Reply::Integer(1), "{text}");
    }
}

#[test]
fn a_script_changes_nothing_for_the_next() {
    let scripts = Rc::new(Scripts::new().unwrap());
    for text in [
        "leak = 1",
        "redis.call = nil",
        "string.rep = 1",
        "table.insert(math, 1)",
        "_ENV = {}",
        "KEYS = {}",
        "select(3, ...).x = 1",
        "\x1bLua",
        "local t = {} t[1] = t return t",
        "local t = {('x'):rep(1e6)} for _ = 1, 40 do t = {t, t} end return t",
    ] {
        assert!(matches!(run(&scripts, text).0, Reply::Error(_) | Reply::Refusal(_)), "{text}");
    }
    assert_eq!(run(&scripts, "return string.rep('', 2e9) .. 'a'").0, Reply::text("a"));
}

#[test]
fn a_result_is_not_converted_after_the_deadline() {
    let lua = Lua::new();
    let result = Value::Table(lua.create_sequence_from([1.0]).unwrap());
    assert_eq!(values::from_lua(&result, Instant::now() + 1_000 * TIME_MAX), Reply::Array(vec![Reply::Integer(1)]));
    assert!(matches!(values::from_lua(&result, Instant::now() - TIME_MAX), Reply::Refusal(_)));
}

#[test]
fn the_cache_drops_its_oldest_script() {
    let scripts = Scripts::new().unwrap();
    let digests: Vec<_> = (0..=CACHED_MAX).map(|it| scripts.load(format!("return {it}").as_bytes()).unwrap()).collect();
    assert!(scripts.find(digests[0].as_bytes()).is_none() && scripts.find(digests[1].as_bytes()).is_some());
}
