//! Makes an empty Redis store logged.
//!
//! One server does that in one script. A cluster takes three steps, each of which is confirmed on all replicas before the next, and
//! can be repeated by any creator:
//!
//! 1. The manifest's key takes a *plan*: the manifest, the first header and the partitions. The first plan decides.
//! 2. The partitions of that plan are made, unless they exist.
//! 3. The plan becomes the manifest. Until then the store counts as empty; from then on no partition is made again.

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

/// Returns the manifest, or nothing if one of the keys is taken. A direct put creates `rows` in the transaction of its version, so
/// only one of the two succeeds. A command that is denied must be so before the first write.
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

/// Step 1 if `ARGV[1]` is `plan`, and step 3 if it is `manifest`. Returns the manifest; or the plan's manifest, header and partitions;
/// or nothing if there is neither and no plan is given. It writes what it returns, so that there is something to confirm.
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

/// Step 2. Returns whether the partition is new, or as another creator of this plan has made it.
const MAKE_ONE: &str = "local call = redis.call \
    if call('EXISTS', unpack(KEYS)) > 0 and call('HGET', KEYS[1], '') ~= ARGV[1] then return 0 end \
    if redis.acl_check_cmd and not redis.acl_check_cmd('ZADD', KEYS[2], '0', '') then \
        return redis.error_reply('NOPERM the user may not run ZADD') \
    end \
    call('HSET', KEYS[1], '', ARGV[1]) \
    if call('EXISTS', KEYS[2], KEYS[3]) == 0 then call('ZADD', KEYS[2], '0', '') call('ZADD', KEYS[3], '0', '') end \
    return 1";

/// A further partition. One that has lost some of its keys stays as it is: with new ones it would look whole.
const ADD_ONE: &str = "local call = redis.call \
    if call('EXISTS', unpack(KEYS)) > 0 then return 0 end \
    call('ZADD', KEYS[2], '0', '') call('ZADD', KEYS[3], '0', '') call('HSET', KEYS[1], '', ARGV[1]) \
    return 1";

pub(super) fn add(store: &RedisStore, partition: Partition, header: Header) -> Result<(), StoreError> {
    let (keys, mut add) = (store.keys(), cmd("EVAL"));
    keys.add_all(add.arg(ADD_ONE).arg(3), partition).arg(header.encode());
    store.servers.run::<bool>(ADD, Request::Remove, &[Call::command(keys.slot(partition), add)]).map(drop)
}

/// The call of a script with the keys and arguments of [`MAKE`].
pub(super) fn make(store: &RedisStore, script: &str, manifest: &[u8], partitions: &[Partition], header: Header) -> Cmd {
    let (keys, mut make) = (store.keys(), cmd("EVAL"));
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
    confirm_creation(store, partitions).map(|()| stored)
}

fn create_in_cluster(
    store: &RedisStore,
    manifest: &[u8],
    partitions: &[Partition],
    header: Header,
) -> Result<Vec<u8>, StoreError> {
    let (keys, servers) = (store.keys(), &store.servers);
    let plan = |arguments: &[&[u8]]| {
        let call = Call::command(
            keys.manifest_slot(),
            cmd("EVAL").arg(PLAN).arg(1).arg(keys.manifest()).arg(arguments).clone(),
        );
        confirmed::<Vec<Vec<u8>>>(store, &[call]).map(|mut replies| replies.remove(0))
    };
    let taken = || {
        let why =
            "keys of its partitions exist, although the store has no manifest: delete them, or use another key-prefix";
        StoreError::Refused { action: CREATE, source: why.into() }
    };
    // The partitions come before the plan, since another creator makes them after it.
    let exists = |&partition: &Partition| {
        Call::command(keys.slot(partition), keys.add_all(&mut cmd("EXISTS"), partition).clone())
    };
    let found: Vec<u32> = servers.run(CREATE, Request::Read, &Vec::from_iter(partitions.iter().map(exists)))?;
    let numbers: Vec<u8> = partitions.iter().flat_map(|partition| partition.to_be_bytes()).collect();
    let proposal = [b"plan", manifest, &header.encode(), &numbers];
    let decided = plan(&proposal[..if found.iter().all(|count| *count == 0) { 4 } else { 1 }])?;
    let [manifest, header, numbers] = &decided[..] else { return decided.into_iter().next().ok_or_else(taken) };

    let make = |number: &[u8; 2]| {
        let (partition, mut make) = (Partition::from_be_bytes(*number), cmd("EVAL"));
        keys.add_all(make.arg(MAKE_ONE).arg(3), partition).arg(header);
        Call::command(keys.slot(partition), make)
    };
    if confirmed::<bool>(store, &Vec::from_iter(numbers.as_chunks().0.iter().map(make)))?.contains(&false) {
        // Another creator may have finished, and its database may be in use.
        return store.manifest()?.ok_or_else(taken);
    }
    let lost = || StoreError::Doubtful { action: CREATE, source: "its keys were deleted meanwhile: repeat".into() };
    <[_; 1]>::try_from(plan(&[MANIFEST.as_bytes(), manifest])?).map(|[manifest]| manifest).map_err(|_| lost())
}

fn confirmed<T: redis::FromRedisValue>(store: &RedisStore, calls: &[Call]) -> Result<Vec<T>, StoreError> {
    let Proof { replies, counts, .. } = store.servers.confirm(CREATE, calls, Plan::fresh(0, &|| TIMEOUT))?;
    require_replicas(counts).map(|()| replies)
}
