"""A script has the same result in the proxy as in the Lua 5.1 of a real server, or is refused."""

import random
import re
import shutil
from collections import Counter
from collections.abc import Iterator

import pytest
from cluster import Cluster
from redis_proxy import Connection, Error, Proxy, create_buckets
from redis_server import Redis, valkey

# It shows all digits and the signs of zeros, which replies would hide. Only a refusal gets past its `pcall`.
HARNESS = """
local function show(value)
  if type(value) == 'number' then return string.format('%.17g', value) .. '=' .. value end
  if type(value) == 'string' then return '"' .. value end
  if type(value) ~= 'table' then return type(value) == 'function' or tostring(value) end
  local items = {}
  for at = -2, 9 do items[at + 3] = show(rawget(value, at)) end
  return items
end
local function report(is_ok, ...)
  local shown = {}
  for at = 1, is_ok and select('#', ...) or 0 do shown[at] = show((select(at, ...))) end
  return is_ok and shown or 'failed'
end
local function all(step, state, at)
  local found = {}
  while #found < 9 do
    local first, second = step(state, at)
    if first == nil then break end
    found[#found + 1], at = {first, second}, first
  end
  return found
end
local function after(act, list, ...) return list, act(list, ...) end
local function loop(first, last, step)
  local seen = {}
  for at = first, last, step do seen[#seen + 1] = at if #seen == 9 then break end end
  return seen
end
return report(pcall(function() return EXPRESSION end))
"""

# Each letter in angle brackets is replaced with one of its choices: N for numbers, I for indexes, S for strings,
# P for patterns, F for formats, T for tables, and V for any value.
GRAMMAR = {
    # 5.1 can confuse the literals 0 and -0, so zeros are computed.
    "N": r"""
        1 | 2 | 3 | 7 | 10 | 255 | (-1) | (-7) | 0.1 | .5 | 2.5 | (-0.3) | 1e15 | 1e100 | 5e-324 | 0xff | 2^31 | 2^53
        123456789012345678 | 2^63 | (-2^63) | 2^64 | math.huge | (-math.huge) | tonumber('nan') | tonumber('0')
        tonumber('-0') | #'' | #<S> | #<T> | '10' | ' 0x10 ' | '1e2' | '-3' | 'inf' | '5\0x' | select('#', 1)
        (<N> + <N>) | (<N> - <N>) | <N> * <N> | <N> / <N> | <N> % <N> | (<N>) ^ <I> | (- <N>) | math.floor(<N>)
    """,
    "I": "1 | 1 | 2 | 2 | 3 | 4 | 9 | #'' | (-1) | (-2) | (-9) | 1.5 | (-1.5) | '2' | nil | <N>",
    "S": r"""
        '' | 'a' | 'abc' | 'a,b,,c' | 'Hello World' | 'a\0b' | '\0' | ' 12 ' | '1.5e3' | '0x1p4' | '0x.8'
        'Infinity' | 'nan(1)' | '1 2' | '+.5' | '--1' | '0x' | 'ff' | '0XfF' | 'zz' | '101' | '\v7\f'
        '-nan' | '1e' | '(a(b)c)' | '\255\128' | 'a.b^%' | [[\n]]
        '"\\\n\r' | 'ffffffffffffffff' | '10000000000000001' | '9223372036854775808' | ('x\0'):rep(60)
        (<N> .. '') | (<S> .. <S>) | (<S> .. <N> .. <N>)
    """,
    "P": r"""'<p>' | '<p><p>' | '<p><p><p>' | '^<p><p>' | '<p>$' | '(<p>)<p>' | '(<p>)(<p>)' | '' | <S>""",
    "p": r"""
        a | b | , | . | .- | .* | a? | %a+ | %d* | %s | %w- | %z | %Z | %p | %x+ | %u | [^,]* | [a-c] | []] | [%z-b]
        \0 | %b() | %f[%w] | %f[%z] | () | %1 | %. | % | ( | ) | [ | ^ | * | %g
    """,
    "F": r"""'%<f>' | '%<f>' | '<%<f>\0%<f>>' | '%%%<f>' | <S>""",
    "f": """
        d | i | u | c | 5c | o | x | #X | 05d | +d | -5d | .3d | e | .0f | 10.3f | g | .14g | #G | s | s | 5s
        .2s | -8s | q | a | p | F | 05s | 100d | .100f | ------d | ld | 5% | +x
    """,
    "T": """
        {} | {1} | {3, 1, 2} | {'b', 'a', 'c', 'a'} | {1, 'a', 2.5} | {<N>, <N>, <N>, <N>} | {<S>, <S>, <S>}
        {<V>, <V>} | {1, nil, 3} | {1, 2, nil, 4, nil} | {[1] = 1, [2] = 2} | {[#''] = 0, 1} | {a = 1}
    """,
    "V": "<N> | <N> | <S> | <S> | nil | true | false | {1}",
    "E": """
        <N> | <N> % <N> | <N> % <N> % <N> | <V> + <V> | <V> % <V> | - <V> | #<V> | <V> .. <V> | <V> < <V> | <S> <= <S>
        <N> == <N> | 2 ^ #<S> ^ 1 | -#<S> * #<S> | #<T> | loop(<N>, <N>, <N>) | loop(<I>, <I>, <I>) | tostring(<N>)
        tonumber(<V>) | tonumber(<S>) | tonumber(<S>, <b>) | tonumber(<V>, <b>) | type(<V>) | assert(<V>, <V>)
        select(<I>, 1, 2, 3) | unpack(<T>) | unpack(<T>, <I>, <I>) | rawget(<T>, <V>) | rawequal(<V>, <V>)
        all(ipairs(<T>)) | all(pairs({<V>, <V>})) | next({[<N>] = 1}) == nil | ({[<N>] = 1})[<N>] | (pcall(error, <V>))
        math.<m>(<N>) | math.<m>(<N>) | math.<m>(<V>) | math.<n>(<N>, <N>) | math.<n>(<V>, <V>)
        math.random(<I>, <I>) * 0 == 0 | math.random(<I>) * 0 == 0 | string.<s>(<V>) | string.char(<I>, <N>)
        string.byte(<S>, <I>, <I>) | string.sub(<S>, <I>, <I>) | string.sub(<V>, <V>) | string.rep(<V>, <r>, ',')
        string.find(<S>, <P>) | string.find(<S>, <P>, <I>, <V>) | string.match(<S>, <P>) | (<S>):match(<P>, <I>)
        all(string.gmatch(<S>, <P>)) | string.gsub(<S>, <P>, <R>) | string.gsub(<S>, <P>, <R>, <I>)
        string.format(<F>, <V>, <V>) | string.format(<F>, <N>, <N>) | string.format(<F>, <S>) | table.getn(<T>)
        table.concat(<T>, <V>) | table.concat(<T>, ',', <I>, <I>) | after(table.insert, <T>, <V>)
        math.max(<N>, <N>, <N>)
        after(table.insert, <T>, <I>, <V>) | after(table.remove, <T>) | after(table.remove, <T>, <I>)
        after(table.sort, <T>) | after(table.sort, <T>, function(a, b) return a <c> b end) | <l>()
        redis.sha1hex(<V>) | redis.error_reply(<V>).err | redis.status_reply(<V>).ok | redis.log(<I>, 'x')
        tonumber(redis.call('ECHO', <N>)) == <N> | redis.pcall('ECHO', <S>)
    """,
    "b": "2 | 8 | 16 | 16 | '16' | 36 | 10 | 10.5 | 1 | 37",
    "c": "> | < | >=",
    "l": "tostring | tonumber | type | assert | select | unpack | next | pairs | ipairs | math.max | string.char",
    "m": "abs | acos | asin | atan | ceil | cos | deg | exp | floor | log | log10 | modf | rad | sin | sqrt | tan",
    "n": "atan | atan2 | fmod | log | max | min | mod | pow",
    "r": "2 | 2.9 | '3' | (-1) | nil",
    "R": r"""
        'x' | '<%0>' | '%1%1' | '%2' | '%%%.' | 'a%' | '\0' | <V> | {a = 1, [1] = 'one', b = false, c = {}} | tostring
    """,
    "s": "byte | len | lower | reverse | upper",
}

# Whole scripts that must not be refused. Errors are compared by their first word.
SCRIPTS = r"""
return {table.unpack == nil, table.pack, table.move}
return {math.tointeger == nil, math.maxinteger == nil, math.type == nil, string.pack == nil, ('').nope == nil}
return {redis.nope == nil, _VERSION, (table.unpack or unpack)({1, 2})}
return 7 // 2
return 1 << 2
return 1 & 2
return ~1
return 1 ~= 2
return 0x1.8
return 0x1p-1
return {0x1p4, 0xe+1, 1e+2, 3., 0xA}
return 1..2
::again:: return 1
local a <const> = 1 return a
local const = 1 return 0 < const
local a = 1;; return a
local function f() ; end
while true do break local a end
while true do break; end return 1
return [[ [[ ]]
return [=[ [[ ]] % # ]=] --[==[ % ]==]
return 1 end)() .. (function() return 2
for i = 1), (print)(2 do end
local n = 0 for i = 1, ('abc'):find('c') do n = n + i end return n
local n = 0 for i = 1, (function() for j = 1, 2 do n = n + j end return 2 end)() do n = n + i i = 9 end return n
local n = #'a' for _ = 1, 70 do n = n + n end return tostring(n)
local n = next({1}) for _ = 1, 70 do n = n + n end return tostring(n)
return {'\x41\.\z \u{41}\65\n\\x\'', select('#', ...)}
return {select(2, ('1:'):rep(5000):gsub('[^:]+', '')), #('1'):rep(1e5):match('(%d+)')}
local t = {} for i = 1, 500 do t[i] = {i * 7 % 10, i} end table.sort(t, function(a, b) return a[1] < b[1] end) return t
KEYS = {}
leak = 1
return {1.9, -1.9, 2^53, -2^63, true, false, 'x', {{}}, tostring, nil, 1}
return {ok = 'a\r\nb\0c'}
return {{ok = 5}, {err = 5}, {err = 'MINE x', ok = 'y'}}
return redis.error_reply('-MINE failed')
return redis.error_reply('failed')
return redis.error_reply('a \nb\r\n').err
return redis.status_reply(5)
return {pcall(error, {err = 'MINE x'})}
return {pcall(function() error('x') end)}
return {pcall(function() assert(false, 'x') end)}
return {pcall(function() assert(nil) end)}
error({err = 'MINE x'})
error('MINE x', 0)
error(42)
redis.call('GET')
return redis.pcall('ECHO', {})
return {redis.call('ECHO', 10 / 2), redis.call('ECHO', 1 / 0), redis.call('ECHO', 0 / 0), redis.call('ECHO', 2^53)}
""".strip().splitlines()
SCRIPTS += ["local f = tostring\n(f)(1)", "local function f\n(a)\n(a)() end return 1", "return\n(1) +\n(2)"]

# Redis 7.0 prints these differently from its successors.
NUMBERS = ["0.1", "1/3", "1e21", "1e-7", "2^60", "-2^62", "2^62 + 1024", "2^63", "tonumber('-0')"]
VALKEY_SCRIPTS = [f"return redis.call('ECHO', {number})" for number in NUMBERS]


def expand(symbol: str, chance: random.Random, depth: int = 0) -> str:
    choices = re.split(r" \| |\s*\n\s*", GRAMMAR[symbol].strip())
    finite = [choice for choice in choices if f"<{symbol}>" not in choice and "<V>" not in choice]
    choice = chance.choice(choices if depth < 3 else finite)
    return re.sub(r"<(\w)>", lambda found: expand(found[1], chance, depth + 1), choice)


@pytest.fixture(scope="module")
def proxy() -> Iterator[Proxy]:
    with Cluster(1) as cluster:
        create_buckets(cluster, "data")
        with Proxy(cluster.endpoints, "--database=0=data") as proxy:
            yield proxy


@pytest.fixture(params=["redis", pytest.param("valkey", marks=pytest.mark.long)])
def server(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def theirs(server: str) -> Iterator[Connection]:
    program = valkey() if server == "valkey" else shutil.which("redis-server")
    if not program:
        pytest.skip("needs redis-server, and micromamba to install Valkey")
    with Redis(program) as real, Connection(real.port) as connection:
        yield connection


def test_random_expressions_have_the_same_values_or_are_refused(proxy: Proxy, theirs: Connection, server: str) -> None:
    chance, count = random.Random(server), 30_000 if server == "valkey" else 3_000
    different, refusals, refused_before = [], Counter[str](), proxy.metric("refused_total")
    with proxy.connect() as ours:
        for _ in range(count):
            expression = expand("E", chance)
            command = ["EVAL", HARNESS.replace("EXPRESSION", expression), 0]
            actual = ours(*command)
            if isinstance(actual, Error):
                refusals[actual.text] += 1
            elif actual != (expected := theirs(*command)):
                different.append(f"{expression}\n  proxy: {actual}\n  real:  {expected}")
    assert not different, "\n".join(sorted(different, key=len)[:30])
    assert refusals.total() == proxy.metric("refused_total") - refused_before < count / 8, refusals.most_common(30)


@pytest.mark.parametrize("protocol", [2, 3])
def test_syntax_names_and_replies_are_the_same(proxy: Proxy, theirs: Connection, server: str, protocol: int) -> None:
    scripts = SCRIPTS + VALKEY_SCRIPTS * (server == "valkey")

    def replies(connection: Connection) -> dict[str, object]:
        connection("HELLO", protocol)
        found = {script: connection("EVAL", script, 0) for script in scripts}
        return {script: Error(it.code) if isinstance(it, Error) else it for script, it in found.items()}

    refused_before = proxy.metric("refused_total")
    with proxy.connect() as ours:
        assert replies(ours) == replies(theirs)
    assert proxy.metric("refused_total") == refused_before


def test_a_result_that_depends_on_the_cpu_is_refused_with_the_writes(proxy: Proxy) -> None:
    with proxy.connect() as call:
        for result in ("1 / 0", "0 / 0", "{2^63}", "('abc'):sub(1, math.huge)"):
            assert "integer" in call("EVAL", f"redis.call('SET', KEYS[1], 1) return {result}", 1, "k").text
        assert call("EXISTS", "k") == 0
