-- Answers queries. It follows head.lua. ARGV[OWN] is '1' if the script is to check all of KEYS, and not only those that
-- it reads. After that, each query has eleven arguments:
-- - the two ends of a range, or a row and an empty string;
-- - the place of the newest version to return;
-- - the page's limits of rows, of versions for each row, and of bytes;
-- - the most bytes that one version is charged. If the scan begins right at the first row, the page's size is used
--   instead, so that the first version always fits;
-- - '1' for descending order;
-- - the indexes in KEYS of the first and of the last hash that the query may read, in the query's order;
-- - '1' if the range goes on beyond that last hash.
--
-- After the header, the reply has a page for each query, in the format that queries.rs decodes.
local checked, is_damaged = {}, false

-- Returns KEYS[k], and notes if that key is lost or of another time than the head.
local function key_at(k)
  if not checked[k] then
    local is_hash = k >= FIRST_HASH and (k - FIRST_HASH) % 2 == 0
    if is_hash and call('HGET', KEYS[k], '') ~= mark_of(k) or not is_hash and not is_intact(k) then
      is_damaged = true
    end
    checked[k] = true
  end
  return KEYS[k]
end

-- Builds a page from the versions of `rows` at or below `place`. rows[i] is in the hash KEYS[hashes[i]]. `left` is the
-- page's size in bytes. Lua copies all that it fetches, so each fetch asks only for as many versions as would fit if
-- each were as large as the largest version so far.
local function page_of(rows, hashes, place, rows_max, limit, charge_max, left)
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
    local top, from = not more and call('HGET', key_at(hashes[i]), row), row .. place
    if top and age_of(top, place) >= 0 then add(top) end
    local k = top and not more and older_chunk_of(from)
    while k and not more do
      local wanted = largest == 0 and 1 or math.min(limit + 1 - count, math.floor(left / largest) + 1, 64)
      local some = call('ZRANGEBYLEX', key_at(k), '[' .. from, '(' .. row .. END, 'LIMIT', '0', wanted)
      for j = 1, #some do
        if not more then add(sub(some[j], #row + 1)) end
      end
      if #some == wanted then from = sub(some[wanted], 1, #row + 8) .. AFTER else k = goes_on(row, k) and k + 1 end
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

if ARGV[OWN] == '1' then
  for k = 2, #KEYS do key_at(k) end
end
local reply = {header}
for i = OWN + 1, #ARGV, 11 do
  local rows_max, bytes, first = tonumber(ARGV[i + 3]), tonumber(ARGV[i + 5]), tonumber(ARGV[i + 8])
  local rows, hashes, is_descending = {ARGV[i]}, {first}, ARGV[i + 7] == '1'
  if ARGV[i + 1] ~= '' then
    local len, list, from, to, stride = 0, 'ZRANGEBYLEX', ARGV[i], ARGV[i + 1], 2
    if is_descending then list, from, to, stride = 'ZREVRANGEBYLEX', to, from, -2 end
    rows = {}
    for k = first, tonumber(ARGV[i + 9]), stride do
      if len > rows_max then break end
      local some = call(list, key_at(k + 1), from, to, 'LIMIT', '0', rows_max + 1 - len)
      for j = 1, #some do rows[len + j], hashes[len + j] = some[j], k end
      len = len + #some
    end
    if len <= rows_max and ARGV[i + 10] == '1' then return {TOO_FEW_CHUNKS} end
  end
  -- The row at which the scan begins, if it begins right at a row.
  local origin = is_descending and sub(ARGV[i + 1], 2, #(rows[1] or '') + 1) or sub(ARGV[i], 2)
  local charge_max = rows[1] == origin and bytes or tonumber(ARGV[i + 6])
  reply[#reply + 1] = page_of(rows, hashes, ARGV[i + 2], rows_max, tonumber(ARGV[i + 4]), charge_max, bytes)
end
if is_damaged then return {} end
return reply
