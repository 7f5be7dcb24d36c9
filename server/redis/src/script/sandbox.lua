-- The environment of scripts: the parts of Redis's Lua 5.1 that are safe, on Lua 5.4.
--
-- The time limit is a hook, which can't interrupt a C function. So those that can run long without allocating are wrapped.

local check, refuse, call, sha1 = ...
local find, format, gsub, rep, sub = string.find, string.format, string.gsub, string.rep, string.sub

-- About a third of a second of backtracking, or of moving elements.
local STEPS_MAX = 1e8
local PATTERN_BYTES_MAX = 65536

local function refuse_change() error("Attempt to modify a readonly table", 2) end

local function read_only(fields, on_missing)
  return setmetatable({}, {
    __index = function(_, name) return fields[name] or on_missing(name) end,
    __newindex = refuse_change,
    __pairs = function() return function(_, name) return next(fields, name) end end,
  })
end

local function library(prefix, fields)
  return read_only(fields, function(name) refuse(prefix .. "." .. tostring(name) .. " is not available in scripts") end)
end

local function pick(from, names)
  local picked = {}
  for name in string.gmatch(names, "%S+") do picked[name] = from[name] end
  return picked
end

-- Numbers ------------------------------------------------------------------------------------------------------------

local function as_text(value)
  return type(value) == "number" and format("%.14g", value) or value
end

-- `a .. join .. b` is evaluated from the right, so `b` is wrapped first.
local Right = { __concat = function(left, right) return as_text(left) .. right[1] end }
local join = setmetatable({}, {
  __concat = function(_, right) return setmetatable({ as_text(right) }, Right) end,
  __newindex = refuse_change,
})

local NOT_FINITE = { inf = math.huge, infinity = math.huge, nan = math.abs(0 / 0) }

-- Reads a number as C's `strtod` does, which also knows the words above, and does not wrap hexadecimal digits around.
local function parse(value)
  if type(value) ~= "string" then return tonumber(value) end
  local _, last, sign, word = find(value, "^%s*([+-]?)(%w*)%s*")
  if last < #value then return tonumber(value) end
  local number = NOT_FINITE[string.lower(word)] or tonumber(word .. ".") or tonumber(word)
  return number and sign == "-" and -number or number
end

local function as_float(value, base)
  local number
  base = base and tonumber(base) or 10
  if base == 10 then
    number = parse(value)
  elseif base == 16 then
    number = find(as_text(value), "^%s*%w+%s*$") and parse((gsub(gsub(as_text(value), "0[xX]", "", 1), "%w", "0x%0", 1)))
  else
    number = tonumber(as_text(value), base)
  end
  return number and number * 1.0 or nil
end

local function truncated(number)
  return number and (number < 0 and math.ceil(number) or math.floor(number))
end

-- Strings ------------------------------------------------------------------------------------------------------------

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

local function as_index(value)
  return truncated(tonumber(value or false)) or value
end

local strings = pick(string, "char")
for name, original in pairs(pick(string, "byte len lower reverse sub upper")) do
  strings[name] = function(subject, first, last) return original(as_text(subject), as_index(first), as_index(last)) end
end
for name, original in pairs(pick(string, "find match")) do
  strings[name] = function(subject, pattern, first, is_plain)
    subject, pattern = as_text(subject), as_text(pattern)
    check_pattern(subject, pattern, name == "find" and is_plain)
    return original(subject, pattern, math.min(as_index(first) or 1, #subject + 1), is_plain)
  end
end

-- Yields the start, the end and the captures of each match. Unlike 5.4, it finds an empty match right after another.
local function matches(subject, pattern)
  check_pattern(subject, pattern)
  local at = 1
  return function()
    local first, last = find(subject, pattern, at)
    if not first then return nil end
    at = find(pattern, "^^") and #subject + 2 or math.max(first, last) + 1
    return first, last, { string.match(subject, pattern, first) }
  end
end

function strings.gmatch(subject, pattern)
  -- Here `^` is no anchor.
  local next_match = matches(as_text(subject), (gsub(as_text(pattern), "^^", "%%^")))
  return function()
    local _, _, captures = next_match()
    return table.unpack(captures or {})
  end
end

local function replacement_of(replacement, whole, captures)
  if type(replacement) == "table" then return replacement[captures[1]] end
  if type(replacement) ~= "string" then return (replacement(table.unpack(captures))) end
  return (gsub(replacement, "%%(.)", function(name)
    if not find(name, "%d") then return name end
    return name == "0" and whole or as_text(captures[tonumber(name)]) or error("invalid capture index")
  end))
end

function strings.gsub(subject, pattern, replacement, count)
  subject, replacement, count = as_text(subject), as_text(replacement), as_index(count) or math.huge
  local pieces, copied, replaced = {}, 0, 0
  for first, last, captures in matches(subject, as_text(pattern)) do
    if replaced >= count then break end
    local whole = sub(subject, first, last)
    pieces[#pieces + 1] = sub(subject, copied + 1, first - 1)
    pieces[#pieces + 1] = as_text(replacement_of(replacement, whole, captures) or whole)
    copied, replaced = last, replaced + 1
  end
  return table.concat(pieces) .. sub(subject, copied + 1), replaced
end

function strings.rep(subject, count)
  return subject == "" and "" or rep(as_text(subject), as_index(count))
end

function strings.format(template, ...)
  template = as_text(template)
  local arguments, at = table.pack(...), 0
  for kind in string.gmatch(template, "%%[-+ #%d.]?[-+ #%d.]?[%d.]?[%d.]?[%d.]?[%d.]?(.)") do
    at = kind == "%" and at or at + 1
    if kind == "q" then
      refuse("the format %q is not available in scripts")
    elseif kind == "s" then
      arguments[at] = as_text(arguments[at])
    elseif find("cdiouxX", kind, 1, true) then
      arguments[at] = truncated(tonumber(arguments[at] or false))
    end
  end
  return format(template, table.unpack(arguments, 1, arguments.n))
end

-- Methods such as `text:find()` must not reach the originals.
local string_metatable = getmetatable("")
string_metatable.__index = strings

-- Arithmetic on strings gives floats, which do not wrap around.
for name, original in pairs(pick(string_metatable, "__add __sub __mul __mod __unm")) do
  string_metatable[name] = function(left, right) return original(as_float(left) or left, as_float(right) or right) end
end

-- Tables and mathematics ---------------------------------------------------------------------------------------------

local tables = { getn = function(list) return #list end }
for name, original in pairs(pick(table, "insert remove")) do
  tables[name] = function(list, ...)
    check()
    -- A sparse table can have any length.
    if #list > STEPS_MAX / 100 then refuse("the script's table is too long") end
    return original(list, ...)
  end
end

function tables.sort(list, is_less)
  table.sort(list, function(left, right)
    if is_less then return is_less(left, right) end
    return left < right
  end)
end

function tables.concat(list, separator, first, last)
  local texts = {}
  for index = first or 1, last or #list do texts[#texts + 1] = as_text(list[index]) or false end
  return table.concat(texts, as_text(separator))
end

local function as_number(value)
  return as_float(value) or error("number expected, got " .. type(value), 3)
end

local mathematics = pick(math, "huge modf pi")
for name, original in pairs(pick(math, "abs acos asin atan ceil cos deg exp floor log rad sin sqrt tan")) do
  mathematics[name] = function(number) return original(as_number(number)) + 0.0 end
end
-- The originals would compare strings as text.
for name, original in pairs(pick(math, "max min")) do
  mathematics[name] = function(...)
    local numbers = table.pack(...)
    for index = 1, numbers.n do numbers[index] = as_number(numbers[index]) end
    return original(table.unpack(numbers))
  end
end
function mathematics.fmod(dividend, divisor) return math.fmod(as_number(dividend), as_number(divisor)) end
function mathematics.random(low, high)
  return low and math.random(high and as_index(low) or 1, as_index(high or low)) + 0.0 or math.random()
end
function mathematics.pow(base, exponent) return base ^ exponent end
function mathematics.log10(number) return math.log(number, 10) end

-- Redis --------------------------------------------------------------------------------------------------------------

local redis = library("redis", {
  pcall = call,
  call = function(...)
    local reply = call(...)
    if type(reply) == "table" and reply.err then error(reply) end
    return reply
  end,
  error_reply = function(text) return { err = find(text, " ", 1, true) and gsub(text, "^%-", "") or "ERR " .. text } end,
  status_reply = function(text) return { ok = text } end,
  sha1hex = function(text) return sha1(as_text(text)) end,
  replicate_commands = function() return true end,
  log = function() end,
  LOG_DEBUG = 0,
  LOG_VERBOSE = 1,
  LOG_NOTICE = 2,
  LOG_WARNING = 3,
})

local function unless_out_of_memory(is_ok, result, ...)
  if not is_ok and result == "not enough memory" then refuse("the script needs too much memory; it changed nothing") end
  return is_ok, result, ...
end

-- A script must not catch its own refusal.
local function after_pcall(is_ok, result, ...)
  check()
  if not is_ok and type(result) == "table" and result.err then return false, result.err end
  return is_ok, result, ...
end

local globals = pick(_G, "assert error ipairs next pairs rawequal rawget select type")
globals.redis, globals.server, globals.unpack = redis, redis, table.unpack
globals.string, globals.table = library("string", strings), library("table", tables)
globals.math = library("math", mathematics)
function globals.pcall(...) return after_pcall(unless_out_of_memory(pcall(...))) end
function globals.tostring(value) return tostring(as_text(value)) end
globals.tonumber = as_float

local environment = read_only(globals, function(name)
  refuse("the script uses the global '" .. tostring(name) .. "', which does not exist here; it changed nothing")
end)

return environment, function(script, keys, arguments) return unless_out_of_memory(pcall(script, keys, arguments, join)) end
