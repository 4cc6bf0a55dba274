-- Applies one step, by the rules that the Rust type `Step` documents. It follows head.lua and change.lua. The arguments
-- from ARGV[OWN + 3] on are:
-- - the step's timeline, positions and bound, as encoding.rs lays them out;
-- - the number of all removals;
-- - the number of removals with `Reach::Below`, and a row and a place for each of them;
-- - for each chunk of rows: its numbers of puts, of overwrites and of other removals; the row of each of these; and the
--   operand of each. That is a version for a put or an overwrite, '' for an overwrite that deletes, and a place
--   followed by the reach for a removal.
--
-- After the header, the reply names the chunks that the step has left nearly empty. The "top" of a row is its newest
-- version.
local ONLY, HIDDEN, UP_TO = '0', '1', '2'
local terms, removes, belows = ARGV[OWN + 3], ARGV[OWN + 4] ~= '0', OWN + 6
local belows_end = belows + 2 * ARGV[OWN + 5]

-- Compares two big-endian numbers of `len` bytes, which start at the given offsets of the header and of the terms. It
-- works in words of 32 bits, because Lua's numbers are floats.
local function is_header_below(header_at, terms_at, len)
  for offset = 0, len - 4, 4 do
    local difference = decode('>I4', header, header_at + offset) - decode('>I4', terms, terms_at + offset)
    if difference ~= 0 then return difference < 0 end
  end
  return false
end

if sub(header, 1, 8) ~= sub(terms, 1, 8) or is_header_below(9, 9, 12) then return {header} end
local is_new, applies_no_entry = is_header_below(9, 21, 12), sub(terms, 9, 20) == sub(terms, 21, 32)
local bound = is_header_below(21, 33, 8) and sub(terms, 33, 40) or sub(header, 21, 28)
local after = sub(header, 1, 8) .. (is_new and sub(terms, 21, 32) or sub(header, 9, 20)) .. bound .. sub(header, 29)
local writes = is_new or applies_no_entry

if #KEYS == 1 or not (writes or removes) then
  if after ~= header then
    pass_if_full()
    call('HSET', head, '', after)
  end
  return {after}
end

-- First the script only reads. It checks each key that it will use, and gets the tops of all rows.
local overfull = {OVERFULL}
for k = 2, FIRST_HASH - 1 do
  if not is_intact(k) then return {} end
  if is_overfull(k) then overfull[#overfull + 1] = names[k] end
end
local groups, at, adds_values, some_set = {}, belows_end, false, OLDER_LEN > 0 and 2
for k = FIRST_HASH, #KEYS, 2 do
  local rows = at + 3
  local overwrites = rows + ARGV[at]
  local removals = overwrites + ARGV[at + 1]
  local len = removals + ARGV[at + 2] - rows
  local stored = fields_of(KEYS[k], ARGV, rows, rows + len - 1)
  if stored[1] ~= mark_of(k) then return {} end
  local may_change_index = removals < rows + len
  for i = rows, removals - 1 do
    if ARGV[i + len] == '' then
      may_change_index = true
    else
      adds_values = writes
      if not stored[i - rows + 2] then may_change_index = true end
    end
  end
  if may_change_index then
    if not is_intact(k + 1) then return {} end
    some_set = k + 1
  end
  if is_overfull(k) then overfull[#overfull + 1] = names[k] end
  groups[#groups + 1] = {k = k, rows = rows, overwrites = overwrites, removals = removals, len = len, stored = stored}
  at = rows + 2 * len
end
if #overfull > 1 then return overfull end

-- On a full server, only a step that adds the rows of new commits may be refused. A header of more than 28 bytes
-- belongs to a partition that is undoing commits. Its puts only replace garbage records, so they pass too.
if not adds_values or applies_no_entry or #header > 28 then pass_if_full() end

-- Writes the head, and returns the reply.
local function finish()
  seal({'', after})
  local reply = {after}
  for k = 2, #KEYS do
    if (added_weight[k] or 0) < 0 and select(2, size_of(k)) <= PORTION / 4 then reply[#reply + 1] = names[k] end
  end
  return reply
end

-- A step that needs no sorted set only overwrites rows that exist, each once. Most steps are like that, and they end
-- here, before Lua has built the functions below. Their only command is HSET, so no denial can stop them halfway.
if not some_set then
  for _, group in ipairs(groups) do
    local rows, len, stored = group.rows, group.len, group.stored
    local fields, bytes, version_max = {'', mark}, 0, 0
    for i = 0, len - 1 do
      local version = ARGV[rows + len + i]
      fields[2 * i + 3], fields[2 * i + 4] = ARGV[rows + i], version
      bytes = bytes + #version - #stored[i + 2]
      if #version > version_max then version_max = #version end
    end
    call_with('HSET', KEYS[group.k], fields)
    note_change(group.k, 0, bytes)
    longest[group.k] = version_max
  end
  return finish()
end

call('HSET', head, '', header)
try_commands(some_set)

-- Older versions are added with one command for each chunk, as late as possible.
local unwritten = {}

local function add_older(row, version)
  local member = row .. version
  local k = older_chunk_of(member)
  local members = unwritten[k] or {}
  local len = #members
  unwritten[k], members[len + 1], members[len + 2] = members, '0', member
  note_change(k, 1, #member)
end

local function write_older()
  if not next(unwritten) then return end
  for k = 2, FIRST_HASH - 1 do
    if unwritten[k] then call_with('ZADD', KEYS[k], unwritten[k]) end
  end
  unwritten = {}
end

-- Returns the newest older version of `row` from `from` up to `to`, which are the row with suffixes, or nil.
local function first_older(row, from, to)
  write_older()
  for k = older_chunk_of(from), FIRST_HASH - 1 do
    local member = call('ZRANGEBYLEX', KEYS[k], '[' .. from, '(' .. to, 'LIMIT', '0', '1')[1]
    if member then return sub(member, #row + 1) end
    if not goes_on(row, k) then return nil end
  end
end

-- Removes the older versions of `row` from `from` up to `to`. They are read first, to learn their weight.
local function remove_older(row, from, to)
  write_older()
  local min, max = '[' .. from, '(' .. to
  for k = older_chunk_of(from), FIRST_HASH - 1 do
    local members, bytes = call('ZRANGEBYLEX', KEYS[k], min, max), 0
    if #members > 0 then
      for i = 1, #members do bytes = bytes + #members[i] end
      call('ZREMRANGEBYLEX', KEYS[k], min, max)
      note_change(k, -#members, -bytes)
    end
    if not goes_on(row, k) then return end
  end
end

-- Puts a version, and returns the row's top afterwards.
local function put(row, top, version)
  local age = top and age_of(version, top) or 0
  if age < 0 then add_older(row, top) end
  if age <= 0 then return version end
  local row_and_place = row .. sub(version, 1, 8)
  remove_older(row, row_and_place, row_and_place .. AFTER)
  add_older(row, version)
  return top
end

-- Removes the versions that `reach` selects, relative to the version at `place`. Returns the row's top afterwards, or
-- false if no version is left.
local function remove(row, top, place, reach)
  local age, named, takes_it = age_of(place, top), row .. place, true
  if reach == HIDDEN then
    local found = age == 0 and top or age > 0 and first_older(row, named, named .. AFTER)
    if not found then return top end
    takes_it = byte(found, 9) == 0
  end
  remove_older(row, takes_it and named or named .. AFTER, reach == ONLY and named .. AFTER or row .. END)
  if not (takes_it and (age == 0 or age < 0 and reach == UP_TO)) then return top end
  local heir = reach == ONLY and first_older(row, row, row .. END)
  if not heir then return false end
  local inherited = row .. sub(heir, 1, 8)
  remove_older(row, inherited, inherited .. AFTER)
  return heir
end

-- The tops that this step has changed, by row, with false for a row that has no version left.
local tops = {}

local function top_of(group, i)
  local top = tops[ARGV[i]]
  if top == nil then return group.stored[i - group.rows + 2] end
  return top
end

-- Writes the changed tops of one chunk. Only a row that is new or gone touches the index. The row's
-- own bytes weigh twice, because they are in both keys.
local function write_tops(group)
  local k, stored, rows = group.k, group.stored, group.rows
  local fields, len, new, gone, bytes, version_max = {'', mark}, 2, {}, {}, 0, 0
  for i = rows, rows + group.len - 1 do
    local row, old = ARGV[i], stored[i - rows + 2]
    local top = tops[row]
    if top ~= nil and top ~= old then
      tops[row] = nil
      if top then
        fields[len + 1], fields[len + 2], len = row, top, len + 2
        if #top > version_max then version_max = #top end
        if old then
          bytes = bytes + #top - #old
        else
          bytes = bytes + #top + 2 * #row
          new[#new + 1] = '0'
          new[#new + 1] = row
        end
      else
        gone[#gone + 1], bytes = row, bytes - #old - 2 * #row
        call('ZREMRANGEBYLEX', KEYS[k + 1], '[' .. row, '[' .. row)
      end
    end
  end
  if len == 2 and #gone == 0 then return end
  call_with('HSET', KEYS[k], fields)
  note_change(k, #new / 2 - #gone, bytes)
  longest[k] = version_max
  if #new + #gone > 0 then
    call_with('HDEL', KEYS[k], gone)
    call_with('ZADD', KEYS[k + 1], new)
    note_change(k + 1, 0, 0)
  end
end

for _, group in ipairs(writes and groups or {}) do
  local len = group.len
  for i = group.rows, group.overwrites - 1 do tops[ARGV[i]] = put(ARGV[i], top_of(group, i), ARGV[i + len]) end
  for i = group.overwrites, group.removals - 1 do
    local row, version = ARGV[i], ARGV[i + len]
    if version == '' then remove_older(row, row, row .. END) end
    tops[row] = version ~= '' and version
  end
end
-- A removal with `Reach::Below` never takes a row's top, so its order among the other removals makes no difference.
for i = belows, belows_end - 2, 2 do remove_older(ARGV[i], ARGV[i] .. ARGV[i + 1] .. AFTER, ARGV[i] .. END) end
for _, group in ipairs(groups) do
  for i = group.removals, group.rows + group.len - 1 do
    local top, operand = top_of(group, i), ARGV[i + group.len]
    if top then tops[ARGV[i]] = remove(ARGV[i], top, sub(operand, 1, 8), sub(operand, 9)) end
  end
  write_tops(group)
end
write_older()
return finish()
