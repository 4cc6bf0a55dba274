//! Parses a primary's reply to `INFO replication`, which lists its replicas and how far each has come.

use std::collections::HashSet;

use super::settings::info_field;
use crate::partitions::replicas::Links;

pub(super) struct Replication {
    /// The primary's replication ID, which no other primary has. Some hosted services leave it out of the reply.
    pub id: Option<String>,
    /// Whether the reply lists the server's replicas. Some hosted services hide them, whatever rights the user has.
    pub lists_replicas: bool,
    /// The primary's current offset in its replication stream. A replica that has reached this offset has all writes so
    /// far.
    pub offset: Option<u64>,
    replicas: Vec<Replica>,
}

/// One connection of a replica.
struct Replica {
    /// The replica's IP address and port. A replica that announces no port is named after the number of its line in the
    /// reply instead, so that two such replicas on one host are not taken for the same replica.
    name: String,
    /// The offset in the replication stream that the replica has acknowledged. `None` while the replica is still in its
    /// initial sync with the primary.
    offset: Option<u64>,
}

impl Replica {
    /// Parses the `fields` of the line `slaveN`, where N is `number`. Returns `None` for a client that only downloads a
    /// snapshot, such as a backup tool. That client announces no port and is not online, and it is not a replica.
    fn parse(number: &str, fields: &str) -> Option<Replica> {
        let field = |name: &str| fields.split(',').find_map(|field| field.strip_prefix(name));
        let is_online = field("state=")? == "online";
        let name = match field("port=")? {
            "0" if is_online => format!("number {number}"),
            "0" => return None,
            port => format!("{}:{port}", field("ip=")?),
        };
        let offset = field("offset=").filter(|_| is_online).and_then(|offset| offset.parse().ok());
        Some(Replica { name, offset })
    }
}

impl Replication {
    pub fn parse(info: &str) -> Replication {
        let lines = info.lines().filter_map(|line| line.strip_prefix("slave")?.split_once(':'));
        let lines: Vec<_> = lines.filter(|(_, fields)| fields.starts_with("ip=")).collect();
        let id = info_field(info, "master_replid").map(String::from);
        let has_lines = !lines.is_empty() || info_field(info, "connected_slaves") == Some("0");
        Replication {
            lists_replicas: id.is_some() && has_lines,
            id,
            offset: info_field(info, "master_repl_offset").and_then(|offset| offset.parse().ok()),
            replicas: lines.into_iter().filter_map(|(number, fields)| Replica::parse(number, fields)).collect(),
        }
    }

    pub fn links(&self) -> Links {
        let names: HashSet<_> = self.replicas.iter().map(|replica| &replica.name).collect();
        Links { open: self.replicas.len() as u32, names: names.len() as u32 }
    }

    /// Returns the names of the replica connections that have not acknowledged the replication stream up to `offset`.
    /// If the offset is unknown, all connections count as behind.
    pub fn behind(&self, offset: Option<u64>) -> Vec<&str> {
        let is_behind = |replica: &&Replica| offset.is_none() || replica.offset < offset;
        self.replicas.iter().filter(is_behind).map(|replica| &*replica.name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(info: &str) -> Replication {
        Replication::parse(&info.replace('|', "\r\n"))
    }

    #[test]
    fn each_replica_counts_once_and_a_download_not_at_all() {
        let replication = parse(
            "role:master|connected_slaves:6|slave0:ip=10.0.0.1,port=6379,state=online,offset=1,lag=50|\
            slave1:ip=10.0.0.1,port=6379,state=online,offset=9,lag=0|slave2:ip=10.0.0.2,port=6379,state=wait_bgsave|\
            slave3:ip=10.0.0.3,port=0,state=send_bulk|slave4:ip=::1,port=0,state=online,offset=9|\
            slave5:ip=::1,port=0,state=online|master_replid:abc|master_replid2:def|",
        );
        assert_eq!((replication.id.as_deref(), replication.links()), (Some("abc"), Links { open: 5, names: 4 }));
        assert_eq!(replication.behind(Some(9)), ["10.0.0.1:6379", "10.0.0.2:6379", "number 5"]);
    }

    #[test]
    fn server_that_leaves_out_its_replicas_is_noticed() {
        for (info, expected) in [
            ("role:master|connected_slaves:0|master_replid:abc|", true),
            ("role:master|connected_slaves:1|master_replid:abc|", false),
            ("role:master|master_replid:abc|", false),
            ("role:master|connected_slaves:0|", false),
            ("", false),
        ] {
            assert_eq!(parse(info).lists_replicas, expected, "{info}");
        }
    }
}
