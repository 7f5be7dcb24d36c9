-- The read-only environment of scripts: the functions of `lua51.lua`, and the `redis` library.

local lua51, check, refuse, call, sha1 = ...
local as_text, find, match = lua51.as_text, string.find, string.match

local function read_only(fields, on_missing)
  return setmetatable({}, {
    __index = setmetatable(fields, { __index = on_missing }),
    __newindex = function() error("Attempt to modify a readonly table", 2) end,
  })
end

-- `unsupported` are the other fields that the library has in Redis or Valkey. Any further one is nil, as it is there.
local function library(prefix, fields, unsupported)
  local is_unsupported = {}
  for name in string.gmatch(unsupported, "%S+") do is_unsupported[name] = true end
  return read_only(fields, function(_, name)
    if is_unsupported[name] then refuse(prefix .. "." .. name .. " is not available in scripts; it changed nothing") end
  end)
end

-- Redis --------------------------------------------------------------------------------------------------------------

local redis = { pcall = call, LOG_DEBUG = 0.0, LOG_VERBOSE = 1.0, LOG_NOTICE = 2.0, LOG_WARNING = 3.0 }
function redis.replicate_commands() return true end

function redis.call(...)
  local reply = call(...)
  if type(reply) == "table" and reply.err then error(reply) end
  return reply
end

local function of_one_string(make_reply)
  return function(...)
    if select("#", ...) == 1 and type((...)) == "string" then return make_reply(...) end
    return { err = "ERR wrong number or type of arguments" }
  end
end

redis.status_reply = of_one_string(function(text) return { ok = text } end)

redis.error_reply = of_one_string(function(text)
  text = match(lua51.until_nul(text), "^%-?(.*)")
  local code, message = match(text, "^([^ ]*) (.*)")
  if not code then return { err = "ERR " .. text } end
  return { err = code .. " " .. (match(match(message, "^[\r\n]*(.*)"), "^.*[^\r\n]") or "") }
end)

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then error("wrong number of arguments", 0) end
  local text = as_text((...))
  return sha1(type(text) == "string" and text or "")
end

function redis.log(level, ...)
  level = lua51.int(level)
  if select("#", ...) == 0 or level < 0 or level > 3 then error("redis.log needs a level from 0 to 3 and a message", 0) end
end

-- Errors -------------------------------------------------------------------------------------------------------------

-- These errors of 5.4 come at other moments in 5.1, or not at all.
local REFUSALS = {
  ["not enough memory"] = "the script needs too much memory",
  ["stack overflow"] = "the script's calls are nested too deeply",
  ["invalid order function"] = "the script sorts with an inconsistent comparison",
  ["number has no integer representation"] = "the script passes a fraction where an integer is needed",
}

local function unless_refused(is_ok, ...)
  -- A script must not catch its own refusal.
  check()
  if not is_ok and type((...)) == "string" then
    for message, reason in pairs(REFUSALS) do
      if find(..., message, 1, true) then refuse(reason .. "; it changed nothing") end
    end
  end
  return is_ok, ...
end

local function after_pcall(is_ok, ...)
  if is_ok then return true, ... end
  local thrown = ...
  -- 5.1 may turn it into a string with a line number.
  if type(thrown) == "number" then refuse("the script catches a number as an error; raise a string instead") end
  return false, type(thrown) == "table" and type(as_text(thrown.err)) == "string" and thrown.err or thrown
end

-- Globals ------------------------------------------------------------------------------------------------------------

local globals = table.move(lua51.operators, 1, #lua51.operators, 1, lua51.basics)
function globals.pcall(...) return after_pcall(unless_refused(pcall(...))) end
globals.string = library("string", lua51.string, "dump gfind")
globals.table = library("table", lua51.table, "foreach foreachi maxn setn")
globals.math = library("math", lua51.math, "cosh frexp ldexp randomseed sinh tanh")
globals.redis = library("redis", redis, [[
  acl_check_cmd breakpoint debug set_repl setresp REPL_ALL REPL_AOF REPL_NONE REPL_REPLICA REPL_SLAVE
  REDIS_VERSION REDIS_VERSION_NUM SERVER_NAME VALKEY_VERSION VALKEY_VERSION_NUM
]])
globals.server = globals.redis

-- Methods such as `text:find()` must not reach the originals.
getmetatable("").__index = lua51.string

local environment = read_only(globals, function(_, name)
  refuse("the script uses the global '" .. name .. "', which does not exist here; it changed nothing")
end)

local function run(script, keys, arguments)
  globals.KEYS, globals.ARGV = keys, arguments
  local is_ok, result = pcall(script)
  globals.KEYS, globals.ARGV = nil, nil
  return unless_refused(is_ok, result)
end

return environment, run
