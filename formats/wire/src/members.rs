//! Messages for cluster status and membership changes.

use std::fmt;

use crate::bytes::{Reader, put_text, put_u64, put_varint};
use crate::error::DecodeError;

/// The maximum number of members that a reply names. Clusters have three or five.
pub const MEMBERS_MAX: usize = 64;

/// The maximum number of bytes that an address of a member, or the name of its rack, may take.
pub const MEMBER_TEXT_BYTES_MAX: usize = 255;

/// One member's view of its cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Members {
    /// ID of the replying member. 0 for a standalone server, whose other fields are empty.
    pub me: u64,
    /// ID of the leader, or 0 if none is known.
    pub leader: u64,
    /// The Raft term, which grows with every new leader.
    pub token: u64,
    /// This member's commit index.
    pub committed: u64,
    /// The index up to which this member has applied the log.
    pub applied: u64,
    /// The members in the order of their IDs.
    pub lines: Vec<MemberInfo>,
}

/// The status of one member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemberInfo {
    /// Its ID, never 0.
    pub id: u64,
    /// `host:port` where the other members reach it.
    pub peer: String,
    /// `host:port` where clients reach it.
    pub client: String,
    /// Its failure domain, such as a rack or zone; may be empty.
    pub rack: String,
    /// Whether it has a vote.
    pub role: MemberRole,
    /// The index up to which its log matches the leader's. 0 unless the leader replies.
    pub matched: u64,
    /// Time in ms since the leader's last message from it. `None` if there was none, or another member replies.
    pub heard_ms: Option<u64>,
}

/// Whether a member has a vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
pub enum MemberRole {
    /// It counts for the majority, and may lead.
    #[default]
    Voter,
    /// It receives the log, but does not vote until it is promoted.
    Learner,
}

impl MemberRole {
    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            MemberRole::Voter => "voter",
            MemberRole::Learner => "learner",
        }
    }
}

impl fmt::Display for MemberRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A membership change or a leadership transfer. A change that is already in effect succeeds at once, including an
/// [`Add`] of the same member, so requests can be repeated.
///
/// [`Add`]: MembersChange::Add
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MembersChange<'a> {
    /// Adds a member as a learner.
    Add {
        /// An ID that no member has or had, never 0.
        id: u64,
        /// `host:port` where the other members reach it.
        peer: &'a str,
        /// `host:port` where clients reach it.
        client: &'a str,
        /// Its failure domain, such as a rack or zone; may be empty.
        rack: &'a str,
    },
    /// Promotes a learner to a voter.
    Promote {
        /// The learner.
        id: u64,
    },
    /// Removes a member.
    Remove {
        /// The member.
        id: u64,
    },
    /// Hands leadership over.
    Transfer {
        /// The voter that is to lead.
        id: u64,
    },
}

/// The reason why a membership change was refused. Each message gives the next step.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MembersRefusal {
    /// The server is standalone.
    #[error("this server is not a cluster member: start a cluster first, then add members to it")]
    NoCluster,
    /// No member has this ID.
    #[error("no member has this ID: `seriatim cluster status` lists the members")]
    NotFound,
    /// Another member has this ID or one of the addresses, or had the ID.
    #[error(
        "another member has this ID or address, or had the ID before: choose another ID, or remove that member first"
    )]
    AlreadyThere,
    /// Another change is in progress.
    #[error("another membership change is in progress: retry when it has finished")]
    ChangeUnderWay,
    /// The member lacks too much of the log to vote or lead.
    #[error("the member is {behind} entries behind, or unreachable: retry when it has caught up")]
    NotCaughtUp {
        /// Entries of the log that it lacks.
        behind: u64,
    },
    /// The change would leave no voter.
    #[error("this member is the last voter: promote another member first")]
    LastVoter,
    /// The remaining reachable voters would not be a majority, so the cluster would become unavailable.
    #[error("no majority: only {heard} of {voters} voters would be reachable; restore the unreachable members first")]
    NoMajority {
        /// Voters after the change.
        voters: u64,
        /// Those of them that the leader can reach.
        heard: u64,
    },
    /// A learner cannot lead.
    #[error("the member is a learner: promote it first")]
    NotVoter,
    /// The ID is 0, or an address is malformed.
    #[error("invalid member: IDs start at 1, and an address is host:port of at most {MEMBER_TEXT_BYTES_MAX} bytes")]
    NoSuchAddress,
    /// The change was not committed in time, and may still take effect.
    #[error("the change timed out and may still take effect: check `seriatim cluster status` before you retry")]
    TimedOut,
}

/// True if a text is `host:port` and no longer than the address of a member may be.
pub fn is_member_address(text: &str) -> bool {
    let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
    let host_and_port = text.rsplit_once(':');
    text.len() <= MEMBER_TEXT_BYTES_MAX && host_and_port.is_some_and(|(host, port)| !host.is_empty() && is_port(port))
}

impl<'a> MembersChange<'a> {
    /// The member that it is about.
    pub fn id(&self) -> u64 {
        match *self {
            MembersChange::Add { id, .. }
            | MembersChange::Promote { id }
            | MembersChange::Remove { id }
            | MembersChange::Transfer { id } => id,
        }
    }

    /// Performs the checks that do not depend on the current membership.
    ///
    /// # Errors
    /// [`MembersRefusal::NoSuchAddress`].
    pub fn check(&self) -> Result<(), MembersRefusal> {
        let is_right = match self {
            MembersChange::Add { peer, client, rack, .. } => {
                is_member_address(peer) && is_member_address(client) && rack.len() <= MEMBER_TEXT_BYTES_MAX
            }
            _ => true,
        };
        if is_right && self.id() != 0 { Ok(()) } else { Err(MembersRefusal::NoSuchAddress) }
    }

    pub(crate) fn encode(&self, body: &mut Vec<u8>) {
        let code = match self {
            MembersChange::Add { .. } => 0,
            MembersChange::Promote { .. } => 1,
            MembersChange::Remove { .. } => 2,
            MembersChange::Transfer { .. } => 3,
        };
        body.push(code);
        put_u64(body, self.id());
        if let MembersChange::Add { peer, client, rack, .. } = self {
            [peer, client, rack].into_iter().for_each(|text| put_text(body, text));
        }
    }

    pub(crate) fn take(reader: &mut Reader<'a>) -> Result<MembersChange<'a>, DecodeError> {
        let (code, id) = (reader.u8()?, reader.u64()?);
        Ok(match code {
            0 => MembersChange::Add {
                id,
                peer: take_text(reader)?,
                client: take_text(reader)?,
                rack: take_text(reader)?,
            },
            1 => MembersChange::Promote { id },
            2 => MembersChange::Remove { id },
            3 => MembersChange::Transfer { id },
            code => return Err(DecodeError::UnknownNumber { what: "membership change", code: u64::from(code) }),
        })
    }
}

impl Members {
    /// The leader, if known.
    pub fn leading(&self) -> Option<&MemberInfo> {
        self.lines.iter().find(|line| line.id == self.leader)
    }

    pub(crate) fn encode(&self, body: &mut Vec<u8>) {
        let Members { me, leader, token, committed, applied, lines } = self;
        [me, leader].into_iter().for_each(|id| put_u64(body, *id));
        [token, committed, applied].into_iter().for_each(|number| put_varint(body, *number));
        put_varint(body, lines.len() as u64);
        for MemberInfo { id, peer, client, rack, role, matched, heard_ms } in lines {
            put_u64(body, *id);
            [peer, client, rack].into_iter().for_each(|text| put_text(body, text));
            body.push(u8::from(*role == MemberRole::Learner));
            put_varint(body, *matched);
            put_u64(body, heard_ms.unwrap_or(u64::MAX));
        }
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Members, DecodeError> {
        let (me, leader) = (reader.u64()?, reader.u64()?);
        let (token, committed, applied) = (reader.varint()?, reader.varint()?, reader.varint()?);
        let count = reader.varint()?;
        if count > MEMBERS_MAX as u64 {
            return Err(DecodeError::OutOfRange { what: "number of members", value: count });
        }
        let lines = (0..count).map(|_| MemberInfo::take(reader)).collect::<Result<_, _>>()?;
        Ok(Members { me, leader, token, committed, applied, lines })
    }
}

impl MemberInfo {
    fn take(reader: &mut Reader<'_>) -> Result<MemberInfo, DecodeError> {
        let id = reader.u64()?;
        let (peer, client, rack) = (take_text(reader)?, take_text(reader)?, take_text(reader)?);
        let role = match reader.u8()? {
            0 => MemberRole::Voter,
            1 => MemberRole::Learner,
            code => return Err(DecodeError::UnknownNumber { what: "role of a member", code: u64::from(code) }),
        };
        let (matched, heard_ms) = (reader.varint()?, Some(reader.u64()?).filter(|ms| *ms != u64::MAX));
        Ok(MemberInfo { id, peer: peer.into(), client: client.into(), rack: rack.into(), role, matched, heard_ms })
    }
}

/// Appends the answer to a change.
pub(crate) fn put_changed(body: &mut Vec<u8>, changed: Result<(), MembersRefusal>) {
    let Err(refusal) = changed else { return body.push(0) };
    match refusal {
        MembersRefusal::NoCluster => body.push(1),
        MembersRefusal::NotFound => body.push(2),
        MembersRefusal::AlreadyThere => body.push(3),
        MembersRefusal::ChangeUnderWay => body.push(4),
        MembersRefusal::NotCaughtUp { behind } => {
            body.push(5);
            put_varint(body, behind);
        }
        MembersRefusal::LastVoter => body.push(6),
        MembersRefusal::NoMajority { voters, heard } => {
            body.push(7);
            put_varint(body, voters);
            put_varint(body, heard);
        }
        MembersRefusal::NotVoter => body.push(8),
        MembersRefusal::NoSuchAddress => body.push(9),
        MembersRefusal::TimedOut => body.push(10),
    }
}

pub(crate) fn take_changed(reader: &mut Reader<'_>) -> Result<Result<(), MembersRefusal>, DecodeError> {
    Ok(Err(match reader.u8()? {
        0 => return Ok(Ok(())),
        1 => MembersRefusal::NoCluster,
        2 => MembersRefusal::NotFound,
        3 => MembersRefusal::AlreadyThere,
        4 => MembersRefusal::ChangeUnderWay,
        5 => MembersRefusal::NotCaughtUp { behind: reader.varint()? },
        6 => MembersRefusal::LastVoter,
        7 => MembersRefusal::NoMajority { voters: reader.varint()?, heard: reader.varint()? },
        8 => MembersRefusal::NotVoter,
        9 => MembersRefusal::NoSuchAddress,
        10 => MembersRefusal::TimedOut,
        code => {
            return Err(DecodeError::UnknownNumber { what: "result of a membership change", code: u64::from(code) });
        }
    }))
}

fn take_text<'a>(reader: &mut Reader<'a>) -> Result<&'a str, DecodeError> {
    let text = reader.text("address of a member")?;
    match text.len() {
        0..=MEMBER_TEXT_BYTES_MAX => Ok(text),
        bytes => Err(DecodeError::OutOfRange { what: "length of a member's address", value: bytes as u64 }),
    }
}
