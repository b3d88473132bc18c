//! The four-letter word `srvr`, with which a client probes its only address. A real server executes
//! words outside its request pipeline.

use super::{ConnId, Ensemble};

/// The only bytes that a probe sends.
pub(super) const WORD: &[u8] = b"srvr";

impl Ensemble {
    /// Responds to the word, and closes the connection.
    pub(super) fn respond_to_srvr(&mut self, id: ConnId, server: usize) {
        let response = self.srvr(server);
        self.send_down(id, response.into_bytes());
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.exchange = None;
        }
        self.end_down(id);
    }

    /// Returns the lines of the response that clients read.
    fn srvr(&self, server: usize) -> String {
        let service = &self.members[server].service;
        let mode = if service.is_read_only() {
            "read-only".to_owned()
        } else if service.is_open() {
            service.mode().to_string()
        } else {
            return "This ZooKeeper instance is not currently serving requests\n".to_owned();
        };
        let conns = self.conns.values();
        let open = conns.filter(|conn| conn.server == server && conn.exchange.is_some());
        let outstanding: usize = open.map(|conn| conn.outstanding.count).sum();
        let zxid = service.tree().last_zxid();
        format!("Outstanding: {outstanding}\nZxid: {zxid:#x}\nMode: {mode}\n")
    }
}
