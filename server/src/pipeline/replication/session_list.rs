//! The lists of sessions and their timeouts that learners send to the leader.

use bytes::Bytes;
use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{SessionId, Zxid};

use crate::zab::{MORE_FOLLOWS, Packet};

/// The encoded size of a session id and its timeout.
const SESSION_BYTES: usize = size_of::<SessionId>() + size_of::<i32>();

/// Encodes a list of sessions and their timeouts.
pub(in crate::pipeline) fn encode_sessions(sessions: &[(SessionId, u32)]) -> Bytes {
    let mut list = Vec::with_capacity(sessions.len() * SESSION_BYTES);
    for (session, timeout) in sessions {
        session.encode(&mut list);
        timeout.cast_signed().encode(&mut list);
    }
    list.into()
}

/// Iterates over the sessions and timeouts in a list.
pub(in crate::pipeline) fn sessions_in(list: &[u8]) -> impl Iterator<Item = (SessionId, i32)> {
    let (items, _) = list.as_chunks::<SESSION_BYTES>();
    items.iter().filter_map(|item| {
        let (session, timeout) = item.split_at(size_of::<SessionId>());
        Some((
            SessionId::from_slice(session).ok()?,
            i32::from_slice(timeout).ok()?,
        ))
    })
}

/// Splits a PING response into packets with at most `longest` bytes of sessions each, the most that
/// a leader accepts.
pub(in crate::pipeline) fn split_ping_response(
    zxid: Zxid,
    mut active: Bytes,
    longest: usize,
) -> Vec<Packet> {
    let longest = longest / SESSION_BYTES * SESSION_BYTES;
    let mut parts = Vec::with_capacity(1);
    while active.len() > longest {
        parts.push(Packet::Ping {
            zxid: MORE_FOLLOWS,
            sessions: active.split_to(longest),
        });
    }
    let sessions = active;
    parts.push(Packet::Ping { zxid, sessions });
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ping_response_is_split_when_sessions_exceed_a_packet() {
        let session = |id: u8| [[0, 0, 0, 0, 0, 0, 0, id], [0, 0, 1, 0, 0, 0, 0, 0]].concat();
        let list: Vec<u8> = (0..5)
            .flat_map(|id| session(id)[..SESSION_BYTES].to_vec())
            .collect();
        let parts = split_ping_response(Zxid(7), list.into(), 2 * SESSION_BYTES + 5);
        let active = parts.iter().map(|part| match part {
            Packet::Ping { zxid, sessions } => {
                let ids: Vec<i64> = sessions_in(sessions).map(|(id, _)| id.0).collect();
                (*zxid, ids)
            }
            part => panic!("{part:?}"),
        });
        let expected = [
            (MORE_FOLLOWS, vec![0, 1]),
            (MORE_FOLLOWS, vec![2, 3]),
            (Zxid(7), vec![4]),
        ];
        assert_eq!(active.collect::<Vec<_>>(), expected);
        assert_eq!(split_ping_response(Zxid(7), Bytes::new(), 100).len(), 1);
    }
}
