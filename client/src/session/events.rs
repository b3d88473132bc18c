//! Decodes watch notifications, live or replayed, and passes them to the registry.

use std::io;

use bytes::Bytes;
use quorate_proto::jute::{DecodeError, Reader};
use quorate_proto::{ErrorCode, EventType, GetDataResponse, ReplyHeader, WatcherEvent};

use crate::net::wire::{Frame, invalid};
use crate::session::status::Status;
use crate::watch::cursor::Event;
use crate::watch::event::EventKind;
use crate::watch::registry::{Registry, Removal};

/// Delivers a watch event, and records its zxid so that the client does not reconnect to a server
/// that is behind it. Returns a watch to remove on the server.
pub(super) fn notify(
    frame: &Frame,
    registry: &mut Registry,
    status: &Status,
) -> io::Result<Option<Removal>> {
    let mut reader = Reader::new(&frame.body);
    let event: WatcherEvent<'_> = reader.read().map_err(invalid)?;
    let zxid = Some(frame.header.zxid).filter(|zxid| *zxid > 0);
    status.saw_zxid(frame.header.zxid);
    if event.kind == EventType::NodeDataChanged
        && !reader.is_empty()
        && let Ok(GetDataResponse { data, stat }) = reader.read()
    {
        // A slice would keep the whole input buffer alive.
        let data = Bytes::copy_from_slice(data.unwrap_or_default());
        return Ok(registry.dispatch_value(event.path, zxid, &data, stat));
    }
    registry.dispatch(event.kind, event.path, zxid);
    Ok(None)
}

/// Delivers the events that a server has replayed.
pub(super) fn catch_up(frame: &Frame, registry: &mut Registry, status: &Status) {
    let ReplyHeader { zxid, err, .. } = frame.header;
    match replayed_events(&frame.body) {
        Ok(missed) if err == ErrorCode::OK => {
            status.saw_reply_zxid(zxid);
            registry.catch_up(missed, zxid);
        }
        _ => registry.skip(),
    }
}

/// Decodes a sequence of event frames.
fn replayed_events(frames: &[u8]) -> Result<Vec<Event>, DecodeError> {
    let mut events = Vec::new();
    let mut reader = Reader::new(frames);
    while !reader.is_empty() {
        let mut reader = Reader::new(reader.read()?);
        let ReplyHeader { zxid, .. } = reader.read()?;
        let WatcherEvent { kind, path, .. } = reader.read()?;
        events.extend(EventKind::of(kind).map(|kind| Event {
            kind,
            path: path.into(),
            zxid,
        }));
    }
    Ok(events)
}
