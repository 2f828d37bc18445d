-- Builds the read-only globals of Redis's Lua 5.1 in Luau, and returns the function that runs a
-- script. A script can reach nothing but these globals.
-- luacheck: globals string table math, read globals debug.info

-- `refuse(feature)` and `exceed(is_time)` abort the script.
local refuse, exceed, sha1, search_steps_max = ...

local find, format, gmatch, gsub = string.find, string.format, string.gmatch, string.gsub
local concat, freeze, pack, sort = table.concat, table.freeze, table.pack, table.sort
local clone, floor, max, min = table.clone, math.floor, math.max, math.min

-- Runs a command of the current script.
local dispatch

-- Numbers become text as in Lua 5.1.

local function text(value)
    return type(value) == "number" and format("%.14g", value) or value
end

-- The compiler turns `a .. b` into `a .. __join__ .. b`, which is evaluated from the right.
local concatenator, right_operand = {}, nil
setmetatable(concatenator, freeze({
    __concat = function(left, right)
        if rawequal(left, concatenator) then
            right_operand = right
            return concatenator
        end
        return text(left) .. text(right_operand)
    end,
}))

for _, name in ipairs({ "len", "lower", "rep", "reverse", "upper" }) do
    local original = string[name]
    string[name] = function(subject, ...)
        return original(text(subject), ...)
    end
end

-- Integer arguments. Luau gives all numbers beyond 32 bits the same value.

local function position(value)
    local number = tonumber(value)
    return number and max(-2 ^ 30, min(number, 2 ^ 30)) or value
end

local function wrapped(value)
    local number = tonumber(value) or error("bad argument (number expected)", 3)
    return (math.modf(number) + 2 ^ 31) % 2 ^ 32 - 2 ^ 31
end

for _, name in ipairs({ "byte", "sub" }) do
    local original = string[name]
    string[name] = function(subject, first, last)
        return original(text(subject), position(first), position(last))
    end
end

-- Redis's generator is `lrand48`. Its 48 bits are kept in two halves, so that products are exact.

local high, low = 0, 0

function math.randomseed(seed)
    seed = wrapped(seed) % 2 ^ 32
    high, low = floor(seed / 2 ^ 8), seed % 2 ^ 8 * 2 ^ 16 + 0x330E
end

function math.random(...)
    local sum = 0xECE66D * low + 11
    high, low = (0x5DE * low + 0xECE66D * high + floor(sum / 2 ^ 24)) % 2 ^ 24, sum % 2 ^ 24
    local fraction = (high * 2 ^ 7 + floor(low / 2 ^ 17)) % 0x7FFFFFFF / 0x7FFFFFFF
    local count, first, last = select("#", ...), ...
    if count == 0 then
        return fraction
    elseif count == 1 then
        first, last = 1, first
    elseif count > 2 then
        error("wrong number of arguments", 2)
    end
    first, last = wrapped(first), wrapped(last)
    if first > last then
        error("bad argument #" .. count .. " to 'random' (interval is empty)", 2)
    end
    return floor(fraction * wrapped(last - first + 1)) + first
end

function string.format(template, ...)
    local arguments, index = pack(...), 0
    for conversion in gmatch(template, "%%[^%a%%]*([%a%%])") do
        index = index + (conversion == "%" and 0 or 1)
        if conversion == "s" or conversion == "q" then
            arguments[index] = text(arguments[index])
        end
    end
    return format(text(template), unpack(arguments, 1, arguments.n))
end

function table.concat(list, separator, first, last)
    first, last = first or 1, last or #list
    local texts = {}
    for index = first, last do
        texts[index] = text(rawget(list, index))
        if texts[index] == nil then
            break
        end
    end
    return concat(texts, text(separator), first, last)
end

-- Lua 5.1 lets `%` escape any character in a replacement.
local function replacement(with)
    if type(with) == "function" then
        return function(...) return text((with(...))) end
    elseif type(with) == "table" then
        return function(capture) return text(with[capture]) end
    elseif type(with) ~= "string" then
        return text(with)
    end
    return (gsub(with, "%%(.?)", function(escaped)
        return not find(escaped, "[%d%%]") and (escaped == "" and "\0" or escaped)
    end))
end

-- The time limit is checked only in Lua code and between the steps of a match, so no library
-- function may run for long without either.

for _, name in ipairs({ "find", "gmatch", "gsub", "match" }) do
    local original = string[name]
    string[name] = function(subject, pattern, third, ...)
        subject, pattern = text(subject), text(pattern)
        local are_strings = type(subject) == "string" and type(pattern) == "string"
        if are_strings and #subject * #pattern > search_steps_max then
            exceed(true)
        end
        if are_strings and find(pattern, "\0", 1, true) and not (name == "find" and ...) then
            refuse("a zero byte in a pattern")
        end
        return original(subject, pattern, (name == "gsub" and replacement or position)(third), ...)
    end
end

function table.sort(list, is_less)
    return sort(list, is_less or function(a, b) return a < b end)
end

string.split, string.pack, string.packsize, string.unpack = nil, nil, nil, nil
table.move = nil
math.mod, string.gfind = math.fmod, string.gmatch

-- Luau's own versions call a library function for each element without checking the time limit.
for name, iterate in pairs({ foreach = pairs, foreachi = ipairs }) do
    table[name] = function(list, visit)
        for key, value in iterate(list) do
            local result = visit(key, value)
            if result ~= nil then
                return result
            end
        end
    end
end

-- Errors.

-- A script must not continue after it has reached a limit, which is lower in its first attempt.
local function check_limits(problem)
    if problem == "not enough memory" or type(problem) == "userdata" then
        exceed(false)
    end
    if type(problem) == "string" and #problem < 200 then
        -- Lua 5.1 has other limits, and its tail calls do not nest.
        if find(problem, "stack overflow$") or find(problem, "pattern too complex$") then
            refuse("such deep nesting")
        end
    end
end

-- A handler that has run out of memory or stack leaves only this message.
local function check_handled(succeeded, ...)
    if not succeeded then
        check_limits(... == "error in error handling" and "not enough memory" or ...)
    end
    return succeeded, ...
end

-- As in Redis, `pcall` returns the message of a command's error, and not its table.
local function unwrap(succeeded, ...)
    if succeeded then
        return true, ...
    end
    local problem = ...
    check_limits(problem)
    return false, type(problem) == "table" and rawget(problem, "err") or problem
end

local function script_line()
    for level = 2, 10 do
        local source, line = debug.info(level, "sl")
        if source == "user_script" then
            return line
        end
    end
    return 0
end

local function describe(problem, sha)
    check_limits(problem)
    local line, message = script_line(), "ERR unknown error"
    if type(problem) ~= "table" then
        message = gsub(tostring(text(problem)), "^prelude:%d+", "user_script:" .. line)
        message = "ERR " .. gsub(message, "attempt to modify", "Attempt to modify")
    elseif type(rawget(problem, "err")) == "string" then
        message = rawget(problem, "err")
    end
    return { err = message .. " script: " .. sha .. ", on @user_script:" .. line .. "." }
end

-- The `redis` table.

local function ignore() end

local function single_string(make)
    return function(...)
        if select("#", ...) ~= 1 or type(...) ~= "string" then
            return { err = "ERR wrong number or type of arguments" }
        end
        return make(...)
    end
end

local redis = freeze({
    call = function(...)
        local reply = dispatch(...)
        if type(reply) == "table" and reply.err then
            error(reply)
        end
        return reply
    end,
    pcall = function(...) return dispatch(...) end,
    error_reply = single_string(function(message)
        message = gsub(message, "^%-", "")
        return { err = string.find(message, " ") and message or "ERR " .. message }
    end),
    status_reply = single_string(function(status) return { ok = status } end),
    sha1hex = function(...)
        if select("#", ...) ~= 1 then
            error({ err = "ERR wrong number of arguments" })
        end
        local value = text(...)
        return sha1(type(value) == "string" and value or "")
    end,
    setresp = function(version)
        if version ~= 2 then
            refuse("RESP3")
        end
    end,
    replicate_commands = function() return true end,
    log = ignore,
    set_repl = ignore,
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_NONE = 0, REPL_AOF = 1, REPL_REPLICA = 2, REPL_SLAVE = 2, REPL_ALL = 3,
    REDIS_VERSION = "7.2.4",
    REDIS_VERSION_NUM = 0x070204,
})

-- The globals.

local globals = {
    _VERSION = "Lua 5.1",
    __join__ = freeze(concatenator),
    assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next,
    pairs = pairs, rawequal = rawequal, rawget = rawget, rawset = rawset, select = select,
    setmetatable = setmetatable, tonumber = tonumber, type = type, unpack = unpack,
    math = freeze(math), string = freeze(string), table = freeze(table),
    redis = redis, server = redis,
    pcall = function(...) return unwrap(pcall(...)) end,
    tostring = function(value) return tostring(text(value)) end,
    xpcall = function(body, handler)
        return check_handled(xpcall(body, function(problem)
            check_limits(problem)
            return handler(problem)
        end))
    end,
}
freeze(getmetatable(""))

local missing = {
    bit = true, cjson = true, cmsgpack = true, collectgarbage = true, coroutine = true,
    gcinfo = true, load = true, loadstring = true, os = true, struct = true,
}
freeze(setmetatable(globals, freeze({
    __index = function(_, name)
        if missing[name] then
            refuse(name)
        end
        error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
    end,
})))

return function(script, sha, keys, arguments, seed, command)
    dispatch, right_operand = command, nil
    math.randomseed(seed)
    local environment = clone(globals)
    environment._G, environment.KEYS, environment.ARGV = environment, keys, arguments
    setfenv(script, freeze(environment))
    local succeeded, result = xpcall(script, function(problem) return describe(problem, sha) end)
    if not succeeded and type(result) ~= "table" then
        exceed(false)
    end
    return result
end
