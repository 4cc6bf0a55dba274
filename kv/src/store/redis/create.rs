//! Creates a logged database in an empty Redis store: its partitions, and its *manifest*, which describes the database.
//!
//! On a single server, one script creates everything. In a cluster the keys are on different nodes, so the creation has
//! three phases. Each phase is durable on all replicas before the next begins, and any process that creates the
//! database can repeat it:
//!
//! 1. A *plan* is stored under the manifest's key: the manifest, the first header and the numbers of the partitions. If
//!    several processes propose plans, the first plan wins.
//! 2. The partitions of that plan are created, unless they exist.
//! 3. The plan becomes the manifest. Until then the store counts as empty. From then on, no partition is created again.

use redis::{Cmd, cmd};

use super::RedisStore;
use super::rounds::{Plan, Proof};
use super::session::Call;
use crate::store::StoreError;
use crate::store::connections::Request;
use crate::store::partitions::{
    ADD, CREATE, Header, Partition, Partitions, StoreIsDirect, confirm_creation, require_replicas,
};
use crate::store::socket::TIMEOUT;

pub(super) const MANIFEST: &str = "manifest";

/// The script that creates the manifest and all partitions on a single server. It returns the manifest that the store
/// has afterwards, or nothing if the manifest's key holds a direct database. It fails if a key of a partition exists
/// already.
///
/// A put of a direct database creates the key `rows` in the same Redis transaction as its version. The manifest needs
/// the same key, so of a racing put and creation only one succeeds. A script has no rollback, so it fails before its
/// first write if the user may not run `ZADD`.
pub(super) const MAKE: &str = "local call = redis.call \
    if call('EXISTS', KEYS[1]) == 1 then \
        local found = redis.pcall('HGET', KEYS[1], ARGV[1]) \
        return type(found) == 'string' and found \
    end \
    for i = 2, #KEYS do if call('EXISTS', KEYS[i]) == 1 then \
        return redis.error_reply('ERR the key ' .. KEYS[i] .. ' exists, although the store has no manifest') \
    end end \
    if redis.acl_check_cmd and not redis.acl_check_cmd('ZADD', KEYS[#KEYS], '0', '') then \
        return redis.error_reply('NOPERM the user may not run ZADD') \
    end \
    for i = 2, #KEYS, 3 do \
        call('HSET', KEYS[i], '', ARGV[3]) call('ZADD', KEYS[i + 1], '0', '') call('ZADD', KEYS[i + 2], '0', '') \
    end \
    call('HSET', KEYS[1], ARGV[1], ARGV[2]) \
    return ARGV[2]";

/// The script for the first and last phases of a creation in a cluster. If `ARGV[1]` is `plan`, it stores the proposed
/// plan (the future manifest, first header and partition numbers), unless a plan exists. If `ARGV[1]` is `manifest`, it
/// turns the plan into the manifest.
///
/// It returns the manifest if the store has one, otherwise the plan's manifest, header and partitions, and otherwise
/// nothing. It always writes what it returns, so that the caller can wait for the replicas to acknowledge that write.
const PLAN: &str = "local call, key = redis.call, KEYS[1] \
    local found = call('HMGET', key, 'manifest', 'plan', 'header', 'partitions') \
    local manifest = found[1] or ARGV[1] == 'manifest' and found[2] == ARGV[2] and ARGV[2] \
    if manifest then \
        call('HSET', key, 'manifest', manifest) call('HDEL', key, 'plan', 'header', 'partitions') \
        return {manifest} \
    end \
    local plan = found[2] and {found[2], found[3], found[4]} or ARGV[3] and {ARGV[2], ARGV[3], ARGV[4]} or {} \
    if plan[1] then call('HSET', key, 'plan', plan[1], 'header', plan[2], 'partitions', plan[3]) end \
    return plan";

/// The script that creates one planned partition in a cluster. It returns 1 if the partition is new, or still has the
/// plan's first header because another process has just created it. It returns 0 if the keys hold anything else.
const MAKE_ONE: &str = "local call = redis.call \
    if call('EXISTS', unpack(KEYS)) > 0 and call('HGET', KEYS[1], '') ~= ARGV[1] then return 0 end \
    if redis.acl_check_cmd and not redis.acl_check_cmd('ZADD', KEYS[2], '0', '') then \
        return redis.error_reply('NOPERM the user may not run ZADD') \
    end \
    call('HSET', KEYS[1], '', ARGV[1]) \
    if call('EXISTS', KEYS[2], KEYS[3]) == 0 then call('ZADD', KEYS[2], '0', '') call('ZADD', KEYS[3], '0', '') end \
    return 1";

/// The script that adds an empty partition to an existing logged store, unless any of the partition's keys exists. A
/// partition that has lost some of its keys stays as it is, because with new, empty keys it would look complete.
const ADD_ONE: &str = "local call = redis.call \
    if call('EXISTS', unpack(KEYS)) > 0 then return 0 end \
    call('ZADD', KEYS[2], '0', '') call('ZADD', KEYS[3], '0', '') call('HSET', KEYS[1], '', ARGV[1]) \
    return 1";

pub(super) fn add(store: &RedisStore, partition: Partition, header: Header) -> Result<(), StoreError> {
    let keys = store.keys();
    let mut add = cmd("EVAL");
    keys.add_all(add.arg(ADD_ONE).arg(3), partition).arg(header.encode());
    store.servers.run::<bool>(ADD, Request::Remove, &[Call::command(keys.slot(partition), add)])?;
    Ok(())
}

/// Builds the `EVAL` command for `script`, which must take the same keys and arguments as [`MAKE`].
pub(super) fn make(store: &RedisStore, script: &str, manifest: &[u8], partitions: &[Partition], header: Header) -> Cmd {
    let keys = store.keys();
    let mut make = cmd("EVAL");
    make.arg(script).arg(1 + 3 * partitions.len()).arg(keys.manifest());
    for partition in partitions {
        keys.add_all(&mut make, *partition);
    }
    make.arg(MANIFEST).arg(manifest).arg(header.encode());
    make
}

pub(super) fn create(
    store: &RedisStore,
    manifest: &[u8],
    partitions: &[Partition],
    header: Header,
) -> Result<Vec<u8>, StoreError> {
    let keys = store.keys();
    store.servers.check(CREATE)?;
    if keys.is_cluster {
        return create_in_cluster(store, manifest, partitions, header);
    }
    let make = make(store, MAKE, manifest, partitions, header);
    let stored: Option<Vec<u8>> = store.servers.run(CREATE, Request::Remove, &[Call::command(0, make)])?.remove(0);
    let stored = stored.ok_or_else(StoreIsDirect::refusal)?;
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
        let script = cmd("EVAL").arg(PLAN).arg(1).arg(keys.manifest()).arg(arguments).clone();
        let call = Call::command(keys.manifest_slot(), script);
        confirmed::<Vec<Vec<u8>>>(store, &[call]).map(|mut replies| replies.remove(0))
    };
    let taken = || {
        let why =
            "keys of its partitions exist, although the store has no manifest: delete them, or use another key-prefix";
        StoreError::Refused { action: CREATE, source: why.into() }
    };
    // Look whether the partitions' keys exist before reading the plan, the stored list of what to create. A concurrent
    // creator stores its plan before it creates partitions. So if keys exist now and no plan is found afterwards, the
    // keys must be leftovers.
    let exists = |&partition: &Partition| {
        Call::command(keys.slot(partition), keys.add_all(&mut cmd("EXISTS"), partition).clone())
    };
    let found: Vec<u32> = store.servers.run(CREATE, Request::Read, &Vec::from_iter(partitions.iter().map(exists)))?;
    let numbers: Vec<u8> = partitions.iter().flat_map(|partition| partition.to_be_bytes()).collect();
    let proposal = [b"plan", manifest, &header.encode(), &numbers];
    let are_keys_free = found.iter().all(|count| *count == 0);
    // If keys of partitions exist, the script gets no proposal, and only reports an existing plan or manifest.
    let decided = plan(if are_keys_free { &proposal } else { &proposal[..1] })?;
    let [manifest, header, numbers] = &decided[..] else { return decided.into_iter().next().ok_or_else(taken) };

    let make = |number: &[u8; 2]| {
        let partition = Partition::from_be_bytes(*number);
        let mut make = cmd("EVAL");
        keys.add_all(make.arg(MAKE_ONE).arg(3), partition).arg(header);
        Call::command(keys.slot(partition), make)
    };
    let (numbers, _) = numbers.as_chunks();
    let calls: Vec<_> = numbers.iter().map(make).collect();
    let are_as_planned: Vec<bool> = confirmed(store, &calls)?;
    if are_as_planned.contains(&false) {
        // A partition differs from the plan. That is no error if another process has finished the creation, and the
        // database is in use already.
        return store.manifest()?.ok_or_else(taken);
    }
    let lost = || StoreError::Doubtful { action: CREATE, source: "its keys were deleted meanwhile: repeat".into() };
    let reply = plan(&[MANIFEST.as_bytes(), manifest])?;
    let [stored] = <[_; 1]>::try_from(reply).map_err(|_| lost())?;
    Ok(stored)
}

/// Runs calls that write, and returns their replies once the writes are durable on the primaries and on all replicas.
fn confirmed<T: redis::FromRedisValue>(store: &RedisStore, calls: &[Call]) -> Result<Vec<T>, StoreError> {
    let Proof { replies, counts, .. } = store.servers.confirm(CREATE, calls, Plan::fresh(0, &|| TIMEOUT))?;
    require_replicas(counts)?;
    Ok(replies)
}
