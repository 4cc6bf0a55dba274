//! Alarms: conditions that need an operator. Each has the same name in metrics, the log, `status` and the live page.

use std::fmt;

/// A condition that needs an operator. It stays active until its cause is gone, and cannot be acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
#[repr(u8)]
pub enum Alarm {
    /// There is no disk space for a new log segment.
    DiskFull = 0,
    /// This member knows of no cluster leader.
    NoQuorum = 1,
    /// The server's certificate has expired.
    CertificateExpired = 2,
    /// The server's certificate expires within two weeks.
    CertificateExpires = 3,
    /// A server panicked on this data directory within the last day.
    Panicked = 4,
    /// A transaction has been open for more than an hour.
    OldTransaction = 5,
    /// Atomic batches are quarantined.
    BatchesQuarantined = 6,
}

impl Alarm {
    /// All variants, the most urgent first.
    pub const ALL: [Alarm; 7] = [
        Alarm::DiskFull,
        Alarm::NoQuorum,
        Alarm::CertificateExpired,
        Alarm::CertificateExpires,
        Alarm::Panicked,
        Alarm::OldTransaction,
        Alarm::BatchesQuarantined,
    ];

    /// Its name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Alarm::DiskFull => "disk_full",
            Alarm::NoQuorum => "no_quorum",
            Alarm::CertificateExpired => "certificate_expired",
            Alarm::CertificateExpires => "certificate_expires",
            Alarm::Panicked => "panicked",
            Alarm::OldTransaction => "old_transaction",
            Alarm::BatchesQuarantined => "batches_quarantined",
        }
    }

    /// A description of the condition.
    pub fn what(self) -> &'static str {
        match self {
            Alarm::DiskFull => "no disk space for a new log segment: new work is refused",
            Alarm::NoQuorum => "this member knows of no cluster leader: transactions cannot begin or commit",
            Alarm::CertificateExpired => "the server's certificate has expired: clients that verify it cannot connect",
            Alarm::CertificateExpires => "the server's certificate expires within 14 days",
            Alarm::Panicked => "a server using this data directory panicked within the last 24 hours",
            Alarm::OldTransaction => {
                "a transaction has been open for more than an hour: stores keep old versions for it"
            }
            Alarm::BatchesQuarantined => "atomic batches are quarantined: their writes stay invisible",
        }
    }

    /// The operator's next step.
    pub fn next_step(self) -> &'static str {
        match self {
            Alarm::DiskFull => "free space on the disk of the data directory; the server resumes automatically",
            Alarm::NoQuorum => {
                "`seriatim cluster status` shows unreachable members: start them, or check the network and the cluster secret"
            }
            Alarm::CertificateExpired | Alarm::CertificateExpires => {
                "renew the files of --tls-cert and --tls-key, then send the server SIGHUP"
            }
            Alarm::Panicked => {
                "report the file `panicked` in the data directory as a bug; delete it to clear the alarm at the next start"
            }
            Alarm::OldTransaction => {
                "find it with `seriatim tx ls`, and end it with `seriatim tx invalidate` if it is abandoned"
            }
            Alarm::BatchesQuarantined => {
                "list them with `seriatim batch ls --quarantined`, then use `batch retry` or `batch discard`"
            }
        }
    }
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.what())
    }
}

/// The description of any alarm. [`Alarm`] is a closed set that programs match exhaustively, so further alarms are constants
/// of this type.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct AlarmInfo {
    bit: u8,
    name: &'static str,
    what: &'static str,
    next_step: &'static str,
}

impl AlarmInfo {
    /// A write to the log, or the wait for its next segment, takes a second or more.
    pub const DISK_STALLED: AlarmInfo = AlarmInfo {
        bit: 7,
        name: "disk_stalled",
        what: "the disk hangs or is slow: writes to the log take a second or more",
        next_step: "check the disk of the data directory (`iostat -x 1`, `dmesg`); no restart is needed once it recovers",
    };

    /// The leader waits a second or more for a quorum to acknowledge an entry.
    pub const REPLICATION_STALLED: AlarmInfo = AlarmInfo {
        bit: 8,
        name: "replication_stalled",
        what: "replication hangs or is slow: commits wait a second or more for the other members",
        next_step: "`seriatim cluster status` shows which members are behind: check their disks and the network",
    };

    /// Creating a log segment fails for a reason other than disk space.
    pub const DISK_FAILING: AlarmInfo = AlarmInfo {
        bit: 9,
        name: "disk_failing",
        what: "creating a log segment fails for a reason other than disk space: new work is refused",
        next_step: "the server's log names the cause: check the disk (`dmesg`), permissions and the limit of open files",
    };

    /// The invalid list that every start of a Tephra client carries has 500 000 entries or more.
    pub const TEPHRA_INVALID_LIST: AlarmInfo = AlarmInfo {
        bit: 10,
        name: "tephra_invalid_list",
        what: "500 000 or more transactions are invalid: from 2 million, Tephra's clients cannot start transactions",
        next_step: "remove their versions from all tables, and only then use `seriatim invalid truncate --before`",
    };

    /// A registered store, or a hold, has been behind the clean bound without progress for longer than the server allows.
    pub const STORE_NOT_CLEANED: AlarmInfo = AlarmInfo {
        bit: 11,
        name: "store_not_cleaned",
        what: "a store is not being cleaned: old versions and invalid transactions pile up",
        next_step: "`seriatim store ls` names the store and its remedy; for tables, run `seriatim tables clean`",
    };

    /// The clean bound or the visibility bound has stood still for longer than the server allows.
    pub const CLEANING_HELD_BACK: AlarmInfo = AlarmInfo {
        bit: 12,
        name: "cleaning_held_back",
        what: "cleaning is held back: stores may not remove old versions or the writes of invalid transactions",
        next_step: "`seriatim invalid blocked` and `seriatim tx ls` show the transaction or batch that holds it",
    };

    /// No store is registered, and more transactions are invalid than the server allows.
    pub const INVALID_PILE_UP: AlarmInfo = AlarmInfo {
        bit: 13,
        name: "invalid_pile_up",
        what: "invalid transactions pile up: no store is registered, so none is ever forgotten",
        next_step: "register and clean every store, or remove their versions and then use `seriatim invalid truncate`",
    };

    /// A store or staged pieces take so much of a feed's tail that the next commit with writes may not fit.
    pub const TAIL_FULL: AlarmInfo = AlarmInfo {
        bit: 14,
        name: "tail_full",
        what: "the tail of a feed is full: commits with writes are refused until it has space",
        next_step: "`seriatim feed ls` shows what fills it: bring back a store that is behind, or end open transactions",
    };

    /// A store or staged pieces take half of what a feed's tail may have, or more.
    pub const TAIL_HALF_FULL: AlarmInfo = AlarmInfo {
        bit: 15,
        name: "tail_half_full",
        what: "the tail of a feed is at least half full",
        next_step: AlarmInfo::TAIL_FULL.next_step,
    };

    /// A replica of a store is behind by half of the feed's history. Where replicas may not rely on a history: the store's releases
    /// have been refused for more than 10 s.
    pub const REPLICAS_ABSENT: AlarmInfo = AlarmInfo {
        bit: 16,
        name: "replicas_absent",
        what: "replicas of a store are absent or far behind",
        next_step: "start them; if one is gone for good, use `seriatim feed set-replicas`",
    };

    /// A consumer lagged beyond its limits, and has neither started again nor been removed.
    pub const CONSUMER_DROPPED: AlarmInfo = AlarmInfo {
        bit: 17,
        name: "consumer_dropped",
        what: "a consumer of a feed was dropped",
        next_step: "`seriatim feed ls` names it: start it from a new copy, or use `seriatim feed remove-consumer`",
    };

    /// The history of a feed has passed a replica within the last hour.
    pub const REPLICA_GIVEN_UP: AlarmInfo = AlarmInfo {
        bit: 20,
        name: "replica_given_up",
        what: "the history of a feed has passed a replica of a store: if it is promoted before it has caught up, it is refused",
        next_step: "if the replica still exists, let it catch up or rebuild it; `seriatim feed ls` names the store",
    };

    /// A file of the history was found damaged within the last hour, or the files cannot be written.
    pub const HISTORY_DAMAGED: AlarmInfo = AlarmInfo {
        bit: 21,
        name: "history_damaged",
        what: "the history of a feed is damaged or cannot be written: it reaches back less far",
        next_step: "the server's log names the file: check its disk, and take a new backup of the tables",
    };

    /// This server's history lacks entries that a holder may need, or has given way to a full disk within the last hour.
    pub const HISTORY_INCOMPLETE: AlarmInfo = AlarmInfo {
        bit: 22,
        name: "history_incomplete",
        what: "this server's history of a feed is shorter than a consumer or a replica needs, or than its disk allows",
        next_step: "free disk space; a member fetches what it lacks by itself, so remove no other member meanwhile",
    };

    /// A table server cannot read a store, or finds that the store has lost data.
    pub const STORE_LOST: AlarmInfo = AlarmInfo {
        bit: 23,
        name: "store_lost",
        what: "a store is unreachable or has lost data: reads of its rows fail",
        next_step: "the live page and `seriatim tables status` name the store, the cause and the remedy",
    };

    /// The last backup of a table server's database is older than the server allows.
    pub const BACKUP_OLD: AlarmInfo = AlarmInfo {
        bit: 24,
        name: "backup_old",
        what: "the database has no recent backup",
        next_step: "check the log of the program that takes the backups, or take one with `seriatim tables backup`",
    };

    /// The volume of a table server's embedded store will soon have no room for new rows.
    pub const VOLUME_NEARLY_FULL: AlarmInfo = AlarmInfo {
        bit: 25,
        name: "volume_nearly_full",
        what: "the volume of the embedded store is nearly full",
        next_step: AlarmInfo::VOLUME_FULL.next_step,
    };

    /// That volume has only the space left that deletes need.
    pub const VOLUME_FULL: AlarmInfo = AlarmInfo {
        bit: 26,
        name: "volume_full",
        what: "the volume of the embedded store is full: new rows are refused; reads go on, and so do deletes unless \
               disk_full is raised too",
        next_step: "enlarge the volume, remove other files from it, delete rows, or drop a table",
    };

    /// Damage to the embedded store has cost rows that are not repaired, or this run has found damage within the last day.
    pub const STORE_DAMAGED: AlarmInfo = AlarmInfo {
        bit: 27,
        name: "store_damaged",
        what: "a file of the embedded store was damaged",
        next_step: "check the disk (`dmesg`); the server's log names any rows that it could not repair, and the remedy",
    };

    /// The backup that a table server keeps has failed, or is far behind.
    pub const BACKUP_FAILING: AlarmInfo = AlarmInfo {
        bit: 28,
        name: "backup_failing",
        what: "the backup that this server keeps fails, hangs or is refused: new commits are not protected",
        next_step: "the server's log names the cause and the remedy; the backup then goes on by itself",
    };

    /// A table server has found a damaged or missing file in its backup within the last day.
    pub const BACKUP_DAMAGED: AlarmInfo = AlarmInfo {
        bit: 29,
        name: "backup_damaged",
        what: "a file of the backup that this server keeps was damaged or missing",
        next_step: "check the backup's disk or bucket; `seriatim tables backups --verify` shows the moments that are left",
    };

    /// The alarms that a table server raises about any kind of store. See also [`AlarmInfo::is_of_tables`].
    pub const OF_TABLES: [AlarmInfo; 2] = [AlarmInfo::STORE_LOST, AlarmInfo::BACKUP_OLD];

    const OF_EMBEDDED_STORE: [AlarmInfo; 3] =
        [AlarmInfo::VOLUME_FULL, AlarmInfo::STORE_DAMAGED, AlarmInfo::VOLUME_NEARLY_FULL];

    const OF_KEPT_BACKUP: [AlarmInfo; 2] = [AlarmInfo::BACKUP_FAILING, AlarmInfo::BACKUP_DAMAGED];

    /// Whether only a table server raises this alarm.
    pub fn is_of_tables(self) -> bool {
        let groups: [&[AlarmInfo]; 3] =
            [&AlarmInfo::OF_TABLES, &AlarmInfo::OF_EMBEDDED_STORE, &AlarmInfo::OF_KEPT_BACKUP];
        groups.iter().any(|group| group.contains(&self))
    }

    /// Every alarm, the most urgent first.
    pub fn all() -> impl Iterator<Item = AlarmInfo> {
        [AlarmInfo::DISK_FAILING, AlarmInfo::DISK_STALLED, AlarmInfo::REPLICATION_STALLED]
            .into_iter()
            .chain(Alarm::ALL.map(AlarmInfo::from))
            .chain([AlarmInfo::STORE_LOST])
            .chain(AlarmInfo::OF_EMBEDDED_STORE)
            .chain([AlarmInfo::TAIL_FULL, AlarmInfo::TAIL_HALF_FULL, AlarmInfo::REPLICAS_ABSENT])
            .chain([AlarmInfo::REPLICA_GIVEN_UP, AlarmInfo::HISTORY_DAMAGED, AlarmInfo::HISTORY_INCOMPLETE])
            .chain(AlarmInfo::OF_KEPT_BACKUP)
            .chain([AlarmInfo::BACKUP_OLD, AlarmInfo::CONSUMER_DROPPED, AlarmInfo::TEPHRA_INVALID_LIST])
            .chain([AlarmInfo::STORE_NOT_CLEANED, AlarmInfo::CLEANING_HELD_BACK, AlarmInfo::INVALID_PILE_UP])
    }

    /// The name in metrics.
    pub fn name(self) -> &'static str {
        self.name
    }

    /// The condition, in words.
    pub fn what(self) -> &'static str {
        self.what
    }

    /// The operator's next step.
    pub fn next_step(self) -> &'static str {
        self.next_step
    }
}

impl From<Alarm> for AlarmInfo {
    fn from(alarm: Alarm) -> AlarmInfo {
        AlarmInfo { bit: alarm as u8, name: alarm.name(), what: alarm.what(), next_step: alarm.next_step() }
    }
}

impl fmt::Display for AlarmInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.what)
    }
}

/// A set of active alarms.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
pub struct Alarms(pub u64);

impl Alarms {
    /// Adds the alarm if `holds` is true.
    pub fn with(self, alarm: Alarm, holds: bool) -> Alarms {
        Alarms(self.0 | u64::from(holds) << alarm as u8)
    }

    /// True if the alarm is active.
    pub fn has(self, alarm: Alarm) -> bool {
        self.0 >> alarm as u8 & 1 == 1
    }

    /// The same set with this alarm raised or cleared.
    pub fn set(self, alarm: AlarmInfo, is_active: bool) -> Alarms {
        Alarms(self.0 & !(1 << alarm.bit) | u64::from(is_active) << alarm.bit)
    }

    /// True if the alarm is active.
    pub fn contains(self, alarm: AlarmInfo) -> bool {
        self.0 >> alarm.bit & 1 == 1
    }

    /// All active alarms that this version knows, the most urgent first.
    pub fn active(self) -> impl Iterator<Item = AlarmInfo> {
        AlarmInfo::all().filter(move |alarm| self.contains(*alarm))
    }

    /// The active alarms that are an [`Alarm`], the most urgent first. [`Alarms::active`] has the others too.
    pub fn iter(self) -> impl Iterator<Item = Alarm> {
        Alarm::ALL.into_iter().filter(move |alarm| self.has(*alarm))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_bits_and_names_are_unique() {
        for (place, alarm) in Alarm::ALL.into_iter().enumerate() {
            let alone = Alarms::default().with(alarm, true);
            assert_eq!((alarm as usize, alone.0), (place, 1 << place));
            assert_eq!(alone.iter().collect::<Vec<_>>(), [alarm]);
            assert!(Alarm::ALL[..place].iter().all(|other| other.name() != alarm.name()));
        }
        for alarm in AlarmInfo::all() {
            let alone = Alarms::default().set(alarm, true);
            assert_eq!((alone.active().collect(), alone.set(alarm, false)), (vec![alarm], Alarms(0)));
        }
        assert_eq!(Alarms(1 << 63).iter().count(), 0);
        assert_eq!(Alarms::default().with(Alarm::Panicked, false), Alarms(0));
    }
}
