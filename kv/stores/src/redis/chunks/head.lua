-- The start of the scripts read.lua, step.lua and shift.lua. It reads the head of one partition, and defines what the
-- scripts share. chunks.rs describes the keys.
--
-- KEYS has the head, then chunks of older versions in their order, then the hash and the index of chunks of rows in
-- their order. ARGV has the epoch of the directory from which the client chose these keys, the number of the chunks of
-- older versions, and the end of each of them. The arguments of the script itself start at ARGV[OWN].
--
-- A reply is empty if the partition is missing or damaged. It starts with one of the numbers below if the client must
-- do something and ask again. Otherwise it starts with the header.
local STALE, OVERFULL, TOO_FEW_CHUNKS = 1, 2, 3
local call, byte, sub, encode, decode = redis.call, string.byte, string.sub, struct.pack, struct.unpack
local head, OLDER_LEN = KEYS[1], tonumber(ARGV[2])
local OWN, FIRST_HASH = 3 + OLDER_LEN, 2 + OLDER_LEN
-- Suffixes for the ends of ranges of older versions. Appended to a row and a place, AFTER sorts behind that version.
-- Appended to a row, END sorts behind all versions of the row.
local AFTER, END = '\255', '\255\255\255\255\255\255\255\255\255'
-- A sorted set holds its mark behind this prefix, which sorts behind all rows. A hash holds its mark in the field ''.
local MARK = '\255\255\255\255\255\255\255\255\255\255\255\255\255\255\255\255\255'
-- The most arguments that one command gets. The number is even, so that pairs stay together, and it is well within the
-- size of Lua's stack.
local ARGUMENTS_MAX = 2000

-- Returns the values of the fields names[from] to names[to] of a hash, behind the value of the field ''.
local function fields_of(key, names, from, to)
  local last = math.min(to, from + ARGUMENTS_MAX - 1)
  local values = call('HMGET', key, '', unpack(names, from, last))
  for at = last + 1, to, ARGUMENTS_MAX do
    local more = call('HMGET', key, unpack(names, at, math.min(to, at + ARGUMENTS_MAX - 1)))
    for i = 1, #more do values[at - from + 1 + i] = more[i] end
  end
  return values
end

-- The head has a record for each key, in the field that is named like the end of the key.
local names = {'epoch'}
for k = 2, #KEYS do names[k] = sub(KEYS[k], #head - 3) end
names[#KEYS + 1] = 'mark'
local in_head = fields_of(head, names, 1, #names)
local header = in_head[1]
if not header then return {} end
if in_head[2] ~= ARGV[1] then return {STALE, unpack(call('HMGET', head, 'epoch', 'directory'))} end

-- Returns the mark that the head expects of KEYS[k].
local function mark_of(k)
  return sub(in_head[k + 1], 1, 16)
end

-- Whether the sorted set KEYS[k] exists, and is of the same time as the head.
local function is_intact(k)
  return call('ZSCORE', KEYS[k], MARK .. mark_of(k))
end

-- Whether `a` sorts before `b`. Lua's own comparison would follow the server's locale.
local function is_before(a, b)
  for at = 1, #b do
    local left, right = byte(a, at) or -1, byte(b, at)
    if left ~= right then return left < right end
  end
  return false
end

-- Returns the index in KEYS of the chunk of older versions in which a row with a place belongs. ARGV[k + 1] is the end
-- of the chunk KEYS[k].
local function older_chunk_of(row_and_place)
  local low, high = 2, FIRST_HASH - 1
  while low < high do
    local middle = math.floor((low + high) / 2)
    if is_before(row_and_place, ARGV[middle + 1]) then high = middle else low = middle + 1 end
  end
  return low
end

-- Whether the older versions of `row` may go on in the chunk after KEYS[k].
local function goes_on(row, k)
  return sub(ARGV[k + 1], 1, #row) == row
end

-- Compares two versions by their places, the inverted write pointers in their first 8 bytes. The result is positive if
-- `a` is older than `b`, and negative if `a` is newer.
local function age_of(a, b)
  local a_high, a_low = decode('>I4I4', a)
  local b_high, b_low = decode('>I4I4', b)
  return a_high == b_high and a_low - b_low or a_high - b_high
end

