//! Creates a database in an empty Redis store: its partitions, and its *manifest*, which describes the database.
//!
//! On a single server, one script creates everything. In a cluster the keys are on different nodes, so the creation has
//! three phases. Each phase is durable on all replicas before the next begins, and any process that creates the
//! database can repeat it:
//!
//! 1. A *plan* is stored under the manifest's key: the manifest, the first header and the numbers of the partitions. If
//!    several processes propose plans, the first plan wins.
//! 2. The partitions of that plan are created, unless they exist.
//! 3. The plan becomes the manifest. Until then the store counts as empty. From then on, no partition is created again.

use redis::cmd;

use super::RedisStore;
use super::keys::Keys;
use super::manifest::{self, FIELD, PLANNED, notice};
use super::rounds::{Plan, Proof};
use super::session::Call;
use crate::StoreError;
use crate::connections::Request;
use crate::partitions::{ADD, CREATE, Header, OldFormat, Partition, Store, confirm_creation, require_replicas};
use crate::socket::TIMEOUT;

/// The start of the scripts that create partitions. Its function `fill` creates an empty partition, whose keys begin at
/// `KEYS[at]` in the order of [`Keys::add_all`]. `chunks.rs` describes what they hold.
macro_rules! fill {
    () => {
        "local call = redis.call \
        local function fill(at, header) \
            local mark = string.rep('0', 16) \
            local member = string.rep(string.char(255), 17) .. mark \
            call('ZADD', KEYS[at + 1], '0', member) call('ZADD', KEYS[at + 2], '0', member) \
            local record = mark .. struct.pack('>ddI4', 0, 0, 0) \
            local directory = struct.pack('>BI4I4BI4I4', 0, 0, 0, 1, 0, 0) \
            call('HSET', KEYS[at + 3], '', mark) \
            call('HSET', KEYS[at], 'mark', mark, 'epoch', mark, 'directory', directory, \
                'older.0', record, 'index.0', record, 'newest.0', record) \
            call('HSET', KEYS[at], '', header) \
        end "
    };
}

/// The script that creates the manifest and all partitions on a single server. It returns the manifest that the store
/// has afterwards, or nothing if the manifest's key holds anything else. It fails if a key of a partition exists
/// already. `KEYS` has the manifest's key, and the four keys of [`Keys::add_all`] for each partition.
///
/// A script has no rollback, so it fails before its first write if the user may not run `ZADD`.
const MAKE: &str = concat!(
    fill!(),
    "if call('EXISTS', KEYS[1]) == 1 then \
        local found = redis.pcall('HGET', KEYS[1], ARGV[1]) \
        return type(found) == 'string' and found \
    end \
    for i = 2, #KEYS do if call('EXISTS', KEYS[i]) == 1 then \
        return redis.error_reply('ERR the key ' .. KEYS[i] .. ' exists, although the store has no manifest') \
    end end \
    if redis.acl_check_cmd and not redis.acl_check_cmd('ZADD', KEYS[#KEYS], '0', '') then \
        return redis.error_reply('NOPERM the user may not run ZADD') \
    end \
    for i = 2, #KEYS, 4 do fill(i, ARGV[3]) end \
    call('HSET', KEYS[1], ARGV[1], ARGV[2]) \
    return ARGV[2]"
);

/// The script for the first and last phases of a creation in a cluster. If `ARGV[2]` is `plan`, it stores the proposed
/// plan (the future manifest, first header and partition numbers), unless a plan exists. If `ARGV[2]` is `manifest`, it
/// turns the plan into the manifest. `ARGV[1]` is the notice [`PLANNED`], which takes the manifest's place beside a
/// plan.
///
/// It returns the manifest if the store has one, otherwise the plan's manifest, header and partitions, and otherwise
/// nothing. It always writes what it returns, so that the caller can wait for the replicas to acknowledge that write.
const PLAN: &str = "local call, key = redis.call, KEYS[1] \
    local found = call('HMGET', key, 'manifest', 'plan', 'header', 'partitions') \
    local manifest = found[1] ~= ARGV[1] and found[1] or ARGV[2] == 'manifest' and found[2] == ARGV[3] and ARGV[3] \
    if manifest then \
        call('HSET', key, 'manifest', manifest) call('HDEL', key, 'plan', 'header', 'partitions') \
        return {manifest} \
    end \
    local plan = found[2] and {found[2], found[3], found[4]} or ARGV[4] and {ARGV[3], ARGV[4], ARGV[5]} or {} \
    if plan[1] then call('HSET', key, 'plan', plan[1], 'header', plan[2], 'partitions', plan[3]) end \
    if plan[1] and not found[2] then call('HSET', key, 'manifest', ARGV[1]) end \
    return plan";

/// The script that creates one planned partition in a cluster. It returns 1 if the partition is new, or still has the
/// plan's first header because another process has just created it. It returns 0 if the keys hold anything else. If it
/// returns 1 it has written, so that the caller can wait for the replicas.
const MAKE_ONE: &str = concat!(
    fill!(),
    "if call('HGET', KEYS[1], '') == ARGV[1] then call('HSET', KEYS[1], '', ARGV[1]) return 1 end \
    if call('EXISTS', unpack(KEYS)) > 0 then return 0 end \
    for _, command in ipairs({'ZADD', 'HSET'}) do \
        if redis.acl_check_cmd and not redis.acl_check_cmd(command, KEYS[1], '0', '') then \
            return redis.error_reply('NOPERM the user may not run ' .. command) \
        end \
    end \
    fill(1, ARGV[1]) \
    return 1"
);

/// The script that adds an empty partition to an existing store, unless any of the partition's keys exists. A
/// partition that has lost some of its keys stays as it is, because with new, empty keys it would look complete.
const ADD_ONE: &str =
    concat!(fill!(), "if call('EXISTS', unpack(KEYS)) > 0 then return 0 end fill(1, ARGV[1]) return 1");

/// The script that deletes all `KEYS`, which begin with those of an empty partition, and creates that partition with
/// the header `ARGV[1]`. It does nothing unless the first key still has the header `ARGV[2]` and the mark `ARGV[3]`,
/// where an empty text stands for none.
pub(super) const REPLACE_ONE: &str = concat!(
    fill!(),
    "local found = call('HMGET', KEYS[1], '', 'mark') \
    if (found[1] or '') ~= ARGV[2] or (found[2] or '') ~= ARGV[3] then return 0 end \
    for _, key in ipairs(KEYS) do call('UNLINK', key) end \
    fill(1, ARGV[1]) \
    return 1"
);

pub(super) fn add(store: &RedisStore, partition: Partition, header: Header) -> Result<(), StoreError> {
    let keys = store.keys();
    let mut add = cmd("EVAL");
    keys.add_all(add.arg(ADD_ONE).arg(Keys::COUNT), partition).arg(header.encode());
    store.servers.run::<bool>(ADD, Request::Remove, &[Call::command(keys.slot(partition), add)])?;
    Ok(())
}

pub(super) fn create(
    store: &RedisStore,
    manifest: &[u8],
    partitions: &[Partition],
    header: Header,
) -> Result<Vec<u8>, StoreError> {
    let keys = store.keys();
    if keys.is_cluster {
        return create_in_cluster(store, manifest, partitions, header);
    }
    let mut make = cmd("EVAL");
    make.arg(MAKE).arg(1 + Keys::COUNT * partitions.len()).arg(keys.manifest());
    for partition in partitions {
        keys.add_all(&mut make, *partition);
    }
    make.arg(FIELD).arg(manifest::encode(manifest)).arg(header.encode());
    let field: Option<Vec<u8>> = store.servers.run(CREATE, Request::Remove, &[Call::command(0, make)])?.remove(0);
    let stored = manifest::decode(CREATE, &field.unwrap_or_default())?.ok_or_else(|| OldFormat::refusal(CREATE))?;
    confirm_creation(store, partitions)?;
    Ok(stored)
}

fn create_in_cluster(
    store: &RedisStore,
    manifest: &[u8],
    partitions: &[Partition],
    header: Header,
) -> Result<Vec<u8>, StoreError> {
    let keys = store.keys();
    let plan = |arguments: &[&[u8]]| {
        let script = cmd("EVAL").arg(PLAN).arg(1).arg(keys.manifest()).arg(notice(PLANNED)).arg(arguments).clone();
        let call = Call::command(keys.manifest_slot(), script);
        confirmed::<Vec<Vec<u8>>>(store, CREATE, &[call]).map(|mut replies| replies.remove(0))
    };
    let taken = || {
        let why = "keys of its partitions exist, although the store has no manifest: use another key-prefix, or run \
                   `seriatim tables rebuild` if their database is still needed";
        StoreError::refused(CREATE, why)
    };
    // Look whether the partitions' keys exist before reading the plan, the stored list of what to create. A concurrent
    // creator stores its plan before it creates partitions. So if keys exist now and no plan is found afterwards, the
    // keys must be leftovers.
    let exists = |&partition: &Partition| {
        Call::command(keys.slot(partition), keys.add_all(&mut cmd("EXISTS"), partition).clone())
    };
    let found: Vec<u32> = store.servers.run(CREATE, Request::Read, &Vec::from_iter(partitions.iter().map(exists)))?;
    let numbers: Vec<u8> = partitions.iter().flat_map(|partition| partition.to_be_bytes()).collect();
    let (proposed, first_header) = (manifest::encode(manifest), header.encode());
    let proposal: [&[u8]; 4] = [b"plan", &proposed, &first_header, &numbers];
    let are_keys_free = found.iter().all(|count| *count == 0);
    // If keys of partitions exist, the script gets no proposal, and only reports an existing plan or manifest.
    let decided = plan(if are_keys_free { &proposal } else { &proposal[..1] })?;
    let stored = manifest::decode(CREATE, decided.first().ok_or_else(taken)?)?.ok_or_else(taken)?;
    // The plan may be that of another process.
    let [planned, header, numbers] = &decided[..] else { return Ok(stored) };

    let make = |number: &[u8; 2]| {
        let partition = Partition::from_be_bytes(*number);
        let mut make = cmd("EVAL");
        keys.add_all(make.arg(MAKE_ONE).arg(Keys::COUNT), partition).arg(header);
        Call::command(keys.slot(partition), make)
    };
    let (numbers, _) = numbers.as_chunks();
    let calls: Vec<_> = numbers.iter().map(make).collect();
    let are_as_planned: Vec<bool> = confirmed(store, CREATE, &calls)?;
    if are_as_planned.contains(&false) {
        // A partition differs from the plan. That is no error if another process has finished the creation, and the
        // database is in use already.
        return store.manifest()?.ok_or_else(taken);
    }
    let lost = || StoreError::doubtful(CREATE, "its keys were deleted meanwhile: repeat");
    let reply = plan(&[b"manifest".as_slice(), planned.as_slice()])?;
    let [stored] = <[_; 1]>::try_from(reply).map_err(|_| lost())?;
    manifest::decode(CREATE, &stored)?.ok_or_else(lost)
}

/// Runs calls that write, and returns their replies once the writes are durable on the primaries and on all replicas.
pub(super) fn confirmed<T: redis::FromRedisValue>(
    store: &RedisStore,
    action: &'static str,
    calls: &[Call],
) -> Result<Vec<T>, StoreError> {
    let Proof { replies, counts, .. } = store.servers.confirm(action, calls, Plan::fresh(0, &|| TIMEOUT))?;
    require_replicas(counts).map_err(|error| match error {
        StoreError::Doubtful { source, .. } => StoreError::doubtful(action, source),
        other => other,
    })?;
    Ok(replies)
}
