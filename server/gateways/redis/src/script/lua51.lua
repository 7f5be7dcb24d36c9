-- The operators and the safe library functions of Lua 5.1, on Lua 5.4. Scripts never see an integer.
--
-- A function raises an error only where 5.1 does too. Where the result of 5.1 depends on the CPU or can't be reproduced,
-- it refuses the script. The time limit is a hook, which can't interrupt a C function, so those that can run long
-- without allocating are bounded here.

local check, refuse = ...
local find, format, gsub, match, sub = string.find, string.format, string.gsub, string.match, string.sub

-- About a third of a second of backtracking, or of moving elements.
local STEPS_MAX = 1e8
local PATTERN_BYTES_MAX = 65536
-- The stack of a C function in 5.1 holds 8,000 values, including its arguments.
local RESULTS_MAX = 7997
-- Lists shorter than this are searched for holes each time. For longer ones, that would make appending quadratic.
local HOLES_SEARCHED = 32

-- Conversions --------------------------------------------------------------------------------------------------------

local function as_text(value)
  return type(value) == "number" and format("%.14g", value) or value
end

-- The part of a string that C functions see.
local function until_nul(text)
  local at = find(text, "\0", 1, true)
  return at and sub(text, 1, at - 1) or text
end

local NOT_FINITE = { inf = math.huge, infinity = math.huge, nan = math.abs(0 / 0) }

-- Reads a number as C's `strtod` does, which also knows the words above, and does not wrap digits around.
local function as_float(value)
  if type(value) ~= "string" then return type(value) == "number" and value or nil end
  local sign, word = match(string.lower(until_nul(value)), "^%s*([+-]?)([%w.]%S*)%s*$")
  if not word then return nil end
  local number = NOT_FINITE[match(word, "^(nan)%([%w_]*%)$") or word]
    or tonumber((find(word, "^%d+$") or find(word, "^0x%x+$")) and word .. "." or word)
  return number and sign == "-" and -number or number
end

-- Reads a number as C's `strtoul` does, which stops at 2^64.
local function in_base(text, base)
  local sign, digits = match(until_nul(text), "^%s*([+-]?)(%w+)%s*$")
  digits = digits and (base == 16 and match(digits, "^0[xX](%x+)$") or digits)
  local wrapped, rough = digits and tonumber(digits, base), 0.0
  if not wrapped then return nil end
  if sign == "-" then refuse("the script reads a negative number in a base other than 10, which wraps around in Redis") end
  for digit in string.gmatch(digits, ".") do rough = rough * base + tonumber(digit, base) end
  -- The rounding of `rough` can hide the last step past 2^64, but not the wrapping.
  if rough > 2 ^ 64 or rough > 1.5 * 2 ^ 63 and wrapped >= 0 then return 2 ^ 64 end
  return wrapped >= 0 and wrapped * 1.0 or (wrapped >> 1 | wrapped & 1) * 2.0
end

local function floats(...)
  local values = table.pack(...)
  for at = 1, values.n do
    if type(values[at]) == "number" then values[at] = values[at] * 1.0 end
  end
  return table.unpack(values, 1, values.n)
end

local function floor(number) return number // 1.0 end
local function ceil(number) return -(-number // 1.0) end
local function truncated(number) return number > 0 and floor(number) or ceil(number) end

-- Arguments ----------------------------------------------------------------------------------------------------------

local function wrong(expected, value) error(expected .. " expected, got " .. type(value), 0) end

local function any(...)
  if select("#", ...) == 0 then error("value expected", 0) end
  return (...)
end

local function number(value) return as_float(value) or wrong("number", value) end

local function text(value)
  value = as_text(value)
  return type(value) == "string" and value or wrong("string", value)
end

local function integer_of(bits)
  return function(value, default)
    if value == nil and default then return default end
    local whole = truncated(number(value))
    if whole >= -2 ^ (bits - 1) and whole < 2 ^ (bits - 1) then return math.tointeger(whole) end
    refuse("the script uses " .. as_text(whole) .. " where an integer of " .. bits .. " bits is needed")
  end
end
local int, long = integer_of(32), integer_of(64)

local function plain_table(value)
  if type(value) ~= "table" then wrong("table", value) end
  if getmetatable(value) then refuse("a script may use a library only by the names of its fields") end
  return value
end

local function check_results(count)
  if count > RESULTS_MAX then refuse("the script unpacks more than " .. RESULTS_MAX .. " values, too many for Redis") end
end

-- For calls that fail in 5.4 in some cases in which they succeed in 5.1.
local function or_refuse(is_ok, ...)
  if not is_ok then refuse("the script has an unsupported pattern or format: " .. tostring((...))) end
  return ...
end

-- Operators, in the order that `source.rs` expects ---------------------------------------------------------------------

-- The length up to which each long list has been searched.
local searched = setmetatable({}, { __mode = "k" })

local function size(list)
  local count = #plain_table(list)
  local known = count >= HOLES_SEARCHED and searched[list] or 0
  local last = count < HOLES_SEARCHED and HOLES_SEARCHED or known == 0 and count + HOLES_SEARCHED or count
  for at = known + 1, last do
    if (list[at] == nil) ~= (at > count) then refuse("the script needs the length of a list with a nil, which is undefined") end
  end
  if count >= HOLES_SEARCHED then searched[list] = count end
  return count
end

-- For functions that visit all items anyway.
local function searched_size(list)
  searched[plain_table(list)] = nil
  return size(list)
end

-- `a .. join .. b` is evaluated from the right, and `a % modulo % b` from the left.
local Right = { __concat = function(left, right) return as_text(left) .. right[1] end }
local join = setmetatable({}, { __concat = function(_, right) return setmetatable({ as_text(right) }, Right) end })

local Dividend = {
  __mod = function(left, right)
    local dividend, divisor = number(left[1]), number(right)
    return dividend - floor(dividend / divisor) * divisor
  end,
}
local modulo = setmetatable({}, { __mod = function(left) return setmetatable({ left }, Dividend) end })

local length = setmetatable({}, {
  __pow = function(_, value) return (type(value) == "string" and #value or size(value)) * 1.0 end,
})

local function range(first, last, ...)
  local count = select("#", ...)
  if count == 0 or count > 2 then refuse("the script has a 'for' without two or three numbers") end
  local step = count == 2 and number((...)) or 1.0
  local function up(limit, at)
    at = at + step
    if at <= limit then return at end
  end
  local function down(limit, at)
    at = at + step
    if at >= limit then return at end
  end
  return step > 0 and up or down, number(last), number(first) - step
end

local string_metatable = getmetatable("")
string_metatable.__mod = nil
function string_metatable.__add(left, right) return number(left) + number(right) end
function string_metatable.__sub(left, right) return number(left) - number(right) end
function string_metatable.__mul(left, right) return number(left) * number(right) end
function string_metatable.__div(left, right) return number(left) / number(right) end
function string_metatable.__pow(left, right) return number(left) ^ number(right) end
function string_metatable.__unm(operand) return -number(operand) end

-- Strings ------------------------------------------------------------------------------------------------------------

local strings = {}
for _, name in ipairs({ "lower", "reverse", "upper" }) do
  strings[name] = function(subject) return string[name](text(subject)) end
end
function strings.len(subject) return #text(subject) * 1.0 end
function strings.sub(subject, first, last) return sub(text(subject), long(first), long(last, -1)) end

function strings.rep(subject, count)
  subject, count = text(subject), int(count)
  return subject == "" and "" or string.rep(subject, count)
end

function strings.byte(subject, first, last)
  first = long(first, 1)
  local bytes = sub(text(subject), first, long(last, first))
  check_results(#bytes)
  return floats(string.byte(bytes, 1, -1))
end

function strings.char(...)
  local codes = table.pack(...)
  for at = 1, codes.n do codes[at] = int(codes[at]) end
  return string.char(table.unpack(codes, 1, codes.n))
end

-- Each repetition in a pattern can end at any position, unless it is greedy and last, and each option doubles the paths.
local function check_pattern(subject, pattern, is_plain)
  check()
  local steps = (#subject + 1.0) * (#pattern + 1)
  if not is_plain then
    if #pattern > PATTERN_BYTES_MAX then refuse("the script's pattern is too long") end
    local bare = gsub(pattern, "%%(.)", function(class)
      if find("gG", class, 1, true) then refuse("the class %" .. class .. " is not available in patterns") end
      return find(class, "[b1-9]") and "-" or "x"
    end)
    bare = gsub(bare, "[*+]%)?$", "")
    local choices = select(2, gsub(bare, "[*+-]", "")) + (find(pattern, "^^") and 0 or 1)
    for count = 2, choices do
      steps = steps * (#subject + count) / count
    end
    steps = steps * 2 ^ select(2, gsub(bare, "?", ""))
  end
  if steps > STEPS_MAX then refuse("the script's pattern could take too long on a string of this length") end
end

local function is_literal(pattern) return not find(until_nul(pattern), "[$*+?.([%%^-]") end

local function search(original, subject, pattern, first, is_plain)
  subject, pattern = text(subject), text(pattern)
  is_plain = original == find and (is_plain or is_literal(pattern))
  pattern = is_plain and pattern or until_nul(pattern)
  check_pattern(subject, pattern, is_plain)
  return floats(or_refuse(pcall(original, subject, pattern, math.min(long(first, 1), #subject + 1), is_plain)))
end
function strings.find(...) return search(find, ...) end
function strings.match(...) return search(match, ...) end

-- Yields the start, the end and the captures of each match. Unlike 5.4, it finds an empty match right after another.
local function matches(subject, pattern)
  check_pattern(subject, pattern)
  -- `find` would take it literally.
  if is_literal(pattern) and find(pattern, ")", 1, true) then refuse("the script's pattern has an unmatched ')'") end
  local at, is_anchored = 1, find(pattern, "^^")
  local function advance(first, last, ...)
    if not first then return nil end
    at = is_anchored and #subject + 2 or math.max(first, last) + 1
    return first, last, ... and { floats(...) } or { sub(subject, first, last) }
  end
  return function() return advance(or_refuse(pcall(find, subject, pattern, at))) end
end

function strings.gmatch(subject, pattern)
  -- Here `^` is no anchor.
  local next_match = matches(text(subject), (gsub(until_nul(text(pattern)), "^^", "%%^")))
  return function()
    local _, _, captures = next_match()
    return table.unpack(captures or {})
  end
end

local function replacement_of(replacement, whole, captures)
  if type(replacement) == "table" then return replacement[captures[1]] end
  if type(replacement) == "function" then return (replacement(table.unpack(captures))) end
  return (gsub(replacement, "%%(.?)", function(name)
    if not find(name, "%d") then return name == "" and "\0" or name end
    return name == "0" and whole or as_text(captures[tonumber(name)]) or error("invalid capture index", 0)
  end))
end

function strings.gsub(subject, pattern, replacement, count)
  subject, count = text(subject), int(count, math.huge)
  if type(replacement) ~= "table" and type(replacement) ~= "function" then replacement = text(replacement) end
  local pieces, copied, replaced = {}, 0, 0.0
  for first, last, captures in matches(subject, until_nul(text(pattern))) do
    if replaced >= count then break end
    local whole = sub(subject, first, last)
    pieces[#pieces + 1] = sub(subject, copied + 1, first - 1)
    pieces[#pieces + 1] = text(replacement_of(replacement, whole, captures) or whole)
    copied, replaced = last, replaced + 1
  end
  return table.concat(pieces) .. sub(subject, copied + 1), replaced
end

local function unsigned(value)
  value = number(value)
  return long(value >= 2 ^ 63 and value < 2 ^ 64 and value - 2 ^ 64 or value)
end

local ESCAPES = { ['"'] = '\\"', ["\\"] = "\\\\", ["\n"] = "\\\n", ["\r"] = "\\r", ["\0"] = "\\000" }
local CONVERSIONS = { c = int, d = long, i = long, o = unsigned, u = unsigned, x = unsigned, X = unsigned, q = text, s = text }
for kind in string.gmatch("eEfgG", ".") do CONVERSIONS[kind] = number end

function strings.format(template, ...)
  local arguments, at = table.pack(...), 0
  return (gsub(text(template), "%%([-+ #0]*)(%d*)(%.?%d*)(.?)", function(flags, width, precision, kind)
    local directive = "%" .. flags .. width .. precision .. kind
    if directive == "%%" then return "%" end
    if #flags > 5 or #width > 2 or #precision > 3 or not CONVERSIONS[kind] then error("invalid format " .. directive, 0) end
    at = at + 1
    local value = CONVERSIONS[kind](arguments[at])
    if kind == "q" then return '"' .. gsub(value, '["\\\n\r\0]', ESCAPES) .. '"' end
    -- Only these strings bypass C's `sprintf`.
    if kind == "s" and precision == "" and #value >= 100 then return value end
    return until_nul(or_refuse(pcall(format, directive, kind == "s" and until_nul(value) or value)))
  end))
end

-- Tables -------------------------------------------------------------------------------------------------------------

local tables = { getn = function(list) return size(list) * 1.0 end }

local function shift(list, first, last, offset)
  check()
  -- A sparse table can have any length.
  if last - first > STEPS_MAX / 100 then refuse("the script's table is too long") end
  table.move(list, first, last, first + offset)
end

function tables.insert(list, ...)
  local count, position, value = size(list), ...
  if select("#", ...) == 1 then
    list[count + 1] = ...
  elseif select("#", ...) == 2 then
    position = int(position)
    shift(list, position, count, 1)
    list[position] = value
  else
    error("wrong number of arguments to 'insert'", 0)
  end
end

function tables.remove(list, position)
  local count = size(list)
  position = int(position, count)
  if position < 1 or position > count then return end
  local value = list[position]
  shift(list, position + 1, count, -1)
  list[count] = nil
  return value
end

function tables.sort(list, is_less)
  searched_size(list)
  if is_less ~= nil and type(is_less) ~= "function" then wrong("function", is_less) end
  table.sort(list, function(left, right)
    if is_less then return is_less(left, right) end
    return left < right
  end)
end

function tables.concat(list, separator, first, last)
  local texts = {}
  plain_table(list)
  for at = int(first, 1), last == nil and searched_size(list) or int(last) do texts[#texts + 1] = text(list[at]) end
  return table.concat(texts, separator == nil and "" or text(separator))
end

-- Mathematics --------------------------------------------------------------------------------------------------------

local mathematics = { huge = math.huge, pi = math.pi }
for name in string.gmatch("abs acos asin atan cos exp rad sin sqrt tan", "%S+") do
  mathematics[name] = function(value) return math[name](number(value)) end
end
for name, base in pairs({ log = false, log10 = 10 }) do
  mathematics[name] = function(value)
    -- The sign of that NaN depends on the version of the C library.
    if number(value) < 0 then refuse("the script takes the logarithm of a negative number") end
    return math.log(number(value), base or nil)
  end
end
for _, name in ipairs({ "max", "min" }) do
  mathematics[name] = function(...)
    local numbers = table.pack(...)
    for at = 1, numbers.n do numbers[at] = number(numbers[at]) end
    return math[name](table.unpack(numbers, 1, numbers.n))
  end
end
function mathematics.atan2(rise, run) return math.atan(number(rise), number(run)) end
function mathematics.ceil(value) return ceil(number(value)) end
function mathematics.deg(value) return number(value) / (math.pi / 180) end
function mathematics.floor(value) return floor(number(value)) end
function mathematics.fmod(dividend, divisor) return math.fmod(number(dividend), number(divisor)) end
function mathematics.pow(base, exponent) return number(base) ^ number(exponent) end
mathematics.mod = mathematics.fmod

function mathematics.modf(value)
  value = number(value)
  return value < 0 and ceil(value) or floor(value), math.abs(value) == math.huge and 1 / value or math.fmod(value, 1.0)
end

function mathematics.random(...)
  local count, low, high = select("#", ...), ...
  if count > 2 then error("wrong number of arguments", 0) end
  return count == 0 and math.random() or math.random(count == 1 and 1 or int(low), int(count == 1 and low or high)) * 1.0
end

-- Basic functions ----------------------------------------------------------------------------------------------------

local basics = { _VERSION = "Lua 5.1", error = error, rawequal = rawequal, type = type }
function basics.tostring(...) return tostring(as_text(any(...))) end
function basics.rawget(list, ...) return rawget(plain_table(list), ...) end

function basics.assert(...)
  if any(...) then return ... end
  local _, message = ...
  error(message == nil and "assertion failed!" or until_nul(text(message)), 2)
end

function basics.tonumber(...)
  local value, base = any(...), int((select(2, ...)), 10)
  if base == 10 then return as_float(value) end
  return in_base(text(value), base >= 2 and base <= 36 and base or error("base out of range", 0))
end

function basics.select(which, ...)
  if type(which) == "string" and find(which, "^#") then return select("#", ...) * 1.0 end
  return select(int(which), ...)
end

function basics.unpack(list, first, last)
  plain_table(list)
  first, last = int(first, 1), last == nil and searched_size(list) or int(last)
  check_results(last - first + 1)
  return table.unpack(list, first, last)
end

-- The order of `next` in 5.4 differs from process to process. Here it is the items of a list, other numbers, strings, and
-- then the rest.
local function rank(key)
  return type(key) == "string" and 3 or type(key) ~= "number" and 4 or math.type(key) == "integer" and key > 0 and 1 or 2
end

local function precedes(left, right)
  local left_rank, right_rank = rank(left), rank(right)
  if left_rank ~= right_rank then return left_rank < right_rank end
  if left_rank == 4 then return tostring(left) < tostring(right) end
  return left < right
end

-- For each table that is being traversed, the key after each key.
local successors = setmetatable({}, { __mode = "k" })

-- It sorts nothing, because `next(list)` is also the test for an empty table.
local function first_key(list)
  successors[list] = nil
  local first = next(list)
  for key in next, list, first do
    if precedes(key, first) then first = key end
  end
  return first
end

local END = {}
-- Numbers are compared quickly, but the time limit must be able to interrupt a sort of long strings.
local ORDER_OF_RANK = { [3] = function(left, right) return left < right end, [4] = precedes }

-- `removed` is a key that the table may no longer have.
local function successors_of(list, removed)
  local ranks = { {}, {}, {}, {} }
  if list[removed] == nil then table.insert(ranks[rank(removed)], removed) end
  for key in next, list do table.insert(ranks[rank(key)], key) end
  local after = {}
  local following = END
  for at = #ranks, 1, -1 do
    local keys = ranks[at]
    table.sort(keys, ORDER_OF_RANK[at])
    for index = #keys, 1, -1 do
      after[keys[index]] = following
      following = keys[index]
    end
  end
  return after
end

local function key_after(list, key)
  if not successors[list] or successors[list][key] == nil then successors[list] = successors_of(list, key) end
  -- The script may have removed fields meanwhile.
  repeat key = successors[list][key] until key == END or list[key] ~= nil
  if key ~= END then return key end
end

local function next_field(list, previous)
  -- Tables store whole numbers as integer keys.
  previous = type(previous) == "number" and math.tointeger(previous) or previous
  -- This fails for a key that the table never had.
  next(plain_table(list), previous)
  local key
  if previous == nil then key = first_key(list) else key = key_after(list, previous) end
  if key == nil then return nil end
  return type(key) == "number" and key * 1.0 or key, list[key]
end
basics.next = next_field
function basics.pairs(list) return next_field, plain_table(list), nil end

local function next_item(list, at)
  at = at + 1
  if list[at] ~= nil then return at, list[at] end
end
function basics.ipairs(list) return next_item, plain_table(list), 0.0 end

return {
  operators = { join, modulo, length, range },
  basics = basics,
  string = strings,
  table = tables,
  math = mathematics,
  as_text = as_text,
  until_nul = until_nul,
  int = int,
}
