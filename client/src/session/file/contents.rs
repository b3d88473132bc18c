//! The text of a session file (spec: client behaviour, section 9.1).

use std::fmt::Write;
use std::time::Duration;

use quorate_proto::SessionId;

use crate::connect_string::{ConnectString, Server};

/// The first line.
const HEADER: &str = "quorate session file 1\n";
/// The last line. A longer, earlier text may follow it until the file has been truncated.
const END: &str = "end\n";

/// A session, and the servers that know it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) id: SessionId,
    pub(crate) password: [u8; 16],
    pub(crate) timeout: Duration,
    /// The server to which the session was last connected comes first.
    pub(crate) servers: Vec<Server>,
    /// Whether a process has decided to close the session, so that no client may resume it.
    pub(crate) is_condemned: bool,
    /// The number of attempts to close the session that are known to have restarted its timeout.
    pub(crate) renewals: u32,
}

/// What a session file holds.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Contents {
    /// The identity of the file into which this was written.
    pub(super) file: String,
    /// A random number that distinguishes each owner from the previous one.
    pub(super) owner: u64,
    /// The sessions, oldest first.
    pub(super) sessions: Vec<Record>,
}

/// Returns whether `bytes` are from a session file, which may be empty or half written. After a power
/// failure, a file can consist of zeros.
pub(super) fn is_session_file(bytes: &[u8]) -> bool {
    bytes.starts_with(HEADER.as_bytes())
        || HEADER.as_bytes().starts_with(bytes)
        || bytes.iter().all(|byte| *byte == 0)
}

impl Contents {
    /// Returns `None` unless the text is complete and valid.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(bytes);
        let (body, _) = text.strip_prefix(HEADER)?.split_once(&format!("\n{END}"))?;
        let mut lines = body.lines();
        let file = lines.next()?.strip_prefix("file ")?;
        let owner = lines.next()?.strip_prefix("owner ")?;
        Some(Contents {
            file: file.to_owned(),
            owner: u64::from_str_radix(owner, 16).ok()?,
            sessions: lines.map(Record::parse).collect::<Option<_>>()?,
        })
    }

    pub(super) fn condemn_all(&mut self) {
        for session in &mut self.sessions {
            session.is_condemned = true;
        }
    }

    /// Returns the text, which includes the passwords.
    pub(super) fn encode(&self) -> String {
        let mut text = format!("{HEADER}file {}\nowner {:016x}\n", self.file, self.owner);
        for session in &self.sessions {
            // Writing to a string cannot fail.
            let _ = writeln!(
                text,
                "{} {} {:032x} {} {} {}",
                if session.is_condemned {
                    "closing"
                } else {
                    "session"
                },
                session.id,
                u128::from_be_bytes(session.password),
                session.timeout.as_millis(),
                session.renewals,
                session.connect_string(),
            );
        }
        text + END
    }
}

impl Record {
    fn parse(line: &str) -> Option<Self> {
        let words = Vec::from_iter(line.split(' '));
        let [
            kind @ ("session" | "closing"),
            id,
            password,
            millis,
            renewals,
            servers,
        ] = words[..]
        else {
            return None;
        };
        Some(Record {
            // The id 0 would request a new session.
            id: SessionId::parse(id).filter(|id| id.0 != 0)?,
            password: u128::from_str_radix(password, 16).ok()?.to_be_bytes(),
            timeout: Duration::from_millis(millis.parse::<u32>().ok()?.into()),
            servers: servers.parse::<ConnectString>().ok()?.servers,
            is_condemned: kind == "closing",
            renewals: renewals.parse().ok()?,
        })
    }

    fn connect_string(&self) -> String {
        let servers = self.servers.iter().map(Server::to_string);
        Vec::from_iter(servers).join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A later release must still understand this text.
    const STORED: &str = "quorate session file 1\n\
        file 5f0c 254:0 77 1700000000.000000001\n\
        owner 00000000000000ff\n\
        closing 0x100000000000001 000102030405060708090a0b0c0d0e0f 30000 2 zk1:2181,[::1]:2182\n\
        session 0xff00000000000002 ff0102030405060708090a0b0c0d0e0f 4000 0 zk2:2181\n\
        end\n";

    #[test]
    fn stored_text_survives_a_round_trip() {
        let contents = Contents::parse(STORED.as_bytes()).unwrap();
        assert_eq!(contents.sessions[0].servers[1].host, "::1");
        assert_eq!(contents.sessions[1].timeout, Duration::from_secs(4));
        assert_eq!(contents.encode(), STORED);
    }

    #[test]
    fn every_prefix_is_a_session_file_without_records() {
        for length in 0..STORED.len() {
            let prefix = &STORED.as_bytes()[..length];
            assert!(is_session_file(prefix), "{length}");
            assert!(Contents::parse(prefix).is_none(), "{length}");
        }
    }

    #[test]
    fn remains_of_a_longer_text_are_ignored() {
        let text = format!("{STORED}0e0f 4000 0 zk2:2181\nend\n");
        assert_eq!(Contents::parse(text.as_bytes()).unwrap().encode(), STORED);
    }

    #[test]
    fn other_files_are_recognized() {
        assert!(!is_session_file(b"tickTime=2000\n"));
        assert!(!is_session_file(b"quorate session file 2\n"));
        assert!(is_session_file(&[0; 200]));
    }
}
