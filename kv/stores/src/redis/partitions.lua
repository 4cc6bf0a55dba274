-- Runs one request on one partition of a logged database. ARGV[1] names the operation. partitions.rs describes the
-- three keys. The reply is empty if a key is missing or stale. Otherwise it has the partition's header, followed for a
-- read by one page for each query.
--
-- A stored version is a "place", one byte that is 0 for a tombstone, and the value. The place is the inverted write
-- pointer in 8 bytes, so newer versions sort first. The "top" of a row is its newest version.
local newest, older, index = KEYS[1], KEYS[2], KEYS[3]
local call, byte, sub, decode = redis.call, string.byte, string.sub, struct.unpack
local ONLY, HIDDEN, UP_TO = '0', '1', '2'
-- Suffixes for the ends of ranges in the set `older`. Appended to a row and a place, AFTER sorts behind that version.
-- Appended to a row, END sorts behind all versions of the row.
local AFTER, END = '\255', '\255\255\255\255\255\255\255\255\255'

-- The prefix of the mark, a member that all three keys must share to be of the same time. The prefix sorts behind all
-- rows, so that scans never meet the mark.
local MARK = '\255\255\255\255\255\255\255\255\255\255\255\255\255\255\255\255\255'
-- The most arguments that one command gets. The number is even, so that pairs stay together, and it is well within the
-- size of Lua's stack.
local ARGUMENTS_MAX = 2000

local first = call('HMGET', newest, '', AFTER)
local header, mark = first[1], first[2] or ''
if not (header and call('ZSCORE', older, mark) and call('ZSCORE', index, mark)) then return {} end
if ARGV[1] == 'read' and #ARGV == 1 then return {header} end

-- Compares two big-endian numbers of `len` bytes, which start at the given offsets of `a` and `b`. The result is
-- negative, zero or positive. It works in words of 32 bits, because Lua's numbers are floats, and Lua compares strings
-- by the server's locale.
local function compare(a, a_at, b, b_at, len)
  for offset = 0, len - 4, 4 do
    local difference = decode('>I4', a, a_at + offset) - decode('>I4', b, b_at + offset)
    if difference ~= 0 then return difference end
  end
  return 0
end

-- Compares two versions by their first 8 bytes, the inverted write pointers. The result is positive if `a` is older
-- than `b`, and negative if `a` is newer.
local function age_of(a, b)
  local a_high, a_low = decode('>I4I4', a)
  local b_high, b_low = decode('>I4I4', b)
  return a_high == b_high and a_low - b_low or a_high - b_high
end

local function remove_older(row_and_place)
  call('ZREMRANGEBYLEX', older, '[' .. row_and_place, '(' .. row_and_place .. AFTER)
end

local function call_with(command, key, arguments, len)
  for at = 1, len, ARGUMENTS_MAX do
    call(command, key, unpack(arguments, at, math.min(at + ARGUMENTS_MAX - 1, len)))
  end
end

-- Returns a table from rows to their newest versions, with false for a row that has no version. The rows are every
-- `stride`-th argument from ARGV[from] to ARGV[to].
local function tops_of(from, to, stride)
  local tops, rows, len = {}, {}, 0
  for i = from, to, stride do
    len = len + 1
    rows[len] = ARGV[i]
    if len == ARGUMENTS_MAX or i + stride > to then
      local found = call('HMGET', newest, unpack(rows, 1, len))
      for j = 1, len do tops[rows[j]] = found[j] end
      len = 0
    end
  end
  return tops
end

-- Writes the pairs of a row and a version from ARGV[from] to ARGV[to], and stores `after` as the header. The writes are
-- collected into one command for each key. ZADD runs first, so that nothing has changed yet if the server refuses that
-- command.
local function put_all(from, to, after)
  local tops, fields, olds, news = tops_of(from, to, 2), {'', after}, {'0', mark}, {}
  local fields_len, olds_len, news_len = 2, 2, 0
  for i = from, to, 2 do
    local row, version = ARGV[i], ARGV[i + 1]
    local top = tops[row]
    local age = top and age_of(version, top) or 0
    if not top then
      news[news_len + 1], news[news_len + 2], news_len = '0', row, news_len + 2
    elseif age > 0 then
      call_with('ZADD', older, olds, olds_len)
      remove_older(row .. sub(version, 1, 8))
      olds[1], olds[2], olds_len = '0', row .. version, 2
    elseif age < 0 then
      olds[olds_len + 1], olds[olds_len + 2], olds_len = '0', row .. top, olds_len + 2
    end
    if age <= 0 then
      tops[row], fields[fields_len + 1], fields[fields_len + 2], fields_len = version, row, version, fields_len + 2
    end
  end
  call_with('ZADD', older, olds, olds_len)
  call_with('ZADD', index, news, news_len)
  call_with('HSET', newest, fields, fields_len)
end

-- Removes the versions of a row that `reach` selects, relative to the version at `place`. If only the newest version
-- goes, the next older version moves into the hash `newest`. If none is left, the row leaves the index.
local function remove(tops, row, place, reach)
  local top = tops[row]
  if not top then return end
  local age, at, takes_it = age_of(place, top), row .. place, true
  if reach == HIDDEN then
    local found = age > 0 and call('ZRANGEBYLEX', older, '[' .. at, '(' .. at .. AFTER)[1]
    if age ~= 0 and not found then return end
    takes_it = (found and byte(found, #row + 9) or byte(top, 9)) == 0
  end
  call('ZREMRANGEBYLEX', older, '[' .. at .. (takes_it and '' or AFTER),
    '(' .. (reach == ONLY and at .. AFTER or row .. END))
  if takes_it and (age == 0 or age < 0 and reach == UP_TO) then
    local heir = reach == ONLY and call('ZRANGEBYLEX', older, '[' .. row, '(' .. row .. END, 'LIMIT', '0', '1')[1]
    if heir then
      tops[row] = sub(heir, #row + 1)
      call('HSET', newest, row, tops[row])
      remove_older(sub(heir, 1, #row + 8))
    else
      tops[row] = false
      call('HDEL', newest, row)
      call('ZREMRANGEBYLEX', index, '[' .. row, '[' .. row)
    end
  end
end

-- Lets the rest of the script run on a server that is out of memory. Redis refuses a script only at its first write,
-- and only if that write can add data. This removal of an empty range cannot add data.
local function pass_if_full()
  call('ZREMRANGEBYLEX', older, '+', '-')
end

-- Applies one step, by the rules that the Rust type `Step` documents. The arguments from ARGV[2] on are:
-- - the step's timeline, positions and bound, as encoding.rs lays them out;
-- - a new mark, or an empty string;
-- - the number of puts, and the number of ranges;
-- - a row and a version for each put;
-- - the two ends of each range of older versions to remove;
-- - a row, a place and a reach for each other removal.
local function step()
  local terms, ranges = ARGV[2], 6 + 2 * ARGV[4]
  local removals = ranges + 2 * ARGV[5]
  if sub(header, 1, 8) ~= sub(terms, 1, 8) or compare(header, 9, terms, 9, 12) < 0 then return {header} end
  local is_new = compare(header, 9, terms, 21, 12) < 0
  local bound = compare(header, 21, terms, 33, 8) < 0 and sub(terms, 33, 40) or sub(header, 21, 28)
  local after = sub(header, 1, 8) .. (is_new and sub(terms, 21, 32) or sub(header, 9, 20)) .. bound .. sub(header, 29)
  local applies_no_entry = sub(terms, 9, 20) == sub(terms, 21, 32)
  local puts, removes = (is_new or applies_no_entry) and ranges > 6, ranges <= #ARGV
  if not (puts or removes) and after == header then return {header} end
  -- On a full server, only a step that adds the rows of new commits may be refused. A header of more than 28 bytes
  -- belongs to a partition that is undoing commits. Its puts only replace garbage records, so they pass too.
  if not puts or applies_no_entry or #header > 28 then pass_if_full() end
  if puts or removes then
    -- A script has no rollback, so a command must not be denied halfway. Each command that writes therefore runs once
    -- without effect, before anything changes. ZADD needs no such trial, because it makes the first change.
    call('HSET', newest, '', header)
    if puts then pass_if_full() end
    if removes then
      call('HDEL', newest, END)
      call('ZRANGEBYLEX', older, '+', '-')
    end
    if ARGV[3] ~= '' and MARK .. ARGV[3] ~= mark then
      local old = '[' .. mark
      mark = MARK .. ARGV[3]
      for i = 2, 3 do
        call('ZADD', KEYS[i], '0', mark)
        call('ZREMRANGEBYLEX', KEYS[i], old, old)
      end
      call('HSET', newest, AFTER, mark)
    end
  end
  if puts then put_all(6, ranges - 2, after) else call('HSET', newest, '', after) end
  for i = ranges, removals - 2, 2 do call('ZREMRANGEBYLEX', older, ARGV[i], ARGV[i + 1]) end
  local tops = tops_of(removals, #ARGV, 3)
  for i = removals, #ARGV, 3 do remove(tops, ARGV[i], ARGV[i + 1], ARGV[i + 2]) end
  return {after}
end

-- Builds a page from the versions of `rows` at or below `place`, in the format that scan.rs decodes. `left` is the
-- page's size in bytes. Lua copies all that it fetches, so each fetch asks only for as many versions as would fit if
-- each were as large as the largest version so far.
local function page_of(rows, place, rows_max, limit, charge_max, left)
  local page, len, largest, row, count, more = {''}, 1, 0
  local function add(version)
    local size = math.min(#row + #version, charge_max)
    largest, more = math.max(largest, size), count == limit or size > left
    if not more then
      count, left = count + 1, left - size
      page[len + 1], page[len + 2], page[len + 2 + count] = row, 0, version
    end
  end
  for i = 1, #rows do
    row, count, more = rows[i], 0, i > rows_max
    local top, from = not more and call('HGET', newest, row), '[' .. row .. place
    if top and age_of(top, place) >= 0 then add(top) end
    while top and not more do
      local wanted = largest == 0 and 1 or math.min(limit + 1 - count, math.floor(left / largest) + 1, 64)
      local some = call('ZRANGEBYLEX', older, from, '(' .. row .. END, 'LIMIT', '0', wanted)
      for j = 1, #some do
        if not more then add(sub(some[j], #row + 1)) end
      end
      if #some < wanted then break end
      from = '[' .. sub(some[wanted], 1, #row + 8) .. AFTER
    end
    if count > 0 then
      page[len + 2], len = more and -count or count, len + 2 + count
    elseif more then
      page[1] = row
      break
    end
  end
  return page
end

-- Answers queries. From ARGV[2] on, each query has eight arguments:
-- - the two ends of a range, or a row and an empty string;
-- - the place of the newest version to return;
-- - the page's limits of rows, of versions for each row, and of bytes;
-- - the most bytes that one version is charged. If the scan begins right at the first row, the page's size is used
--   instead, so that the first version always fits;
-- - '1' for descending order.
local function read()
  local reply = {header}
  for i = 2, #ARGV, 8 do
    local rows_max = tonumber(ARGV[i + 3])
    local rows, begins_at_first
    if ARGV[i + 7] == '1' then
      rows = call('ZREVRANGEBYLEX', index, ARGV[i + 1], ARGV[i], 'LIMIT', '0', rows_max + 1)
      begins_at_first = rows[1] and rows[1] == sub(ARGV[i + 1], 2, #rows[1] + 1)
    else
      rows = ARGV[i + 1] == '' and {ARGV[i]}
        or call('ZRANGEBYLEX', index, ARGV[i], ARGV[i + 1], 'LIMIT', '0', rows_max + 1)
      begins_at_first = rows[1] == sub(ARGV[i], 2)
    end
    local charge_max = tonumber(begins_at_first and ARGV[i + 5] or ARGV[i + 6])
    reply[#reply + 1] = page_of(rows, ARGV[i + 2], rows_max, tonumber(ARGV[i + 4]), charge_max, tonumber(ARGV[i + 5]))
  end
  return reply
end

if ARGV[1] == 'read' then return read() end
if ARGV[1] == 'step' then return step() end

-- The remaining operation replaces the header with ARGV[3] if it equals ARGV[2]. The header is written even if it stays
-- the same, because a confirmation needs a write to wait for.
if header == ARGV[2] then header = ARGV[3] end
pass_if_full()
call('HSET', newest, '', header)
return {header}
