-- The environment of scripts: the parts of Redis's Lua 5.1 that are safe, on Lua 5.4.
--
-- The time limit is a hook, which can't interrupt a C function. So those that can run long without allocating are wrapped.

local check, refuse, call, sha1 = ...
local find, format, gsub, rep = string.find, string.format, string.gsub, string.rep

-- About a third of a second of backtracking, or of moving elements.
local STEPS_MAX = 1e8

local function refuse_change() error("Attempt to modify a readonly table", 2) end

local function read_only(fields, on_missing)
  return setmetatable({}, {
    __index = function(_, name) return fields[name] or on_missing(name) end,
    __newindex = refuse_change,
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
  local number = base and base ~= 10 and tonumber(as_text(value), base) or (not base or base == 10) and parse(value)
  return number and number * 1.0 or nil
end

local function truncated(number)
  return number and (number < 0 and math.ceil(number) or math.floor(number))
end

-- Strings ------------------------------------------------------------------------------------------------------------

-- Each repetition in a pattern can end at any position, and each option doubles the paths.
local function check_pattern(subject, pattern, is_plain, replacement)
  check()
  local steps = (#subject + 1.0) * (#pattern + 1)
  if not is_plain then
    local bare = gsub(gsub(pattern, "%%[b1-9]", "*"), "%%.", "")
    local choices = select(2, gsub(bare, "[*+-]", "")) + (find(pattern, "^^") and 0 or 1)
    for count = 2, choices do
      steps = steps * (#subject + count) / count
    end
    steps = steps * 2 ^ select(2, gsub(bare, "?", ""))
  end
  if steps + (#subject + 1.0) * (type(replacement) == "string" and #replacement or 0) > STEPS_MAX then
    refuse("the script's pattern could take too long on a string of this length")
  end
end

local function as_index(value)
  return type(value) == "number" and truncated(value) or value
end

local strings = pick(string, "char")
for name, original in pairs(pick(string, "byte len lower reverse sub upper")) do
  strings[name] = function(subject, first, last) return original(as_text(subject), as_index(first), as_index(last)) end
end
for name, original in pairs(pick(string, "find match")) do
  strings[name] = function(subject, pattern, first, is_plain)
    subject, pattern = as_text(subject), as_text(pattern)
    check_pattern(subject, pattern, name == "find" and is_plain)
    return original(subject, pattern, as_index(first), is_plain)
  end
end

function strings.gmatch(subject, pattern)
  subject, pattern = as_text(subject), as_text(pattern)
  -- Here `^` is no anchor.
  check_pattern(subject, " " .. pattern)
  return string.gmatch(subject, pattern)
end

function strings.gsub(subject, pattern, replacement, count)
  subject, pattern, replacement = as_text(subject), as_text(pattern), as_text(replacement)
  check_pattern(subject, pattern, false, replacement)
  local function replace(...)
    if type(replacement) == "table" then return as_text(replacement[...]) end
    return as_text((replacement(...)))
  end
  return gsub(subject, pattern, type(replacement) == "string" and replacement or replace, as_index(count))
end

function strings.rep(subject, count)
  return subject == "" and "" or rep(as_text(subject), as_index(count))
end

function strings.format(template, ...)
  local arguments, at = table.pack(...), 0
  for kind in string.gmatch(template, "%%[-+ #%d.]?[-+ #%d.]?[%d.]?[%d.]?[%d.]?[%d.]?(.)") do
    at = kind == "%" and at or at + 1
    if kind == "s" or kind == "q" then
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

local mathematics = pick(math, "abs acos asin atan cos deg exp fmod huge log max min modf pi rad random sin sqrt tan")
function mathematics.ceil(number) return math.ceil(number) + 0.0 end
function mathematics.floor(number) return math.floor(number) + 0.0 end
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
  if not is_ok and result == "not enough memory" then refuse("the script needs too much memory; nothing was changed") end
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
  refuse("the script uses the global '" .. tostring(name) .. "', which does not exist here; nothing was changed")
end)

return environment, function(script, keys, arguments) return unless_out_of_memory(pcall(script, keys, arguments, join)) end
