//! Client connections, as words and commands report them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_proto::OpCode;

use crate::pipeline::{Connection, Service};

/// Returns all connections, in the order in which they were accepted.
pub(super) fn all_connections(service: &Service) -> Vec<Arc<Connection>> {
    let mut all = service.connections.all();
    all.sort_by_key(|connection| connection.id());
    all
}

/// The packet counts of a connection.
pub(super) struct Packets {
    /// Outstanding requests.
    pub(super) queued: u64,
    pub(super) received: u64,
    /// Responses and watch events.
    pub(super) sent: u64,
}

impl Packets {
    pub(super) fn of(connection: &Connection) -> Self {
        let stats = &connection.stats;
        let received = stats.received.load(Relaxed);
        let responses = stats.sent.load(Relaxed);
        Packets {
            queued: match connection.session() {
                Some(_) => received.saturating_sub(responses),
                None => 0,
            },
            received,
            sent: responses + stats.events.load(Relaxed),
        }
    }
}

/// Returns the short name of an operation.
pub(super) fn operation(number: i32) -> &'static str {
    use OpCode::{
        AddWatch, Check, CheckWatches, CloseSession, Create, Create2, CreateContainer,
        CreateSession, CreateTtl, Delete, Exists, GetAcl, GetAllChildrenNumber, GetChildren,
        GetChildren2, GetData, GetEphemerals, Multi, MultiRead, Notification, Ping, Reconfig,
        RemoveWatches, SetAcl, SetData, SetWatches, SetWatches2, Sync, WhoAmI,
    };
    let Ok(op) = OpCode::try_from(number) else {
        return "NA";
    };
    match op {
        // The handshake has no opcode.
        Notification | CreateSession => "SESS",
        Ping => "PING",
        Create | Create2 | CreateContainer | CreateTtl => "CREA",
        Delete => "DELE",
        Exists => "EXIS",
        GetData => "GETD",
        SetData => "SETD",
        GetAcl => "GETA",
        SetAcl => "SETA",
        GetChildren | GetChildren2 => "GETC",
        GetAllChildrenNumber => "GETACN",
        GetEphemerals => "GETE",
        Sync => "SYNC",
        Check => "CHEC",
        Multi => "MULT",
        MultiRead => "MLTR",
        Reconfig => "RECO",
        SetWatches => "SETW",
        SetWatches2 => "STW2",
        AddWatch => "ADDW",
        CheckWatches => "CHKW",
        RemoveWatches => "REMW",
        WhoAmI => "HOMI",
        CloseSession => "CLOS",
        _ => "NA",
    }
}
