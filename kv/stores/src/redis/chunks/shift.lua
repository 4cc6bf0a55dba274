-- Moves entries from one chunk, the source, to its neighbour, the target, and changes the directory to match. It
-- follows head.lua and change.lua. KEYS has exactly these two chunks, the source first. ARGV[OWN + 3] is the operation:
--
-- - 'spill' moves the first portion of an overfull source to the chunk before it. The new directory is ARGV[OWN + 4],
--   the new end of the target, and ARGV[OWN + 5].
-- - 'split' does the same with a target that does not exist yet.
-- - 'merge' moves all of a nearly empty source to the chunk after it. The new directory is ARGV[OWN + 4].
--
-- The reply is that for a stale directory if the script has changed something. It is OVERFULL if the target cannot take
-- the entries, and the header if the source needs no change.
local operation, has_rows = ARGV[OWN + 3], OLDER_LEN == 0
local source, target = 2, has_rows and 4 or 3
-- The sorted sets that give the order of the entries. For rows, that is the index.
local source_set, target_set = has_rows and 3 or 2, #KEYS
local is_merge = operation == 'merge'

local function is_chunk_intact(k, set)
  return is_intact(set) and (not has_rows or call('HGET', KEYS[k], '') == mark_of(k))
end

if not is_chunk_intact(source, source_set) then return {} end
local entries, weight = size_of(source)
if is_merge and weight > PORTION or not is_merge and not is_overfull(source) then return {header} end
if operation == 'split' then
  if call('EXISTS', KEYS[target], KEYS[target_set]) > 0 then return {OVERFULL} end
else
  if not is_chunk_intact(target, target_set) then return {} end
  local _, target_weight = size_of(target)
  if entries > 0 and target_weight >= (is_merge and LIMIT * 3 / 4 or LIMIT / 2) then return {OVERFULL} end
end

-- A spill leaves at least one entry, and reads the first that it leaves, which gives the new end of the target.
local wanted = is_merge and entries or math.min(entries - 1, math.ceil(PORTION * entries / weight))
local members = call('ZRANGEBYLEX', KEYS[source_set], '-', '(' .. MARK, 'LIMIT', '0', wanted + 1)
if #members < (is_merge and wanted or wanted + 1) then return {} end
local scored, fields, rows, moved, bytes = {}, {'', mark}, {}, 0, 0
while moved < wanted and (is_merge or bytes + moved * ENTRY_WEIGHT < PORTION) do
  moved = moved + 1
  local member = members[moved]
  scored[2 * moved - 1], scored[2 * moved], bytes = '0', member, bytes + #member
  if has_rows then
    local top = call('HGET', KEYS[source], member)
    if not top then return {} end
    rows[moved], fields[2 * moved + 1], fields[2 * moved + 2], bytes = member, member, top, bytes + #member + #top
    longest[target] = math.max(longest[target] or 0, #top)
  end
end

local directory = ARGV[OWN + 4]
if not is_merge then
  local target_end = members[moved + 1]
  if not has_rows then
    -- Two members differ before their values begin, so the shortest text between them is a start of a row and a place.
    local last, len = members[moved], 1
    while byte(last, len) == byte(target_end, len) do len = len + 1 end
    target_end = sub(target_end, 1, len)
  end
  directory = directory .. encode('>I4', #target_end) .. target_end .. ARGV[OWN + 5]
end

-- Moving entries takes no memory on balance, and a full server may need it before it can take a removal.
try_commands(source_set)
call('HSET', head, '', header)
call_with('ZADD', KEYS[target_set], scored)
note_change(target, moved, bytes)
if has_rows then
  call_with('HSET', KEYS[target], fields)
  call_with('HDEL', KEYS[source], rows)
  note_change(target_set, 0, 0)
end
if is_merge then
  -- Redis deletes a key together with its last entry, which is the mark.
  call('ZREMRANGEBYLEX', KEYS[source_set], '-', '+')
  if has_rows then call('HDEL', KEYS[source], '') end
  call('HDEL', head, names[source], names[source_set])
else
  call('ZREMRANGEBYLEX', KEYS[source_set], '-', '(' .. members[moved + 1])
  note_change(source, -moved, -bytes)
  if has_rows then
    call('HSET', KEYS[source], '', mark)
    note_change(source_set, 0, 0)
  end
end
seal({'epoch', mark, 'directory', directory})
return {STALE, mark, directory}
