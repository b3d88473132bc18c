//! Encodes and decodes the packets of the quorum port (spec: quorum protocol, section 1).
//!
//! Packets have no length prefix. The end of a packet is found by scanning its fields: type, zxid,
//! data and identities.

use bytes::{Buf, Bytes, BytesMut};
use quorate_proto::jute::{Decode, DecodeError, Encode, Reader};
use quorate_proto::{Id, Zxid};
use thiserror::Error;

use crate::zab::{EnsembleId, Entry, Features, IdProposal, Packet, Request, ServerId};

/// The only supported version of the protocol.
const PROTOCOL_VERSION: i32 = 0x1_0000;
/// The size of the type and zxid fields.
const HEAD_SIZE: usize = 12;
/// The zxid of a packet that is not about a transaction.
const NO_ZXID: Zxid = Zxid(-1);
/// The maximum number of identities in a request. A client has few; each takes at least eight
/// bytes.
const MAX_IDS: usize = 1 << 12;
/// The maximum size of a learner's first packet, which identifies it and normally takes 68 bytes.
pub(super) const MAX_FIRST_PACKET_BYTES: usize = 1 << 10;

mod kind {
    pub(super) const REQUEST: i32 = 1;
    pub(super) const PROPOSAL: i32 = 2;
    pub(super) const ACK: i32 = 3;
    pub(super) const COMMIT: i32 = 4;
    pub(super) const PING: i32 = 5;
    pub(super) const REVALIDATE: i32 = 6;
    pub(super) const SYNC: i32 = 7;
    pub(super) const INFORM: i32 = 8;
    pub(super) const COMMIT_AND_ACTIVATE: i32 = 9;
    pub(super) const NEW_LEADER: i32 = 10;
    pub(super) const FOLLOWER_INFO: i32 = 11;
    pub(super) const UP_TO_DATE: i32 = 12;
    pub(super) const DIFF: i32 = 13;
    pub(super) const TRUNC: i32 = 14;
    pub(super) const SNAP: i32 = 15;
    pub(super) const OBSERVER_INFO: i32 = 16;
    pub(super) const LEADER_INFO: i32 = 17;
    pub(super) const ACK_EPOCH: i32 = 18;
    pub(super) const INFORM_AND_ACTIVATE: i32 = 19;
    /// A Quorate extension. Apache ZooKeeper ignores unknown types.
    pub(super) const HAND_OVER: i32 = 0x5155_0001;
    /// A Quorate extension.
    pub(super) const DIVERGED: i32 = 0x5155_0002;
    /// A Quorate extension.
    pub(super) const PROPOSE_ID: i32 = 0x5155_0003;
    /// A Quorate extension.
    pub(super) const COMMIT_ID: i32 = 0x5155_0004;
    /// A Quorate extension.
    pub(super) const DURABLE: i32 = 0x5155_0005;
    /// A Quorate extension.
    pub(super) const MEMBERS: i32 = 0x5155_0006;
}

/// An error decoding a quorum packet.
#[derive(Debug, Error)]
pub enum PacketError {
    /// The packet exceeds the size limit.
    #[error("invalid quorum packet: {what} of {len} bytes exceeds the packet size limit of {max}")]
    TooLong {
        /// The part that is too long.
        what: &'static str,
        /// Its declared length.
        len: i64,
        /// The maximum packet size.
        max: usize,
    },
    /// The packet has too many identities.
    #[error("invalid quorum packet: {0} identities exceed the limit of {MAX_IDS}")]
    TooManyIds(i32),
    /// The packet's fields are invalid for its type.
    #[error("malformed quorum packet of type {kind}: {source}")]
    Malformed {
        /// The type.
        kind: i32,
        /// The decoding error.
        #[source]
        source: DecodeError,
    },
    /// The first packet on a link does not identify a learner.
    #[error("unexpected first packet of type {kind} (expected FOLLOWERINFO or OBSERVERINFO)")]
    Stranger {
        /// The type.
        kind: i32,
    },
    /// The peer's protocol version is too old.
    #[error("unsupported protocol version {0:#x}: ZooKeeper 3.4 or later is required")]
    Version(i32),
}

impl PacketError {
    /// Returns a name for the kind of error.
    pub fn kind(&self) -> &'static str {
        match self {
            PacketError::TooLong { .. } | PacketError::TooManyIds(_) => "too long",
            PacketError::Malformed { .. } => "malformed",
            PacketError::Stranger { .. } => "first packet",
            PacketError::Version(_) => "version",
        }
    }
}

/// Appends a PROPOSAL.
pub(super) fn encode_proposal(entry: &Entry, out: &mut Vec<u8>) {
    encode_parts(kind::PROPOSAL, entry.zxid, Some(&entry.bytes), out);
}

/// Appends a packet.
pub(super) fn encode(packet: &Packet, out: &mut Vec<u8>) {
    match packet {
        Packet::Proposal(entry) => encode_proposal(entry, out),
        Packet::Inform(entry) => encode_parts(kind::INFORM, entry.zxid, Some(&entry.bytes), out),
        Packet::Commit { zxid } => encode_parts(kind::COMMIT, *zxid, None, out),
        Packet::Durable { zxid } => encode_parts(kind::DURABLE, *zxid, None, out),
        Packet::Ack { zxid } => encode_parts(kind::ACK, *zxid, None, out),
        // An Apache ZooKeeper leader drops a learner whose PING has a null session list.
        Packet::Ping { zxid, sessions } => encode_parts(kind::PING, *zxid, Some(sessions), out),
        Packet::Request(request) => encode_request(request, out),
        Packet::Revalidate(data) => encode_parts(kind::REVALIDATE, NO_ZXID, Some(data), out),
        Packet::Sync => encode_parts(kind::SYNC, Zxid(0), None, out),
        Packet::Diff { zxid } => encode_parts(kind::DIFF, *zxid, None, out),
        Packet::Truncate { zxid } => encode_parts(kind::TRUNC, *zxid, None, out),
        Packet::Snapshot { zxid } => encode_parts(kind::SNAP, *zxid, None, out),
        Packet::Diverged { after } => encode_parts(kind::DIVERGED, *after, None, out),
        Packet::UpToDate => encode_parts(kind::UP_TO_DATE, NO_ZXID, None, out),
        Packet::NewLeader { epoch, config } => {
            encode_parts(kind::NEW_LEADER, Zxid::new(*epoch, 0), Some(config), out);
        }
        Packet::Members {
            is_committed,
            config,
        } => {
            let data = [&[u8::from(*is_committed)], &config[..]].concat();
            encode_parts(kind::MEMBERS, NO_ZXID, Some(&data), out);
        }
        Packet::CommitAndActivate { zxid, leader } => {
            let data = leader.0.to_be_bytes();
            encode_parts(kind::COMMIT_AND_ACTIVATE, *zxid, Some(&data), out);
        }
        Packet::InformAndActivate { entry, leader } => {
            let data = [&leader.0.to_be_bytes()[..], &entry.bytes].concat();
            encode_parts(kind::INFORM_AND_ACTIVATE, entry.zxid, Some(&data), out);
        }
        Packet::HandOver { to } => {
            encode_parts(kind::HAND_OVER, NO_ZXID, Some(&to.0.to_be_bytes()), out);
        }
        Packet::ProposeId(id) => encode_parts(kind::PROPOSE_ID, NO_ZXID, Some(&id_bytes(*id)), out),
        Packet::CommitId(id) => encode_parts(kind::COMMIT_ID, NO_ZXID, Some(&id_bytes(*id)), out),
        Packet::LearnerInfo {
            observer,
            accepted,
            history,
            sid,
            config_version,
            ensemble,
        } => {
            let kind = if *observer {
                kind::OBSERVER_INFO
            } else {
                kind::FOLLOWER_INFO
            };
            let mut data = Vec::with_capacity(48);
            sid.0.encode(&mut data);
            PROTOCOL_VERSION.encode(&mut data);
            config_version.encode(&mut data);
            if let Some((id, proposal)) = ensemble {
                data.extend(id_bytes(*id));
                data.extend(proposal.epoch.to_be_bytes());
                data.extend(id_bytes(proposal.id));
            }
            // Apache ZooKeeper sends 0 in the lower half, and ignores it.
            encode_parts(kind, Zxid::new(*accepted, *history), Some(&data), out);
        }
        Packet::LeaderInfo {
            epoch,
            features,
            ensemble_id,
            is_unused,
        } => {
            let mut data = with_features(PROTOCOL_VERSION, *features);
            if features.extended() && (*ensemble_id != EnsembleId::NONE || *is_unused) {
                data.extend(id_bytes(*ensemble_id));
                data.extend(is_unused.then_some(1));
            }
            encode_parts(kind::LEADER_INFO, Zxid::new(*epoch, 0), Some(&data), out);
        }
        Packet::AckEpoch {
            last_zxid,
            current,
            features,
            digest,
        } => {
            let current = current.map_or(-1, u32::cast_signed);
            let mut data = with_features(current, *features);
            if features.extended()
                && let Some(digest) = digest
            {
                data.extend_from_slice(&digest.to_be_bytes());
            }
            encode_parts(kind::ACK_EPOCH, *last_zxid, Some(&data), out);
        }
        Packet::Unknown { kind } => encode_parts(*kind, NO_ZXID, None, out),
    }
}

/// Encodes a field of the standard protocol, followed by the features, which only Quorate reads.
fn with_features(number: i32, features: Features) -> Vec<u8> {
    let mut data = number.to_be_bytes().to_vec();
    if features != Features::default() {
        data.extend_from_slice(&features.0.to_be_bytes());
    }
    data
}

fn id_bytes(id: EnsembleId) -> Vec<u8> {
    [
        &id.restore_epoch.to_be_bytes()[..],
        &id.number.to_be_bytes(),
    ]
    .concat()
}

fn encode_parts(kind: i32, zxid: Zxid, data: Option<&[u8]>, out: &mut Vec<u8>) {
    kind.encode(out);
    zxid.encode(out);
    data.encode(out);
    // No identities.
    (-1i32).encode(out);
}

fn encode_request(request: &Request, out: &mut Vec<u8>) {
    kind::REQUEST.encode(out);
    NO_ZXID.encode(out);
    quorate_proto::frame::write(out, |out| {
        request.session.encode(out);
        request.cxid.encode(out);
        request.op.encode(out);
        out.extend_from_slice(&request.body);
    });
    request.ids.encode(out);
}

/// Removes the first packet, of at most `max` bytes, from `input`. Returns `None` if it is
/// incomplete.
pub(super) fn decode(input: &mut BytesMut, max: usize) -> Result<Option<Packet>, PacketError> {
    let Some(size) = packet_size(input, max)? else {
        return Ok(None);
    };
    let packet = input.split_to(size).freeze();
    let mut reader = Reader::new(&packet);
    let malformed = |kind| move |source| PacketError::Malformed { kind, source };
    let kind: i32 = reader.read().map_err(malformed(0))?;
    let zxid: Zxid = reader.read().map_err(malformed(0))?;
    let data: Option<&[u8]> = reader.read().map_err(malformed(kind))?;
    let ids = reader.remaining();
    let data = data.map_or_else(Bytes::new, |data| packet.slice_ref(data));
    let packet = packet_of(kind, zxid, data, ids).map_err(malformed(kind))?;
    packet.map(Some).map_err(PacketError::Version)
}

/// Rejects a first packet of the wrong type without waiting for the rest of it.
pub(super) fn check_first(input: &[u8]) -> Result<(), PacketError> {
    match input.first_chunk::<4>().copied().map(i32::from_be_bytes) {
        None | Some(kind::FOLLOWER_INFO | kind::OBSERVER_INFO) => Ok(()),
        Some(kind) => Err(PacketError::Stranger { kind }),
    }
}

/// Returns the size of the first packet, or `None` if it is not complete yet.
fn packet_size(input: &[u8], max: usize) -> Result<Option<usize>, PacketError> {
    let mut scan = Scan {
        input,
        at: HEAD_SIZE,
        max,
    };
    let Some(()) = scan.skip_bytes("data")? else {
        return Ok(None);
    };
    let Some(count) = scan.number() else {
        return Ok(None);
    };
    if count > MAX_IDS as i32 {
        return Err(PacketError::TooManyIds(count));
    }
    for _ in 0..2 * count.max(0) {
        let Some(()) = scan.skip_bytes("identity")? else {
            return Ok(None);
        };
    }
    Ok(Some(scan.at))
}

struct Scan<'a> {
    input: &'a [u8],
    at: usize,
    /// The maximum packet size.
    max: usize,
}

impl Scan<'_> {
    fn number(&mut self) -> Option<i32> {
        let number = self.input.get(self.at..)?.first_chunk::<4>()?;
        self.at += 4;
        Some(i32::from_be_bytes(*number))
    }

    fn skip_bytes(&mut self, what: &'static str) -> Result<Option<()>, PacketError> {
        let Some(len) = self.number() else {
            return Ok(None);
        };
        let size = usize::try_from(len).unwrap_or(0);
        if size > self.max.saturating_sub(self.at) || len < -1 {
            let len = i64::from(len);
            let max = self.max;
            return Err(PacketError::TooLong { what, len, max });
        }
        self.at += size;
        Ok((self.at <= self.input.len()).then_some(()))
    }
}

/// Builds a packet from its parts. Returns the protocol's version as the inner error if it is not
/// supported.
fn packet_of(
    kind: i32,
    zxid: Zxid,
    data: Bytes,
    ids: &[u8],
) -> Result<Result<Packet, i32>, DecodeError> {
    let mut reader = Reader::new(&data);
    Ok(Ok(match kind {
        kind::PROPOSAL => Packet::Proposal(Entry { zxid, bytes: data }),
        kind::INFORM => Packet::Inform(Entry { zxid, bytes: data }),
        kind::COMMIT => Packet::Commit { zxid },
        kind::DURABLE => Packet::Durable { zxid },
        kind::ACK => Packet::Ack { zxid },
        kind::PING => Packet::Ping {
            zxid,
            sessions: data,
        },
        kind::REQUEST => Packet::Request(request(data, ids)?),
        kind::REVALIDATE => Packet::Revalidate(data),
        kind::SYNC => Packet::Sync,
        kind::DIFF => Packet::Diff { zxid },
        kind::TRUNC => Packet::Truncate { zxid },
        kind::SNAP => Packet::Snapshot { zxid },
        kind::DIVERGED => Packet::Diverged { after: zxid },
        kind::UP_TO_DATE => Packet::UpToDate,
        kind::NEW_LEADER => Packet::NewLeader {
            epoch: zxid.epoch(),
            config: data,
        },
        kind::MEMBERS => Packet::Members {
            is_committed: reader.read()?,
            config: data.slice(1..),
        },
        kind::COMMIT_AND_ACTIVATE => Packet::CommitAndActivate {
            zxid,
            leader: ServerId(reader.read()?),
        },
        kind::INFORM_AND_ACTIVATE => {
            let leader = ServerId(reader.read()?);
            let bytes = data.slice(size_of::<ServerId>()..);
            Packet::InformAndActivate {
                entry: Entry { zxid, bytes },
                leader,
            }
        }
        kind::HAND_OVER => Packet::HandOver {
            to: ServerId(reader.read()?),
        },
        kind::PROPOSE_ID => Packet::ProposeId(ensemble_id(&mut reader)?),
        kind::COMMIT_ID => Packet::CommitId(ensemble_id(&mut reader)?),
        kind::FOLLOWER_INFO | kind::OBSERVER_INFO => {
            let sid = ServerId(reader.read()?);
            let version = optional(&mut reader)?.unwrap_or(PROTOCOL_VERSION);
            if version < PROTOCOL_VERSION {
                return Ok(Err(version));
            }
            Packet::LearnerInfo {
                observer: kind == kind::OBSERVER_INFO,
                accepted: zxid.epoch(),
                history: zxid.counter(),
                sid,
                config_version: optional::<Zxid>(&mut reader)?.unwrap_or_default(),
                ensemble: learner_ensemble(&mut reader).ok(),
            }
        }
        kind::LEADER_INFO => {
            let version: i32 = reader.read()?;
            if version < PROTOCOL_VERSION {
                return Ok(Err(version));
            }
            let features = features(&mut reader)?;
            Packet::LeaderInfo {
                epoch: zxid.epoch(),
                features,
                ensemble_id: ensemble_id(&mut reader).unwrap_or_default(),
                is_unused: reader.read().unwrap_or(false),
            }
        }
        kind::ACK_EPOCH => {
            let current: i32 = reader.read()?;
            Packet::AckEpoch {
                last_zxid: zxid,
                current: (current != -1).then_some(current.cast_unsigned()),
                features: features(&mut reader)?,
                digest: optional::<i64>(&mut reader)?.map(i64::cast_unsigned),
            }
        }
        kind => Packet::Unknown { kind },
    }))
}

fn optional<'a, T: Decode<'a>>(reader: &mut Reader<'a>) -> Result<Option<T>, DecodeError> {
    if reader.is_empty() {
        return Ok(None);
    }
    reader.read().map(Some)
}

fn features(reader: &mut Reader<'_>) -> Result<Features, DecodeError> {
    let features = optional::<i32>(reader)?.unwrap_or(0).cast_unsigned();
    Ok(Features(features & Features::ALL.0))
}

fn ensemble_id(reader: &mut Reader<'_>) -> Result<EnsembleId, DecodeError> {
    Ok(EnsembleId {
        restore_epoch: reader.read::<i32>()?.cast_unsigned(),
        number: reader.read::<i64>()?.cast_unsigned(),
    })
}

fn learner_ensemble(reader: &mut Reader<'_>) -> Result<(EnsembleId, IdProposal), DecodeError> {
    let wanted = ensemble_id(reader)?;
    let epoch = reader.read::<i32>()?.cast_unsigned();
    let id = ensemble_id(reader)?;
    Ok((wanted, IdProposal { epoch, id }))
}

fn request(mut data: Bytes, ids: &[u8]) -> Result<Request, DecodeError> {
    let mut reader = Reader::new(&data);
    let session = reader.read()?;
    let cxid = reader.read()?;
    let op = reader.read()?;
    let head = data.len() - reader.remaining().len();
    data.advance(head);
    let ids: Option<Vec<Id<'_>>> = Reader::new(ids).read()?;
    let ids = ids.unwrap_or_default().into_iter();
    let owned = |id: Id<'_>| Id::new(id.scheme.into_owned(), id.id.into_owned());
    Ok(Request {
        session,
        cxid,
        op,
        body: data,
        ids: ids.map(owned).collect(),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_proto::SessionId;

    use super::*;

    fn hex(text: &str) -> Vec<u8> {
        let digits: Vec<u8> = text.bytes().filter(|b| !b.is_ascii_whitespace()).collect();
        let pair =
            |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
        digits.chunks(2).map(pair).collect()
    }

    /// Decodes the first packet of these bytes.
    fn first_of(bytes: &[u8], max: usize) -> Result<Option<Packet>, PacketError> {
        decode(&mut BytesMut::from(bytes), max)
    }

    fn both_ways(packet: &Packet, bytes: &[u8]) {
        let mut out = Vec::new();
        encode(packet, &mut out);
        assert_eq!(out, bytes, "{packet:?}");
        let mut input = BytesMut::from(bytes);
        assert_eq!(decode(&mut input, 1000).unwrap().as_ref(), Some(packet));
        assert!(input.is_empty());
    }

    /// The sample bytes (spec: quorum protocol, section 14).
    #[test]
    fn packets_match_the_apache_wire_format() {
        let samples = [
            (
                Packet::LearnerInfo {
                    observer: true,
                    accepted: 0,
                    history: 0,
                    sid: ServerId(99),
                    config_version: Zxid(0),
                    ensemble: None,
                },
                "00000010 0000000000000000 00000014 0000000000000063 00010000 0000000000000000 ffffffff",
            ),
            (
                Packet::LeaderInfo {
                    epoch: 2,
                    features: Features::default(),
                    ensemble_id: EnsembleId::NONE,
                    is_unused: false,
                },
                "00000011 0000000200000000 00000004 00010000 ffffffff",
            ),
            (
                Packet::AckEpoch {
                    last_zxid: Zxid::new(2, 0x10b),
                    current: Some(1),
                    features: Features::default(),
                    digest: None,
                },
                "00000012 000000020000010b 00000004 00000001 ffffffff",
            ),
            (
                Packet::Diff {
                    zxid: Zxid::new(2, 0x10b),
                },
                "0000000d 000000020000010b ffffffff ffffffff",
            ),
            (
                Packet::UpToDate,
                "0000000c ffffffffffffffff ffffffff ffffffff",
            ),
            (
                Packet::Ping {
                    zxid: Zxid::new(2, 0),
                    sessions: Bytes::new(),
                },
                "00000005 0000000200000000 00000000 ffffffff",
            ),
            (
                Packet::Ping {
                    zxid: Zxid::new(2, 0),
                    sessions: hex("6300000001234567 00007530").into(),
                },
                "00000005 0000000200000000 0000000c 6300000001234567 00007530 ffffffff",
            ),
            (
                Packet::Commit {
                    zxid: Zxid::new(2, 0x10c),
                },
                "00000004 000000020000010c ffffffff ffffffff",
            ),
            (Packet::Sync, "00000007 0000000000000000 ffffffff ffffffff"),
            (
                Packet::Revalidate(hex("6300000001234567 01").into()),
                "00000006 ffffffffffffffff 00000009 6300000001234567 01 ffffffff",
            ),
            (
                Packet::CommitAndActivate {
                    zxid: Zxid::new(2, 0x11d),
                    leader: ServerId(3),
                },
                "00000009 000000020000011d 00000008 0000000000000003 ffffffff",
            ),
        ];
        for (packet, bytes) in samples {
            both_ways(&packet, &hex(bytes));
        }
    }

    #[test]
    fn request_carries_the_identities_of_its_client() {
        let request = Request {
            session: SessionId(0x6300_0000_0123_4567),
            cxid: 7,
            op: 5,
            body: Bytes::from_static(b"body"),
            ids: [Id::new("ip", "127.0.0.1"), Id::new("digest", "a:b")].into(),
        };
        let (packet, mut out) = (Packet::Request(request), Vec::new());
        encode(&packet, &mut out);
        assert_eq!(first_of(&out, 1000).unwrap(), Some(packet));
    }

    #[test]
    fn request_without_identities_is_decoded() {
        let bytes = hex(
            "00000001 ffffffffffffffff 00000014 6300000001234567 00000000 fffffff6 00007530 ffffffff",
        );
        let Some(Packet::Request(request)) = first_of(&bytes, 100).unwrap() else {
            panic!("no request");
        };
        assert_eq!(
            (request.op, request.cxid, &request.body[..]),
            (-10, 0, &[0, 0, 0x75, 0x30][..])
        );
    }

    #[test]
    fn extensions_follow_the_fields_of_apache_zookeeper() {
        let id = EnsembleId {
            restore_epoch: 5,
            number: 0xab,
        };
        let leader_info = |ensemble_id| Packet::LeaderInfo {
            epoch: 2,
            features: Features::ALL,
            ensemble_id,
            is_unused: false,
        };
        let learner_info = Packet::LearnerInfo {
            observer: false,
            accepted: 0,
            history: 0,
            sid: ServerId(9),
            config_version: Zxid(0),
            ensemble: Some((EnsembleId::NONE, IdProposal { epoch: 3, id })),
        };
        let samples = [
            (
                leader_info(EnsembleId::NONE),
                "00000011 0000000200000000 00000008 00010000 0000003f ffffffff",
            ),
            (
                leader_info(id),
                "00000011 0000000200000000 00000014 00010000 0000003f 00000005 00000000000000ab ffffffff",
            ),
            (
                learner_info,
                "0000000b 0000000000000000 00000030 0000000000000009 00010000 0000000000000000 \
                 00000000 0000000000000000 00000003 00000005 00000000000000ab ffffffff",
            ),
            (
                Packet::ProposeId(id),
                "51550003 ffffffffffffffff 0000000c 00000005 00000000000000ab ffffffff",
            ),
            (
                Packet::CommitId(id),
                "51550004 ffffffffffffffff 0000000c 00000005 00000000000000ab ffffffff",
            ),
            (
                Packet::Members {
                    is_committed: true,
                    config: Bytes::from("ab"),
                },
                "51550006 ffffffffffffffff 00000003 01 6162 ffffffff",
            ),
        ];
        for (packet, bytes) in samples {
            both_ways(&packet, &hex(bytes));
        }
    }

    #[test]
    fn oversized_packet_is_rejected_before_it_is_complete() {
        let data = first_of(&hex("00000002 0000000000000001 7fffffff"), 1000);
        assert!(matches!(data, Err(PacketError::TooLong { .. })));
        let ids = first_of(&hex("00000001 0000000000000001 ffffffff 7fffffff"), 1000);
        assert!(matches!(ids, Err(PacketError::TooManyIds(i32::MAX))));
        // Each field is within the limit, but the whole packet is not.
        let mut bytes = hex("00000001 0000000000000001 ffffffff 00000100");
        bytes.extend([&[0, 0, 0, 100][..], &[b'x'; 100]].concat().repeat(9));
        let mut input = BytesMut::from(&bytes[..]);
        assert!(matches!(decode(&mut input, 1000), Ok(None)));
        input.extend_from_slice(&[0, 0, 0, 100]);
        let whole = decode(&mut input, 1000);
        assert!(matches!(whole, Err(PacketError::TooLong { len: 100, .. })));
        assert!(check_first(b"GET / HTTP/1.1").is_err());
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let mut input = BytesMut::from(&bytes[..]);
            while let Ok(Some(_)) = decode(&mut input, 100) {}
        }

        #[test]
        fn decoding_any_body_consumes_the_packet_or_fails(
            kind in 0i32..20, zxid: i64, data in proptest::collection::vec(any::<u8>(), 0..40),
        ) {
            let mut bytes = Vec::new();
            encode_parts(kind, Zxid(zxid), Some(&data), &mut bytes);
            for cut in 0..bytes.len() {
                prop_assert!(matches!(first_of(&bytes[..cut], 100), Ok(None)));
            }
            let mut input = BytesMut::from(&bytes[..]);
            if let Ok(packet) = decode(&mut input, 100) {
                prop_assert!(packet.is_some() && input.is_empty());
            }
        }
    }
}
