//! Notices when successive connections end with the same kind of request unanswered. Some servers
//! close the connection on a request that they do not support, and a retry loop would hide that.

use quorate_proto::OpCode;
use tracing::warn;

/// The number of successive connections after which the client logs a warning.
const CONNECTIONS_TO_WARN: u32 = 3;

/// The operations that the latest connections left unanswered, and for how many in a row.
#[derive(Debug, Default)]
pub(super) struct UnansweredOperations(Vec<(OpCode, u32)>);

impl UnansweredOperations {
    /// Records the loss of a connection that never answered these operations. Logs each operation
    /// once, until a connection answers it or ends without it.
    pub(super) fn connection_lost(&mut self, operations: &[OpCode]) {
        let counted = operations.iter().map(|&operation| {
            let connections = self.connections(operation).saturating_add(1);
            (operation, connections)
        });
        self.0 = counted.collect();
        let repeated = self.0.iter().filter(|(_, n)| *n == CONNECTIONS_TO_WARN);
        let names = Vec::from_iter(repeated.map(|(operation, _)| format!("{operation:?}")));
        if !names.is_empty() {
            warn!(
                operations = %names.join(", "),
                "{CONNECTIONS_TO_WARN} connections in a row ended before the server had responded \
                 to these requests; check that the server supports them, and that they do not \
                 exceed its jute.maxbuffer"
            );
        }
    }

    fn connections(&self, operation: OpCode) -> u32 {
        let found = self.0.iter().find(|(known, _)| *known == operation);
        found.map_or(0, |(_, connections)| *connections)
    }
}
