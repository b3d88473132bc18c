//! The records of the client protocol, named as in ZooKeeper.

use crate::acl::Acl;
use crate::code::{ErrorCode, EventType, OpCode, STATE_SYNC_CONNECTED};
use crate::jute::{Decode, DecodeError, Encode, Reader, records};

/// Reserved xids of requests and replies that are not sequentially numbered.
pub mod xid {
    /// A watch event.
    pub const NOTIFICATION: i32 = -1;
    /// A heartbeat.
    pub const PING: i32 = -2;
    /// A credential.
    pub const AUTH: i32 = -4;
    /// Watches re-registered after a reconnect.
    pub const SET_WATCHES: i32 = -8;
    /// A request to replay lost replies. The response is sent out of order, once the server has
    /// read its log.
    pub const RECALL: i32 = -7001;
    /// A request to replay missed watch events. The response is also sent out of order.
    pub const CHANGES: i32 = -7002;
    /// A request to replay the lost replies of an ended session.
    pub const RECALL_ENDED: i32 = -7003;
}

records! {
    /// The header of a request.
    #[derive(Copy)]
    pub struct RequestHeader {
        /// A number chosen by the client and echoed in the reply.
        xid: i32,
        /// The opcode, not yet validated.
        op: i32,
    }

    /// The header of a reply or watch event.
    #[derive(Copy)]
    pub struct ReplyHeader {
        /// The request's xid, or one of [`xid`].
        xid: i32,
        /// The last zxid that the server had applied.
        zxid: i64,
        /// The result; a body follows only if it is [`ErrorCode::OK`].
        err: ErrorCode,
    }

    /// The metadata of a znode.
    #[derive(Copy, Default)]
    pub struct Stat: Integers {
        /// Transaction that created the znode.
        czxid: i64,
        /// Transaction that last set the data.
        mzxid: i64,
        /// Creation time, in milliseconds since the Unix epoch.
        ctime: i64,
        /// Time of the last data change, in milliseconds since the Unix epoch.
        mtime: i64,
        /// Number of changes to the data.
        version: i32,
        /// Number of changes to the list of children.
        cversion: i32,
        /// Number of changes to the ACL.
        aversion: i32,
        /// The owning session of an ephemeral znode, otherwise 0.
        ephemeral_owner: i64,
        /// Length of the data in bytes.
        data_length: i32,
        /// Number of children.
        num_children: i32,
        /// Transaction that last changed the list of children.
        pzxid: i64,
    }

    /// A credential.
    pub struct AuthPacket<'a> {
        /// Sent as 0 and ignored.
        kind: i32,
        /// The scheme, such as `digest`.
        scheme: &'a str,
        /// The credential in the format of the scheme, such as `user:password`.
        auth: Option<&'a [u8]>,
    }

    /// Creates a znode or a container.
    pub struct CreateRequest<'a> {
        /// The full path, without the sequence number in sequential modes.
        path: &'a str,
        /// The data; null differs from empty.
        data: Option<&'a [u8]>,
        /// The ACL; servers reject null.
        acl: Option<Vec<Acl<'a>>>,
        /// A [`CreateMode`](crate::CreateMode), not yet validated.
        flags: i32,
    }

    /// Creates a znode with a time to live.
    pub struct CreateTtlRequest<'a> {
        /// The full path, without the sequence number in sequential modes.
        path: &'a str,
        /// The data; null differs from empty.
        data: Option<&'a [u8]>,
        /// The ACL; servers reject null.
        acl: Option<Vec<Acl<'a>>>,
        /// A [`CreateMode`](crate::CreateMode), not yet validated.
        flags: i32,
        /// Time to live in milliseconds.
        ttl: i64,
    }

    /// The path of a created znode.
    pub struct CreateResponse<'a> {
        /// The path, with the sequence number in sequential modes.
        path: &'a str,
    }

    /// Path and stat of a created znode.
    pub struct Create2Response<'a> {
        /// The path, with the sequence number in sequential modes.
        path: &'a str,
        /// The new stat.
        stat: Stat,
    }

    /// A path and its expected version, for delete and check.
    pub struct VersionRequest<'a> {
        /// The znode.
        path: &'a str,
        /// The expected version; -1 matches any.
        version: i32,
    }

    /// A read that can set a watch: exists, getData, getChildren, getChildren2.
    pub struct WatchedRequest<'a> {
        /// The znode.
        path: &'a str,
        /// Whether to set a one-shot watch.
        watch: bool,
    }

    /// A single path, for getACL, sync, getEphemerals (as a prefix), getAllChildrenNumber,
    /// deleteContainer.
    pub struct PathRecord<'a> {
        /// The path.
        path: &'a str,
    }

    /// The protocol extensions that a server supports: the data of [`PATH`](Extensions::PATH).
    #[derive(Copy)]
    pub struct Extensions {
        /// Always 1.
        version: i32,
        /// A set of flags such as [`CONFIRMS`](Extensions::CONFIRMS).
        features: i32,
    }

    /// Requests the replies to writes that were lost when a connection of the session closed.
    ///
    /// The response body contains these replies as complete frames. A write without a reply was not
    /// executed.
    pub struct RecallRequest {
        /// A zxid that precedes all of the writes.
        after: i64,
        /// The xids of the writes.
        xids: Vec<i32>,
    }

    /// Closes a session if it is still open, and requests its lost replies to writes. The response
    /// is the same as for a [`RecallRequest`].
    pub struct RecallEndedRequest<'a> {
        /// A zxid that precedes all of the writes.
        after: i64,
        /// The xids of the writes.
        xids: Vec<i32>,
        /// The session.
        session_id: i64,
        /// The session's password.
        password: Option<&'a [u8]>,
    }

    /// Requests the events that the connection's persistent watches have missed.
    ///
    /// The response body contains these events as complete frames. The response's zxid is that of
    /// the last transaction covered.
    pub struct ChangesRequest {
        /// The last zxid up to which the client has received all events.
        after: i64,
    }

    /// Data and stat of a znode.
    pub struct GetDataResponse<'a> {
        /// The data; null differs from empty.
        data: Option<&'a [u8]>,
        /// The stat.
        stat: Stat,
    }

    /// Replaces the data of a znode.
    pub struct SetDataRequest<'a> {
        /// The znode.
        path: &'a str,
        /// The data; null differs from empty.
        data: Option<&'a [u8]>,
        /// The expected version; -1 matches any.
        version: i32,
    }

    /// A stat, returned by exists, setData and setACL.
    pub struct StatResponse {
        /// The stat.
        stat: Stat,
    }

    /// The names of the children in no particular order.
    pub struct GetChildrenResponse<'a> {
        /// Names without a slash.
        children: Vec<&'a str>,
    }

    /// The names of the children in no particular order, and the stat.
    pub struct GetChildren2Response<'a> {
        /// Names without a slash.
        children: Vec<&'a str>,
        /// The stat of the parent.
        stat: Stat,
    }

    /// ACL and stat of a znode.
    pub struct GetAclResponse<'a> {
        /// The entries in stored order.
        acl: Vec<Acl<'a>>,
        /// The stat.
        stat: Stat,
    }

    /// Replaces the ACL of a znode.
    pub struct SetAclRequest<'a> {
        /// The znode.
        path: &'a str,
        /// The ACL; servers reject null.
        acl: Option<Vec<Acl<'a>>>,
        /// The expected `aversion`; -1 matches any.
        version: i32,
    }

    /// The number of descendants.
    pub struct GetAllChildrenNumberResponse {
        /// The number of descendants, excluding the znode itself.
        total: i32,
    }

    /// The paths of the session's ephemeral znodes.
    pub struct GetEphemeralsResponse<'a> {
        /// The full paths in no particular order.
        paths: Vec<&'a str>,
    }

    /// One-shot watches to re-register after a reconnect.
    pub struct SetWatches<'a> {
        /// The last zxid that the client has seen.
        relative_zxid: i64,
        /// Paths with data watches.
        data: Vec<&'a str>,
        /// Paths with watches for creation.
        exist: Vec<&'a str>,
        /// Paths with watches on their children.
        child: Vec<&'a str>,
    }

    /// Watches of every kind to re-register after a reconnect.
    pub struct SetWatches2<'a> {
        /// The last zxid that the client has seen.
        relative_zxid: i64,
        /// Paths with data watches.
        data: Vec<&'a str>,
        /// Paths with watches for creation.
        exist: Vec<&'a str>,
        /// Paths with watches on their children.
        child: Vec<&'a str>,
        /// Paths with persistent watches.
        persistent: Vec<&'a str>,
        /// Paths with persistent recursive watches.
        persistent_recursive: Vec<&'a str>,
    }

    /// The body of addWatch, checkWatches and removeWatches: a path and an unvalidated mode or
    /// watcher type.
    pub struct WatchRequest<'a> {
        /// The znode.
        path: &'a str,
        /// An [`AddWatchMode`](crate::AddWatchMode) or a [`WatcherType`](crate::WatcherType).
        kind: i32,
    }

    /// A watch event.
    pub struct WatcherEvent<'a> {
        /// The type of the event.
        kind: EventType,
        /// Always [`STATE_SYNC_CONNECTED`].
        state: i32,
        /// The znode.
        path: &'a str,
    }

    /// A body that holds only an error code: a failed operation of a multi, or the reply to
    /// addWatch.
    pub struct ErrorResponse {
        /// The code.
        err: ErrorCode,
    }

    /// The header of each operation and result of a multi.
    pub struct MultiHeader {
        /// The opcode; -1 for an error and at the end.
        op: i32,
        /// Whether this header terminates the multi.
        done: bool,
        /// The result's error code; -1 in requests.
        err: i32,
    }

    /// A change of the ensemble's membership.
    pub struct ReconfigRequest<'a> {
        /// Servers to add, `server.N=…` separated by commas.
        joining: Option<&'a str>,
        /// Ids of servers to remove, separated by commas.
        leaving: Option<&'a str>,
        /// The complete new membership, as an alternative to `joining` and `leaving`.
        new_members: Option<&'a str>,
        /// The expected version of the configuration; -1 matches any.
        config_id: i64,
    }

    /// A step of a SASL exchange, in either direction.
    pub struct SaslToken<'a> {
        /// The mechanism's token.
        token: Option<&'a [u8]>,
    }

    /// An identity of a connection.
    pub struct ClientInfo<'a> {
        /// The scheme.
        scheme: &'a str,
        /// The user, without secrets.
        user: &'a str,
    }

    /// The identities of a connection.
    pub struct WhoAmIResponse<'a> {
        /// The identities in no particular order.
        infos: Vec<ClientInfo<'a>>,
    }
}

impl<'a> WatcherEvent<'a> {
    /// Creates an event as servers send it.
    pub fn new(kind: EventType, path: &'a str) -> Self {
        WatcherEvent {
            kind,
            state: STATE_SYNC_CONNECTED,
            path,
        }
    }
}

impl MultiHeader {
    /// The header at the end of every multi.
    pub const END: MultiHeader = MultiHeader {
        op: -1,
        done: true,
        err: -1,
    };

    /// Creates the header of an operation.
    pub fn request(op: OpCode) -> Self {
        MultiHeader {
            op: op.number(),
            done: false,
            err: -1,
        }
    }

    /// Creates the header of a result.
    pub fn result(op: OpCode, err: ErrorCode) -> Self {
        MultiHeader {
            op: op.number(),
            done: false,
            err: err.0,
        }
    }
}

/// The first frame from the client. It has no header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectRequest<'a> {
    /// Always 0.
    pub protocol_version: i32,
    /// The last zxid that the client has seen.
    pub last_zxid_seen: i64,
    /// The requested session timeout in milliseconds.
    pub timeout: i32,
    /// The session to resume; 0 for a new one.
    pub session_id: i64,
    /// The session's password, 16 bytes.
    pub password: Option<&'a [u8]>,
    /// Whether the client accepts a read-only server; `None` from clients without this field.
    pub read_only: Option<bool>,
}

impl Encode for ConnectRequest<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.protocol_version.encode(out);
        self.last_zxid_seen.encode(out);
        self.timeout.encode(out);
        self.session_id.encode(out);
        self.password.encode(out);
        if let Some(read_only) = self.read_only {
            read_only.encode(out);
        }
    }
}

impl<'a> Decode<'a> for ConnectRequest<'a> {
    const MIN_SIZE: usize = 28;
    fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(ConnectRequest {
            protocol_version: reader.read()?,
            last_zxid_seen: reader.read()?,
            timeout: reader.read()?,
            session_id: reader.read()?,
            password: reader.read()?,
            read_only: optional_flag(reader)?,
        })
    }
}

impl Extensions {
    /// The path at which `getData` returns this record. It is not a real znode: servers without
    /// extensions return `NO_NODE`.
    pub const PATH: &str = "/zookeeper/quorate";

    /// The server supports [`RecallRequest`].
    pub const RECALL: i32 = 1;

    /// The server supports [`ChangesRequest`].
    pub const CHANGES: i32 = 2;

    /// The leader confirms its leadership before it responds to a `sync`.
    pub const CONFIRMS: i32 = 4;

    /// The server supports [`RecallEndedRequest`].
    pub const RECALL_ENDED: i32 = 8;

    /// The server reports that it has consumed a one-shot watch whose event the client may not
    /// receive.
    pub const WITHHELD: i32 = 16;

    // The bit 32 is reserved, because servers of 0.9 advertise it.

    /// The server may append a [`GetDataResponse`] to the next event of a one-shot data watch, which
    /// then stays set for one more event. A client subscribes by appending this number to a
    /// `getData` or `exists` of the watched znode.
    pub const NEXT_VALUE: i32 = 64;

    /// The server reports its load at [`LOAD_PATH`](Self::LOAD_PATH).
    pub const LOAD: i32 = 256;

    /// A subscription of [`NEXT_VALUE`](Self::NEXT_VALUE) may be followed by a byte with its credit.
    /// It then lasts until the [costs](Self::value_cost) of its values have used that up.
    pub const VALUE_CREDIT: i32 = 512;

    /// The leader checks the [expected znodes](crate::expectation) of a write.
    pub const EXPECTED: i32 = 1024;

    /// The path at which `getData` returns the JSON of the four-letter word `load`, with the paths
    /// that the connection may list. It is not a real znode.
    pub const LOAD_PATH: &str = "/zookeeper/quorate/load";

    /// Returns how much [credit](Self::VALUE_CREDIT) an event with this value uses.
    pub fn value_cost(data: &[u8]) -> u8 {
        u8::try_from(1 + data.len() / 512).unwrap_or(u8::MAX)
    }
}

/// The server's reply to a [`ConnectRequest`]. It has no header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectResponse<'a> {
    /// Always 0.
    pub protocol_version: i32,
    /// The negotiated session timeout in milliseconds; 0 or less if the session has expired.
    pub timeout: i32,
    /// The session.
    pub session_id: i64,
    /// The session's password, 16 bytes.
    pub password: Option<&'a [u8]>,
    /// Whether the server is read-only; sent only to clients that sent the field.
    pub read_only: Option<bool>,
}

impl Encode for ConnectResponse<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.protocol_version.encode(out);
        self.timeout.encode(out);
        self.session_id.encode(out);
        self.password.encode(out);
        if let Some(read_only) = self.read_only {
            read_only.encode(out);
        }
    }
}

impl<'a> Decode<'a> for ConnectResponse<'a> {
    const MIN_SIZE: usize = 20;
    fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(ConnectResponse {
            protocol_version: reader.read()?,
            timeout: reader.read()?,
            session_id: reader.read()?,
            password: reader.read()?,
            read_only: optional_flag(reader)?,
        })
    }
}

/// Reads the trailing `read_only` field of both connect records, which clients before 3.4 omit.
fn optional_flag(reader: &mut Reader<'_>) -> Result<Option<bool>, DecodeError> {
    if reader.is_empty() {
        Ok(None)
    } else {
        reader.read().map(Some)
    }
}
