-- The parts of native functions that call a script's functions. See callbacks.rs.
--
-- A callback is called as `callback[1]`, so that its errors name it '?', as if C had called it.

local noted, next_match = ...
local xpcall = xpcall
local helpers = {}

-- The iterator of string.gmatch.
function helpers.matches(subject, pattern)
  local from = 0
  local function advance(resume_at, ...)
    if resume_at then
      from = resume_at
      return ...
    end
  end
  return function()
    return advance(next_match(subject, pattern, from))
  end
end

-- The loop of string.gsub. `step` takes the replacement for the last match, and returns the captures
-- of the next.
function helpers.replace_all(step, replacement, is_table)
  local callback, has_ended = { replacement }, false
  local function replace(first, ...)
    if not first then
      has_ended = true
    elseif is_table then
      return replacement[first]
    else
      return (callback[1](first, ...))
    end
  end
  return xpcall(function()
    local value
    repeat
      value = replace(step(value))
    until has_ended
  end, noted)
end

function helpers.less(a, b)
  return a < b
end

-- Calls a function of the library 'table'. A native callback runs no instructions, and so no hook,
-- unless it is wrapped.
function helpers.over_table(stock, list, given, is_native)
  local callback = given
  if is_native then
    local native = { given }
    callback = function(a, b)
      return (native[1](a, b))
    end
  end
  local function results(...)
    return { ... }
  end
  return xpcall(function()
    return results(stock(list, callback))
  end, noted)
end

return helpers
