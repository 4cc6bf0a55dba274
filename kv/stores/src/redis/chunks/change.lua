-- What the scripts that change chunks, step.lua and shift.lua, share. It follows head.lua. ARGV[OWN] is a random text,
-- ARGV[OWN + 1] the weight above which a chunk is overfull, and ARGV[OWN + 2] the weight of a portion.
local LIMIT, PORTION = tonumber(ARGV[OWN + 1]), tonumber(ARGV[OWN + 2])
-- The weight of an entry is its length, plus this estimate of the memory that Redis needs to manage it.
local ENTRY_WEIGHT = 200

-- The mark of this change. It depends on the previous mark, so that a request that runs twice leaves two marks.
local mark = sub(redis.sha1hex(in_head[#KEYS + 2] .. ARGV[OWN]), 1, 16)

-- For each key that this script changes, by its index in KEYS, how its number of entries and its weight change. For a
-- hash, `longest` has the length of the longest version that the script writes into it.
local added_entries, added_weight, longest = {}, {}, {}

local function note_change(k, entries, bytes)
  added_entries[k] = (added_entries[k] or 0) + entries
  added_weight[k] = (added_weight[k] or 0) + entries * ENTRY_WEIGHT + bytes
end

-- Returns the numbers in the record of KEYS[k], with the changes that were noted so far: its entries, its weight, and a
-- length that none of its versions exceeds.
local function size_of(k)
  local entries, weight, version_max = 0, 0, 0
  if in_head[k + 1] then entries, weight, version_max = decode('>ddI4', in_head[k + 1], 17) end
  entries, weight = entries + (added_entries[k] or 0), weight + (added_weight[k] or 0)
  return entries, weight, entries == 0 and 0 or math.max(version_max, longest[k] or 0)
end

-- A single entry cannot be divided, however heavy it is.
local function is_overfull(k)
  local entries, weight = size_of(k)
  return weight > LIMIT and entries > 1
end

local function call_with(command, key, arguments)
  local len = #arguments
  for at = 1, len, ARGUMENTS_MAX do
    call(command, key, unpack(arguments, at, math.min(at + ARGUMENTS_MAX - 1, len)))
  end
end

-- Lets the rest of the script run on a server that is out of memory. Redis refuses a script only at its first write,
-- and only if that write can add data. This removal of a field that does not exist cannot add data.
local function pass_if_full()
  call('HDEL', head, END)
end

-- A script has no rollback, so a command must not be denied halfway. Before anything changes, a script that will change
-- sorted sets therefore runs each command once without effect. KEYS[k] is an intact sorted set.
local function try_commands(k)
  pass_if_full()
  call('ZADD', KEYS[k], '0', MARK .. mark_of(k))
  call('ZRANGEBYLEX', KEYS[k], '+', '-')
  call('ZREMRANGEBYLEX', KEYS[k], '+', '-')
end

-- Gives the new mark to each sorted set that has changed, and writes the head with `fields` and the records of all
-- changed keys. A hash gets its mark with its rows.
local function seal(fields)
  local len = #fields
  fields[len + 1], fields[len + 2], len = 'mark', mark, len + 2
  for k = 2, #KEYS do
    if added_entries[k] then
      if k < FIRST_HASH or (k - FIRST_HASH) % 2 == 1 then
        call('ZADD', KEYS[k], '0', MARK .. mark)
        if in_head[k + 1] then
          local old = '[' .. MARK .. mark_of(k)
          call('ZREMRANGEBYLEX', KEYS[k], old, old)
        end
      end
      fields[len + 1], fields[len + 2], len = names[k], mark .. encode('>ddI4', size_of(k)), len + 2
    end
  end
  call_with('HSET', head, fields)
end

