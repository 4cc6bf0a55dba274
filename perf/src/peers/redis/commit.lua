local start = tonumber(ARGV[1])
for _, committed in ipairs(redis.call('MGET', unpack(KEYS, 2))) do
    if committed and tonumber(committed) > start then return 0 end
end
local now = string.format('%d', redis.call('INCR', KEYS[1]))
local writes = {}
for index = 2, #KEYS do
    writes[#writes + 1] = KEYS[index]
    writes[#writes + 1] = now
end
redis.call('MSET', unpack(writes))
return tonumber(now)
