//! The handshake: client identity, version negotiation and server limits.
//!
//! The leading fields of these two bodies are the same in every version. Decoders ignore trailing bytes, so later
//! versions can add fields.

use std::fmt;

use crate::bytes::{Reader, put_text, put_u64, put_varint};
use crate::constants::{BLOCK_MAX_DEFAULT, BODY_BYTES_MAX, MAGIC, VERSION};
use crate::error::DecodeError;
use crate::frame::{FrameWriter, Op};

/// A sequencer's identity: a random number that is created with the data directory and never changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, Default)]
pub struct SequencerId(pub u128);

impl fmt::Display for SequencerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A client's first request. Its `Debug` output omits the credentials.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Hello<'a> {
    /// The oldest version that the client speaks.
    pub version_min: u16,
    /// The newest version that the client speaks.
    pub version_max: u16,
    /// Chosen at random by the client, kept over its reconnects: transactions belong to it, not to the connection.
    pub session: u64,
    /// The sequencer ID that the client expects, if known. A server with another ID rejects the hello.
    pub store: Option<SequencerId>,
    /// A human-readable name, shown in transaction lists. Truncated to 64 bytes.
    pub label: &'a str,
    /// The authentication token, which determines the client's role. Empty if the server requires none.
    pub credentials: &'a [u8],
}

impl fmt::Debug for Hello<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Hello { version_min, version_max, session, store, label, credentials } = self;
        f.debug_struct("Hello")
            .field("versions", &(version_min..=version_max))
            .field("session", session)
            .field("store", store)
            .field("label", label)
            .field("credentials", &format_args!("{} bytes", credentials.len()))
            .finish()
    }
}

const FLAG_STORE: u8 = 1;
/// A flag in the optional byte behind the credentials.
const WISH_SEQUENCER: u8 = 1;
/// Another flag in that byte.
const WISH_TOKEN_NAMES: u8 = 2;
/// And another.
const WISH_LASTING_SESSION: u8 = 4;

impl<'a> Hello<'a> {
    /// A hello in this crate's version.
    pub fn new(session: u64) -> Hello<'a> {
        Hello { version_min: VERSION, version_max: VERSION, session, store: None, label: "", credentials: &[] }
    }

    /// The newest version that both sides speak.
    pub fn choose_version(&self) -> Option<u16> {
        (self.version_min..=self.version_max).contains(&VERSION).then_some(VERSION)
    }

    /// Appends the hello as a whole frame.
    pub fn encode(&self, out: &mut Vec<u8>, id: u64) {
        self.encode_before(&[], out, id);
    }

    /// As [`Hello::encode`], and asks a table server for the protocol of its sequencer. A table server that grants that
    /// replies with [`Features::VIA_TABLES`]. To any other server this is an ordinary hello.
    pub fn encode_for_sequencer(&self, out: &mut Vec<u8>, id: u64) {
        self.encode_before(&[WISH_SEQUENCER], out, id);
    }

    /// Whether the body of a hello comes from [`Hello::encode_for_sequencer`].
    pub fn asks_for_sequencer(body: &[u8]) -> bool {
        Hello::has_wish(body, WISH_SEQUENCER)
    }

    /// As [`Hello::encode`], and asks a table server to tell a follower which token has made each commit.
    pub fn encode_for_token_names(&self, out: &mut Vec<u8>, id: u64) {
        self.encode_before(&[WISH_TOKEN_NAMES], out, id);
    }

    /// Whether the body of a hello comes from [`Hello::encode_for_token_names`].
    pub fn asks_for_token_names(body: &[u8]) -> bool {
        Hello::has_wish(body, WISH_TOKEN_NAMES)
    }

    /// As [`Hello::encode`], and asks a sequencer to keep the session through a restart or a change of leader. The session's
    /// transactions then end unless the client reconnects within the grace period, so a client with open transactions has to
    /// give up a silent server within 6 s.
    pub fn encode_for_lasting_session(&self, out: &mut Vec<u8>, id: u64) {
        self.encode_before(&[WISH_LASTING_SESSION], out, id);
    }

    /// Has the wishes of both [`Hello::encode_for_sequencer`] and [`Hello::encode_for_lasting_session`].
    pub fn encode_for_sequencer_and_lasting_session(&self, out: &mut Vec<u8>, id: u64) {
        self.encode_before(&[WISH_SEQUENCER | WISH_LASTING_SESSION], out, id);
    }

    /// Whether the body of a hello has the wish of [`Hello::encode_for_lasting_session`].
    pub fn asks_for_lasting_session(body: &[u8]) -> bool {
        Hello::has_wish(body, WISH_LASTING_SESSION)
    }

    fn has_wish(body: &[u8], wish: u8) -> bool {
        let mut reader = Reader(body);
        let is_understood = Hello::take(&mut reader).is_ok_and(|hello| hello.choose_version().is_some());
        is_understood && reader.u8().is_ok_and(|wishes| wishes & wish != 0)
    }

    fn encode_before(&self, optional_fields: &[u8], out: &mut Vec<u8>, id: u64) {
        let mut frame = FrameWriter::request(out, Op::Hello, id);
        let body = frame.body();
        body.extend_from_slice(&MAGIC.to_le_bytes());
        body.extend_from_slice(&self.version_min.to_le_bytes());
        body.extend_from_slice(&self.version_max.to_le_bytes());
        put_u64(body, self.session);
        body.push(if self.store.is_some() { FLAG_STORE } else { 0 });
        if let Some(SequencerId(store)) = self.store {
            body.extend_from_slice(&store.to_le_bytes());
        }
        put_text(body, self.label);
        put_varint(body, self.credentials.len() as u64);
        body.extend_from_slice(self.credentials);
        body.extend_from_slice(optional_fields);
        frame.finish();
    }

    pub(crate) fn decode(body: &'a [u8]) -> Result<Hello<'a>, DecodeError> {
        Hello::take(&mut Reader(body))
    }

    fn take(reader: &mut Reader<'a>) -> Result<Hello<'a>, DecodeError> {
        let magic = reader.u32()?;
        if magic != MAGIC {
            return Err(DecodeError::BadMagic(magic));
        }
        let (version_min, version_max, session) = (reader.u16()?, reader.u16()?, reader.u64()?);
        // Decode the rest only if there is a common version: a later version may have another layout.
        let mut hello = Hello { version_min, version_max, session, store: None, label: "", credentials: &[] };
        if hello.choose_version().is_none() {
            return Ok(hello);
        }
        let flags = reader.u8()?;
        if flags & !FLAG_STORE != 0 {
            return Err(DecodeError::UnknownFlags { what: "hello", flags: u32::from(flags) });
        }
        if flags & FLAG_STORE != 0 {
            hello.store = Some(SequencerId(reader.u128()?));
        }
        hello.label = reader.text("label")?;
        let length = reader.varint()?;
        hello.credentials = reader.bytes(length)?;
        Ok(hello)
    }
}

/// The limits that a server announces to its clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HelloLimits {
    /// Bytes of a request's body. At most, and by default, [`BODY_BYTES_MAX`].
    pub body_bytes: u32,
    /// Change IDs in one change set, all lists together. Default 2^20.
    pub change_ids: u32,
    /// Transactions in one begin. Default [`BLOCK_MAX_DEFAULT`].
    pub block: u32,
    /// Maximum age in ms for reading through a snapshot that no open transaction holds. Default 60 s.
    pub snapshot_age_ms: u32,
    /// Time in ms for a client to reconnect before its open transactions end. Default 5 s.
    pub grace_ms: u32,
}

impl Default for HelloLimits {
    fn default() -> HelloLimits {
        HelloLimits {
            body_bytes: BODY_BYTES_MAX,
            change_ids: seriatim_types::CHANGE_IDS_MAX as u32,
            block: BLOCK_MAX_DEFAULT,
            snapshot_age_ms: 60_000,
            grace_ms: 5_000,
        }
    }
}

/// The parts of the protocol that a server supports, which a client checks at its hello. Unknown bits are kept and mean nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Features(pub u64);

impl Features {
    /// A begin may have [`FLAG_CHAINED`](crate::FLAG_CHAINED).
    pub const CHAINED_BEGIN: Features = Features(1);
    /// A begin may have [`FLAG_QUEUED`](crate::FLAG_QUEUED).
    pub const QUEUED_BEGIN: Features = Features(2);
    /// The server keeps bookmarks, and a pruning request may have [`FLAG_REGISTRY`](crate::FLAG_REGISTRY).
    pub const BOOKMARKS: Features = Features(4);
    /// A begin may have [`FLAG_REGISTERED`](crate::FLAG_REGISTERED).
    pub const REGISTERED_BEGIN: Features = Features(8);
    /// A queued begin may have [`FLAG_PRIORITY`](crate::FLAG_PRIORITY).
    pub const PRIORITY: Features = Features(16);
    /// The server answers the operations of [`feed`](crate::feed).
    pub const FEEDS: Features = Features(32);
    /// The server is a table server: it answers the operations of [`tables`](crate::tables), and not those of a sequencer.
    pub const TABLES: Features = Features(64);
    /// The server answers the requests about the history of a feed.
    pub const HISTORY: Features = Features(128);
    /// The server answers the requests about the short bound.
    pub const SHORT_BOUND: Features = Features(256);
    /// The server is a table server that speaks for its sequencer on this connection, as [`Hello::encode_for_sequencer`]
    /// has asked.
    pub const VIA_TABLES: Features = Features(512);
    /// A commit with writes may be a validating commit, with ranges.
    pub const VALIDATING_COMMIT: Features = Features(1024);
    /// A begin with priority may have [`FLAG_READS`](crate::FLAG_READS).
    pub const QUEUED_READS: Features = Features(2048);
    /// All that a sequencer has.
    pub const ALL: Features = Features(
        Features::CHAINED_BEGIN.0
            | Features::QUEUED_BEGIN.0
            | Features::BOOKMARKS.0
            | Features::REGISTERED_BEGIN.0
            | Features::PRIORITY.0
            | Features::FEEDS.0
            | Features::HISTORY.0
            | Features::SHORT_BOUND.0
            | Features::VALIDATING_COMMIT.0
            | Features::QUEUED_READS.0,
    );

    /// Whether all of `others` are supported.
    pub fn contains(self, others: Features) -> bool {
        self.0 & others.0 == others.0
    }

    /// The features in the body of a hello's reply; none if it has no such field.
    pub fn of_hello_reply(body: &[u8]) -> Features {
        let mut reader = Reader(body);
        HelloReply::take(&mut reader).and_then(|_| reader.u64()).map_or(Features::default(), Features)
    }
}

/// The server's reply to a hello.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HelloReply {
    /// The negotiated version.
    pub version: u16,
    /// The sequencer ID.
    pub store: SequencerId,
    /// ID of this run of the server; snapshots are numbered within it.
    pub boot: u64,
    /// The server's wall clock, in ms since the Unix epoch.
    pub server_time_ms: u64,
    /// The server's limits.
    pub limits: HelloLimits,
}

impl HelloReply {
    /// Appends the reply as a whole frame, for a server without [`Features`].
    pub fn encode(&self, out: &mut Vec<u8>, id: u64) {
        self.encode_with(out, id, Features::default());
    }

    /// Appends the reply as a whole frame.
    pub fn encode_with(&self, out: &mut Vec<u8>, id: u64, features: Features) {
        let mut frame = FrameWriter::reply(out, Op::Hello, id);
        let body = frame.body();
        body.extend_from_slice(&self.version.to_le_bytes());
        body.extend_from_slice(&self.store.0.to_le_bytes());
        put_u64(body, self.boot);
        put_u64(body, self.server_time_ms);
        let HelloLimits { body_bytes, change_ids, block, snapshot_age_ms, grace_ms } = self.limits;
        for limit in [body_bytes, change_ids, block, snapshot_age_ms, grace_ms] {
            body.extend_from_slice(&limit.to_le_bytes());
        }
        if features != Features::default() {
            put_u64(body, features.0);
        }
        frame.finish();
    }

    pub(crate) fn decode(body: &[u8]) -> Result<HelloReply, DecodeError> {
        HelloReply::take(&mut Reader(body))
    }

    fn take(reader: &mut Reader<'_>) -> Result<HelloReply, DecodeError> {
        Ok(HelloReply {
            version: reader.u16()?,
            store: SequencerId(reader.u128()?),
            boot: reader.u64()?,
            server_time_ms: reader.u64()?,
            limits: HelloLimits {
                body_bytes: reader.u32()?,
                change_ids: reader.u32()?,
                block: reader.u32()?,
                snapshot_age_ms: reader.u32()?,
                grace_ms: reader.u32()?,
            },
        })
    }
}
