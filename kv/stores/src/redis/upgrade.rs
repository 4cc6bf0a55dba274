//! Upgrades a Redis store from the first layout to the second. The keys of the two layouts have different names, so a
//! partition can be in both, and in a cluster both copies are in the same hash slot.
//!
//! Running programs of earlier releases do not read the manifest again, so each partition is fenced by itself: a text
//! is put before its header. No step matches such a header, and every read fails to decode it and quotes the text. A
//! partition that the store lacks or has dropped keeps that text alone, for good. Otherwise a running move could add
//! the partition in the first layout, where nobody would look for its rows.
//!
//! The manifest records [`UpgradeStage::Fenced`] durably before any partition is fenced, so the next command knows to
//! finish a store whose fencing was interrupted. The old side shows only fenced partitions, which cannot change.

use redis::{Value, cmd};

use super::RedisStore;
use super::create::confirmed;
use super::keys::Keys;
use super::manifest::{FIELD, Stored, upgrading};
use super::read::{self, FENCE};
use super::rounds::Plan;
use super::session::Call;
use crate::StoreError;
use crate::connections::Request;
use crate::partitions::convertible::{Room, Size};
use crate::partitions::{
    Answer, Confirmation, Header, Layout, Partition, Partitions, Read, Step, Upgradable, UpgradeStage, Wait,
};

const UPGRADE: &str = "upgrade its layout";
/// An estimate of the memory that a version takes more in the second layout: its flags, as the allocator rounds them.
const GROWTH_BYTES: u64 = 16;

/// The commands that an upgrade's scripts run on the manifest, and on the keys of each layout. Each command is followed
/// by sample arguments, which come after the key.
const ON_MANIFEST: &[&str] = &["HGET field", "HSET field value", "HDEL field"];
const ON_OLD_KEYS: &[&str] =
    &["UNLINK", "HGET field", "HMGET field", "HSET field value", "HDEL field", "ZSCORE member", "ZRANGEBYLEX - +"];
const ON_NEW_KEYS: &[&str] = &[
    "EXISTS",
    "HGET field",
    "HMGET field",
    "HSET field value",
    "HDEL field",
    "ZADD 0 member",
    "ZSCORE member",
    "ZRANGEBYLEX - +",
    "ZREMRANGEBYLEX - +",
];

/// The script that fails unless the user may run each command of `ARGV` on each key. A server before Redis 7 cannot be
/// asked about rights. There the script tries `UNLINK`, which only an upgrade needs, on a key that never exists.
const MAY_RUN: &str = "local function is_allowed(name, key, ...) \
        if redis.acl_check_cmd then return redis.acl_check_cmd(name, key, ...) end \
        return name ~= 'UNLINK' or redis.pcall(name, key .. '.absent') == 0 \
    end \
    for _, command in ipairs(ARGV) do \
        local words = {} \
        for word in command:gmatch('%S+') do words[#words + 1] = word end \
        for _, key in ipairs(KEYS) do \
            if not is_allowed(words[1], key, unpack(words, 2)) then \
                return redis.error_reply('NOPERM the user may not run ' .. words[1] .. ' on ' .. key .. \
                    ', which an upgrade needs') \
            end \
        end \
    end";

/// The script that drops the keys of a partition, and leaves the text `ARGV[1]` in place of its header. `UNLINK` frees
/// the memory on another thread of the server, and as the first write it lets the script run on a full server.
const DROP_ONE: &str = "redis.call('UNLINK', unpack(KEYS)) redis.call('HSET', KEYS[1], '', ARGV[1])";

/// The script that puts `ARGV[1]` before the header in the hash `KEYS[1]`, unless it is there already. The `HDEL` lets
/// it run on a full server.
const FENCE_ONE: &str = "local header = redis.call('HGET', KEYS[1], '') or '' \
    redis.call('HDEL', KEYS[1], string.rep(string.char(255), 9)) \
    redis.call('HSET', KEYS[1], '', header:sub(1, #ARGV[1]) == ARGV[1] and header or ARGV[1] .. header)";

/// The script that sets the field `ARGV[1]` of a hash to `ARGV[3]` if it equals `ARGV[2]`. It returns a list with the
/// field's value afterwards, which is empty if there is no such field. The field is written even if it stays the same,
/// because a confirmation needs a write to wait for. The `HDEL` lets the script run on a full server.
pub(super) const REPLACE_FIELD: &str = "local value = redis.call('HGET', KEYS[1], ARGV[1]) \
    if not value then return {} end \
    if value == ARGV[2] then value = ARGV[3] end \
    redis.call('HDEL', KEYS[1], string.rep(string.char(255), 9)) \
    redis.call('HSET', KEYS[1], ARGV[1], value) \
    return {value}";

fn refusal(why: &'static str) -> StoreError {
    StoreError::Refused { action: UPGRADE, source: why.into() }
}

impl RedisStore {
    fn logged_manifest(&self) -> Result<Stored, StoreError> {
        self.read_manifest()?.ok_or_else(|| refusal("it holds no logged database"))
    }

    /// Fails unless the upgrade has begun, and returns the manifest.
    fn fenced_manifest(&self) -> Result<Vec<u8>, StoreError> {
        let Stored { stage, manifest } = self.logged_manifest()?;
        if stage == UpgradeStage::NotBegun { Err(refusal("it is not fenced")) } else { Ok(manifest) }
    }

    /// Records the stage `to` if the store is at the stage `from`, and waits until the store's stage is durable.
    /// Returns that stage.
    fn advance(&self, manifest: Vec<u8>, from: UpgradeStage, to: UpgradeStage) -> Result<UpgradeStage, StoreError> {
        let old = Stored { stage: from, manifest };
        let mut replace = cmd("EVAL");
        replace.arg(REPLACE_FIELD).arg(1).arg(self.keys().manifest()).arg(FIELD);
        replace.arg(old.encode()).arg(Stored { stage: to, ..old }.encode());
        self.forget_layout();
        let call = Call::command(self.keys().manifest_slot(), replace);
        let reply: Vec<Vec<u8>> = confirmed(self, UPGRADE, &[call])?.remove(0);
        let stored = reply.first().and_then(|bytes| Stored::decode(bytes));
        let stage = stored.ok_or_else(|| refusal("its manifest was deleted meanwhile"))?.stage;
        self.note_stage(Some(stage));
        Ok(stage)
    }
}

impl Upgradable for RedisStore {
    fn stage(&self) -> Result<UpgradeStage, StoreError> {
        Ok(self.logged_manifest()?.stage)
    }

    fn room(&self, at_once: Size, all: Size) -> Result<Room, StoreError> {
        let Room { needed_bytes, free_bytes } = self.room_for(UPGRADE, at_once)?;
        // Each node of a cluster has a limit of its own.
        let free_bytes = free_bytes.filter(|_| !self.keys().is_cluster);
        Ok(Room { needed_bytes: needed_bytes + all.rows * GROWTH_BYTES, free_bytes })
    }

    fn check_rights(&self, partitions: &[Partition]) -> Result<(), StoreError> {
        let keys = self.keys();
        let mut of_manifest = cmd("EVAL");
        of_manifest.arg(MAY_RUN).arg(1).arg(keys.manifest()).arg(ON_MANIFEST);
        let mut calls = vec![Call::command(keys.manifest_slot(), of_manifest)];
        for &partition in partitions {
            for (layout, commands) in [(Layout::One, ON_OLD_KEYS), (Layout::Two, ON_NEW_KEYS)] {
                let mut eval = cmd("EVAL");
                keys.add_all(eval.arg(MAY_RUN).arg(Keys::count(layout)), layout, partition).arg(commands);
                calls.push(Call::command(keys.slot(partition), eval));
            }
        }
        self.servers.run::<Value>(UPGRADE, Request::Remove, &calls).map(drop)
    }

    fn fence(&self, partitions: &[Partition]) -> Result<(), StoreError> {
        let Stored { stage, manifest } = self.logged_manifest()?;
        if stage == UpgradeStage::Done {
            return Ok(());
        }
        self.check_rights(partitions)?;
        self.advance(manifest, UpgradeStage::NotBegun, UpgradeStage::Fenced)?;
        let fence_one = |&partition: &Partition| {
            let mut eval = cmd("EVAL");
            self.keys().add(eval.arg(FENCE_ONE).arg(1), partition, "newest").arg(FENCE);
            Call::command(self.keys().slot(partition), eval)
        };
        confirmed::<Value>(self, UPGRADE, &Vec::from_iter(partitions.iter().map(fence_one))).map(drop)
    }

    fn side(&self, layout: Layout) -> Box<dyn Partitions + '_> {
        Box::new(Side { store: self, layout })
    }

    fn drop_old(&self, partition: Partition) -> Result<(), StoreError> {
        self.fenced_manifest()?;
        let mut unlink = cmd("EVAL");
        self.keys().add_all(unlink.arg(DROP_ONE).arg(Keys::count(Layout::One)), Layout::One, partition).arg(FENCE);
        self.servers.run::<Value>(UPGRADE, Request::Remove, &[Call::command(self.keys().slot(partition), unlink)])?;
        Ok(())
    }

    fn finish(&self) -> Result<(), StoreError> {
        match self.advance(self.fenced_manifest()?, UpgradeStage::Fenced, UpgradeStage::Done)? {
            UpgradeStage::Done => Ok(()),
            _ => Err(refusal("it is not fenced")),
        }
    }
}

/// The partitions of a fenced store in one layout.
struct Side<'s> {
    store: &'s RedisStore,
    layout: Layout,
}

impl Side<'_> {
    /// The layout of a side that may be changed.
    fn writable(&self) -> Result<Layout, StoreError> {
        if self.layout == Layout::One { Err(upgrading(UPGRADE)) } else { Ok(self.layout) }
    }
}

impl Partitions for Side<'_> {
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.store.manifest()
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        self.store.check_creation()
    }

    fn create(&self, _: Layout, _: &[u8], _: &[Partition], _: Header) -> Result<Vec<u8>, StoreError> {
        Err(upgrading(UPGRADE))
    }

    fn layout(&self) -> Result<Option<Layout>, StoreError> {
        Ok(Some(self.layout))
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.store.add_in(self.writable()?, partition, header)
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        match self.layout {
            Layout::One => read::read(self.store, reads, read::header_behind_fence),
            Layout::Two => self.store.read_in(Layout::Two, reads),
        }
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        self.store.apply_in(self.writable()?, steps)
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        self.store.replace_header_in(self.writable()?, partition, old, new)
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        Ok(self.store.confirm_in(self.writable()?, partitions, Plan::fresh(replicas, wait))?.0)
    }

    fn why_unconfirmed(&self) -> Option<String> {
        self.store.why_unconfirmed()
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn syncs_slowly(&self) -> bool {
        self.store.syncs_slowly()
    }
}
