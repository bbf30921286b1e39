-- Builds the environment of scripts. Only this chunk sees the real globals.
--
-- The instruction hook enforces the time limit, but it cannot interrupt a C function. Functions
-- whose running time is not bounded by the size of the heap are therefore replaced here.

local check_time, describe, record_line = host.check_time, host.describe, host.record_line
local abort_for_memory, note_limit = host.abort_for_memory, host.note_limit
local error, getmetatable, next, pcall, rawget, rawset, select, tonumber, type, unpack, xpcall =
  error, getmetatable, next, pcall, rawget, rawset, select, tonumber, type, unpack, xpcall
local concat, sort, floor, sub = table.concat, table.sort, math.floor, string.sub

local globals = {}
for _, name in ipairs {
  "_VERSION", "assert", "error", "gcinfo", "getmetatable", "ipairs", "next", "rawequal", "select",
  "setmetatable", "tonumber", "tostring", "type",
} do
  globals[name] = _G[name]
end

local function expect(value, kind, position, name)
  if type(value) ~= kind then
    local text = "bad argument #%d to '%s' (%s expected, got %s)"
    error(text:format(position, name, kind, type(value)), 3)
  end
  return value
end

-- Read-only tables. A script sees an empty proxy, so every assignment reaches `__newindex`.

local READ_ONLY = "Attempt to modify a readonly table"
local targets = {}

local function refuse_write()
  error(READ_ONLY, 2)
end

local function read_only(target)
  local metatable = { __index = target, __newindex = refuse_write, __metatable = false }
  local proxy = setmetatable({}, metatable)
  targets[proxy] = target
  return proxy
end

function globals.rawset(t, key, value)
  if targets[t] then error(READ_ONLY, 0) end
  return rawset(t, key, value)
end

function globals.rawget(t, key)
  return rawget(targets[t] or t, key)
end

local function next_in_target(proxy, key)
  return next(targets[proxy], key)
end

function globals.pairs(t)
  return targets[t] and next_in_target or next, expect(t, "table", 1, "pairs"), nil
end

-- Catching errors. Every function that catches one checks the limits again, so a script cannot
-- continue past them. Errors of Rust functions are userdata, and become strings here.

local function caught(problem)
  check_time()
  local message, is_reply
  if type(problem) == "userdata" then message, is_reply = describe(problem) end
  problem = message or problem
  if problem == "not enough memory" then abort_for_memory() end
  return problem, is_reply
end

local function finish(ok, ...)
  if ok then return true, ... end
  local problem = caught((...))
  if type(problem) == "table" and type(rawget(problem, "err")) == "string" then
    return false, problem.err
  end
  return false, problem
end

function globals.pcall(...)
  return finish(pcall(...))
end

local function handle(handler, ok, ...)
  if ok then return true, ... end
  local problem, is_reply = caught((...))
  local handled, result = pcall(handler, is_reply and { err = problem } or problem)
  if handled then return false, result end
  return false, (caught(result))
end

-- The handler runs after unwinding. The real `xpcall` would run it inside the hook that raised
-- the error, where hooks are disabled.
function globals.xpcall(body, handler)
  return handle(handler, pcall(body))
end

local create, resume = coroutine.create, coroutine.resume

local function resumed(ok, ...)
  if ok then return true, ... end
  return false, (caught((...)))
end

-- Each coroutine counts its own instructions, so short ones never reach the hook.
local function checked_resume(...)
  check_time()
  return resumed(resume(...))
end
coroutine.resume = checked_resume

local function propagate(ok, ...)
  if ok then return ... end
  error((...), 0)
end

function coroutine.wrap(body)
  local thread = create(body)
  return function(...) return propagate(checked_resume(thread, ...)) end
end

-- Tuning the collector would affect later scripts, so those options do nothing.
function globals.collectgarbage(option)
  if option == "count" then return collectgarbage("count") end
  if option == nil or option == "collect" or option == "step" then
    check_time()
    collectgarbage()
  end
  return option == "step" or 0
end

-- Tables.

-- The C function overflows an integer when it counts a huge range (CVE-2025-46817).
local INDEX_MAX = 2 ^ 30 - 1

function globals.unpack(t, first, last)
  expect(t, "table", 1, "unpack")
  first = first == nil and 1 or expect(tonumber(first), "number", 2, "unpack")
  last = last == nil and #t or expect(tonumber(last), "number", 3, "unpack")
  if first > last then return end
  if not (first >= -INDEX_MAX and last <= INDEX_MAX) then error("too many results to unpack", 2) end
  -- Each argument takes the place of one result.
  if first == 1 and last == #t then return unpack(t) end
  return unpack(t, first, last)
end

-- Fills each index from `first` to `last` with its neighbour at `index + step`. A position or the
-- length of a sparse table can be in the billions.
local function shift(t, first, last, step)
  if getmetatable(t) == nil then
    for index = first, last, step do t[index] = t[index + step] end
  else
    for index = first, last, step do rawset(t, index, rawget(t, index + step)) end
  end
end

function table.insert(t, ...)
  if targets[expect(t, "table", 1, "insert")] then error(READ_ONLY, 0) end
  local count, position, value = select("#", ...), ...
  if count == 1 then
    position, value = #t + 1, position
  elseif count == 2 then
    position = floor(expect(tonumber(position), "number", 2, "insert"))
    shift(t, #t + 1, position + 1, -1)
  else
    error("wrong number of arguments to 'insert'", 2)
  end
  rawset(t, position, value)
end

function table.remove(t, position)
  local last = #expect(t, "table", 1, "remove")
  position = position == nil and last or floor(expect(tonumber(position), "number", 2, "remove"))
  if not (position >= 1 and position <= last) then return end
  local value = rawget(t, position)
  shift(t, position, last - 1, 1)
  rawset(t, last, nil)
  return value
end

local function less(a, b)
  return a < b
end

-- The sort is quadratic at worst. Comparing in Lua lets the hook interrupt it.
function table.sort(t, order)
  expect(t, "table", 1, "sort")
  if order == nil then return sort(t, less) end
  expect(order, "function", 2, "sort")
  return sort(t, function(a, b) return order(a, b) end)
end

function table.foreach(t, visit)
  for key, value in next, t do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end

function table.foreachi(t, visit)
  for index = 1, #t do
    local result = visit(index, rawget(t, index))
    if result ~= nil then return result end
  end
end

-- Strings. `next_match` is in library/string.rs. The loops around it are in Lua, so that Rust never
-- calls back into a script and the native stack stays shallow.

local next_match = string.next_match
string.next_match, string.dump = nil, nil

local function as_string(value, position, name)
  if type(value) == "number" then return value .. "" end
  return expect(value, "string", position, name)
end

function string.gmatch(text, pattern)
  text, pattern = as_string(text, 1, "gmatch"), as_string(pattern, 2, "gmatch")
  if sub(pattern, 1, 1) == "^" then pattern = "%" .. pattern end -- not an anchor here
  local offset = 0
  local function advance(start, stop, ...)
    if not start then return end
    offset = stop > start and stop or stop + 1
    return ...
  end
  return function() return advance(next_match(text, pattern, offset)) end
end
string.gfind = string.gmatch

local function replace(replacement, start, stop, ...)
  if not start then return end
  local kind = type(replacement)
  if kind == "function" then return start, stop, (replacement(...)) end
  if kind == "table" then return start, stop, replacement[(...)] end
  return start, stop, ...
end

function string.gsub(text, pattern, replacement, limit)
  text, pattern = as_string(text, 1, "gsub"), as_string(pattern, 2, "gsub")
  limit = limit == nil and #text + 1 or floor(expect(tonumber(limit), "number", 4, "gsub"))
  if sub(pattern, 1, 1) == "^" and limit > 1 then limit = 1 end
  if type(replacement) ~= "function" and type(replacement) ~= "table" then
    replacement = as_string(replacement, 3, "gsub")
  end
  local parts, count, offset, copied = {}, 0, 0, 0
  while count < limit do
    local start, stop, value = replace(replacement, next_match(text, pattern, offset, replacement))
    if not start then break end
    if value then
      if type(value) ~= "string" and type(value) ~= "number" then
        error("invalid replacement value (a " .. type(value) .. ")", 2)
      end
      parts[#parts + 1] = sub(text, copied + 1, start) .. value
      copied = stop
    end
    count, offset = count + 1, stop > start and stop or stop + 1
  end
  parts[#parts + 1] = sub(text, copied + 1)
  return concat(parts), count
end

getmetatable("").__metatable = read_only { __index = read_only(string) }

-- The environment.

for _, name in ipairs {
  "bit", "cjson", "cmsgpack", "coroutine", "math", "redis", "string", "struct", "table",
} do
  globals[name] = read_only(_G[name])
end
globals._G = read_only(globals)

setmetatable(globals, {
  __index = function(_, name)
    if name == "load" or name == "loadstring" or name == "os" then note_limit() end -- Redis has them
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})

local function locate(problem)
  record_line()
  return problem
end

local function with_many_arguments(call)
  return function(...)
    local count = select("#", ...)
    if count > host.arguments_max then return (call(count, { ... })) end
    return (call(...))
  end
end

return globals, globals._G, function(script, unpacks)
  -- Only where it is needed, because a tail call of a Lua function hides the line from errors.
  if unpacks then
    redis.call, redis.pcall = with_many_arguments(redis.call), with_many_arguments(redis.pcall)
  end
  local ok, result = xpcall(script, locate)
  return ok, result
end
