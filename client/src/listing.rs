//! Listings of children that a server may abridge (spec: extensions, section 8).

use quorate_proto::abridgement::{ABRIDGED, Abridgement, MAX_STEMS};
use quorate_proto::jute::Encode;
use quorate_proto::{GetChildrenResponse, OpCode, WatchedRequest, path};

use crate::call::{FRAME_OVERHEAD, watched};
use crate::client::Client;
use crate::error::Error;
use crate::reply::{Decoder, Reply, RequestContext};
use crate::session::request::Response;
use crate::watch::event::WatchKind;
use crate::watch::handles::OneshotWatch;

/// The names of children in no particular order, stored without an allocation for each.
#[derive(Debug, Default)]
pub struct Listing {
    text: String,
    /// Where each name ends in `text`.
    ends: Vec<usize>,
}

impl Listing {
    /// Lists at least the children of `path` that `wanted` selects.
    pub fn read(client: &Client, path: &str, wanted: &Abridgement<'_>) -> Reply<Self> {
        request(client, path, wanted, None, |context, response, _| {
            Listing::decode(context, response)
        })
    }

    /// Like [`read`](Self::read), but also watches all children.
    pub fn read_watched(
        client: &Client,
        path: &str,
        wanted: &Abridgement<'_>,
    ) -> Reply<(Self, OneshotWatch)> {
        let kind = Some(WatchKind::Children);
        request(client, path, wanted, kind, |context, response, watch| {
            Ok((Listing::decode(context, response)?, watched(watch)?))
        })
    }

    /// Returns the names.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &str> {
        let mut start = 0;
        self.ends
            .iter()
            .map(move |&end| &self.text[std::mem::replace(&mut start, end)..end])
    }

    fn decode(context: &RequestContext, response: &Response) -> Result<Self, Error> {
        let found: GetChildrenResponse<'_> = context.decode(response)?;
        let mut text = String::with_capacity(response.body.len());
        let mut ends = Vec::with_capacity(found.children.len());
        for name in found.children {
            text.push_str(name);
            ends.push(text.len());
        }
        Ok(Listing { text, ends })
    }
}

fn request<T: 'static>(
    client: &Client,
    path: &str,
    wanted: &Abridgement<'_>,
    kind: Option<WatchKind>,
    decode: Decoder<T>,
) -> Reply<T> {
    if let Err(error) = path::validate(path) {
        return client.refuse(OpCode::GetChildren, path, error.into(), decode);
    }
    let session = client.shared();
    let texts = wanted.kinds.iter().chain(&wanted.stems);
    let extra: usize = texts.map(|text| size_of::<i32>() + text.len()).sum();
    let size = FRAME_OVERHEAD + client.chroot().len() + path.len() + extra;
    let fits = wanted.stems.len() <= MAX_STEMS && size <= session.common.max_frame;
    // A new connection does not wait for the server's features, since other servers ignore the fields.
    let is_abridged = fits && !session.status.lacks_extension(ABRIDGED);
    let body = |path: &str, out: &mut Vec<u8>| {
        let watch = kind.is_some();
        WatchedRequest { path, watch }.encode(out);
        if is_abridged {
            wanted.encode(out);
        }
    };
    client.call_unchecked(OpCode::GetChildren, path, extra, body, kind, decode)
}
