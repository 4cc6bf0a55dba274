-- The ledger of ../cells/ledger.py in Tarantool. The argument is the address to listen on.
box.cfg {
    wal_mode = 'fsync',
    checkpoint_interval = 0,
    memtx_memory = 4 * 2 ^ 30,
    -- The defaults would hold some of 1 024 callers back.
    net_msg_max = 4096,
    readahead = 2 ^ 20,
    -- By default it sends reports to its makers.
    feedback_enabled = false,
}

local accounts = box.schema.space.create('accounts')
accounts:create_index('account', { type = 'hash' })
local transfers = box.schema.space.create('transfers')
transfers:create_index('id')

function open(first, count, balance)
    box.atomic(function()
        for account = first, first + count - 1 do accounts:insert { account, balance } end
    end)
    return true
end

-- Returns an index of scriptOutcomes in ../clients/go. No other call runs between the reads and the commit.
function pay(id, payer, payee, amount)
    local has = accounts:get(payer)[2]
    if has < amount then return 1 end
    if transfers:get(id) then return 2 end
    box.begin()
    transfers:insert { id, payer, payee, amount }
    accounts:replace { payer, has - amount }
    accounts:replace { payee, accounts:get(payee)[2] + amount }
    box.commit()
    return 0
end

function balances(first, count)
    local found = {}
    for i = 1, count do found[i] = accounts:get(first + i - 1)[2] end
    return found
end

box.schema.user.grant('guest', 'execute,read,write', 'universe')
box.cfg { listen = arg[1] }
require('log').info('the ledger is ready')
