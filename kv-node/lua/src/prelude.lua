-- What scripts see of Lua. Nothing that a script does here may be left for the next one.
--
-- Lua 5.1 has no read-only tables. So the globals and libraries that a script sees are empty tables,
-- which look up their fields in tables that it cannot reach.
--
-- Functions that raise errors are native where they can be: an error says where the script called
-- them, and Lua forgets that place if one of its own functions was called by 'return'.

local globals, native = ...
local error, getmetatable, next, rawget, rawset, select, setmetatable, tostring, type =
  error, getmetatable, next, rawget, rawset, select, setmetatable, tostring, type
local raw_pcall, raw_resume, raw_unpack, raw_xpcall = pcall, coroutine.resume, unpack, xpcall
local newproxy, setfenv = newproxy, setfenv
local failed, native_reason = native.failed, native.reason

-- Tells pace.rs of each cycle of the collector, through an object that is always garbage.
local prototype, sentinel = newproxy(true), setmetatable({}, { __mode = 'v' })

local function watch_collector()
  sentinel[1] = sentinel[1] or newproxy(prototype)
end

getmetatable(prototype).__gc = function()
  watch_collector()
  native.collected()
end

-- The error may have ended the finalizer before it made the next object.
local function reason(value)
  value = native_reason(value)
  watch_collector()
  return value
end

-- The fields of each table that must not change.
local fields = {}

local function refuse()
  error('Attempt to modify a readonly table', 2)
end

local function protect(real)
  local shown = setmetatable({}, { __index = real, __newindex = refuse, __metatable = false })
  fields[shown] = real
  return shown
end

-- These turn an error into the value that a script gets. If the script has to end, `reason` raises
-- it again.
local function settle(is_done, ...)
  if is_done then
    return true, ...
  end
  return false, reason((...))
end

local function settle_as_text(is_done, ...)
  if is_done then
    return true, ...
  end
  local value = reason((...))
  local text = type(value) == 'table' and rawget(value, 'err')
  return false, type(text) == 'string' and text or value
end

local function settle_by(handler, is_done, ...)
  if is_done then
    return true, ...
  end
  local is_handled, result = raw_pcall(handler, reason((...)))
  if is_handled then
    return false, result
  end
  reason(result)
  return false, 'error in error handling'
end

function globals.pcall(...)
  return settle_as_text(raw_pcall(...))
end

-- The handler runs after the error, because the time limit would not hold within it.
function globals.xpcall(run, ...)
  if select('#', ...) == 0 then
    error("bad argument #2 to 'xpcall' (value expected)", 2)
  end
  return settle_by((...), raw_pcall(run))
end

-- Refuses what is no table, as the function of this name does.
local function expect_table(value, name)
  if type(value) ~= 'table' then
    error("bad argument #1 to '" .. name .. "' (table expected, got " .. type(value) .. ')', 3)
  end
end

function globals.pairs(of)
  expect_table(of, 'pairs')
  local real = fields[of]
  if real then
    of = {}
    for name, value in next, real do
      of[name] = value
    end
  end
  return next, of, nil
end

function globals.rawget(from, name)
  expect_table(from, 'rawget')
  return rawget(fields[from] or from, name)
end

function globals.rawset(to, name, value)
  expect_table(to, 'rawset')
  if fields[to] then
    error('Attempt to modify a readonly table', 0)
  end
  return rawset(to, name, value)
end

-- The arguments and results of a call share a stack of this size. The original would name this file
-- in its error, and crash if the number of results exceeds 32 bits.
local stack_max = 8000

function globals.unpack(from, first, last)
  expect_table(from, 'unpack')
  if first == nil and last == nil and #from < stack_max then
    return raw_unpack(from)
  end
  local low, high = tonumber(first or 1), tonumber(last or #from)
  local results_max = stack_max - (last == nil and 2 or 3)
  if low and high and not (low > -1e9 and high < 1e9 and high - low < results_max) then
    error('too many results to unpack', 2)
  end
  if last == nil then
    return raw_unpack(from, first)
  end
  return raw_unpack(from, first, last)
end

for _, name in ipairs { 'dofile', 'getfenv', 'loadfile', 'module', 'newproxy', 'print', 'require', 'setfenv' } do
  globals[name] = nil
end
globals.os = { clock = os.clock }
globals.coroutine.resume = function(...)
  return settle(raw_resume(...))
end
for name, library in next, native.libraries do
  globals[name] = library
end

getmetatable('').__metatable = false
for name, value in next, globals do
  if type(value) == 'table' and value ~= globals then
    globals[name] = protect(value)
  end
end
globals.server = globals.redis
local shown = protect(globals)
globals._G = shown
local strict = {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
}
setmetatable(globals, strict)

local function run(script, keys, arguments)
  globals.KEYS, globals.ARGV = keys, arguments
  watch_collector()
  return raw_xpcall(script, failed)
end

-- The top level of a library sees only these globals. Its functions see the usual ones.
local loading = setmetatable({ redis = protect(setmetatable(native.loading, strict)) }, strict)
local scope = { __newindex = refuse, __metatable = false }
local environment = setmetatable({}, scope)

local function run_top_level(library)
  scope.__index = loading
  return run(setfenv(library, environment))
end

local function run_function(callback, keys, arguments)
  scope.__index = globals
  return run(function()
    return (callback(keys, arguments))
  end)
end

-- table.insert ignores metatables, so it must know these.
local read_only = {}
for table in next, fields do
  read_only[#read_only + 1] = table
end

return shown, run, run_top_level, run_function, read_only
