//! Validates, encodes and queues operations, and decodes the replies that several of them share.

use std::borrow::Cow;

use bytes::Bytes;
use quorate_proto::jute::Encode;
use quorate_proto::{CreateMode, GetDataResponse, OpCode, Stat, WatchedRequest, path};

use crate::client::Client;
use crate::error::Error;
use crate::reply::{Decoder, Reply, RequestContext};
use crate::session::request::{self, Response};
use crate::watch::event::WatchKind;
use crate::watch::handles::OneshotWatch;
use crate::watch::mailbox::Subscription;

/// The typical size of a frame with an open ACL, excluding its path and data.
pub(crate) const FRAME_OVERHEAD: usize = 64;

impl Client {
    /// Returns the server-side path. A delete of `/` is not prefixed, so that the server rejects it
    /// instead of deleting the chroot.
    pub(crate) fn server_path<'p>(&self, operation: OpCode, path: &'p str) -> Cow<'p, str> {
        if operation == OpCode::Delete && path == "/" {
            return path.into();
        }
        self.chroot.apply(path)
    }

    /// Returns the server-side path of a znode to create, or its prefix in sequential modes.
    pub(crate) fn path_to_create<'p>(&self, path: &'p str, mode: CreateMode) -> Cow<'p, str> {
        if mode.is_sequential() {
            self.chroot.apply_sequential(path)
        } else {
            self.chroot.apply(path)
        }
    }

    pub(crate) fn refuse<T>(
        &self,
        operation: OpCode,
        path: &str,
        error: Error,
        decode: Decoder<T>,
    ) -> Reply<T> {
        Reply::refused(error, self.context(&self.shared(), operation, path), decode)
    }

    /// Validates the path and queues an operation on it. `extra` is the size of the request's
    /// payload, excluding the path.
    pub(crate) fn call<T: 'static>(
        &self,
        operation: OpCode,
        path: &str,
        extra: usize,
        body: impl FnOnce(&str, &mut Vec<u8>),
        decode: Decoder<T>,
    ) -> Reply<T> {
        match path::validate(path) {
            Ok(()) => self.call_unchecked(operation, path, extra, body, None, decode),
            Err(error) => self.refuse(operation, path, error.into(), decode),
        }
    }

    pub(crate) fn call_unchecked<T: 'static>(
        &self,
        operation: OpCode,
        path: &str,
        extra: usize,
        body: impl FnOnce(&str, &mut Vec<u8>),
        watch: Option<WatchKind>,
        decode: Decoder<T>,
    ) -> Reply<T> {
        let server_path = self.server_path(operation, path);
        let size = FRAME_OVERHEAD + server_path.len() + extra;
        let frame = request::encode(operation, size, |out| body(&server_path, out));
        let watch = watch.map(|kind| (kind, &*server_path));
        let session = self.shared();
        let context = self.context(&session, operation, path);
        self.enqueue(&session, context, frame, watch, decode)
    }

    pub(crate) fn read<T: 'static>(
        &self,
        operation: OpCode,
        path: &str,
        decode: Decoder<T>,
    ) -> Reply<T> {
        self.call(
            operation,
            path,
            0,
            |path, out| WatchedRequest { path, watch: false }.encode(out),
            decode,
        )
    }

    pub(crate) fn read_watched<T: 'static>(
        &self,
        operation: OpCode,
        path: &str,
        kind: WatchKind,
        decode: Decoder<T>,
    ) -> Reply<T> {
        if let Err(error) = path::validate(path) {
            return self.refuse(operation, path, error.into(), decode);
        }
        self.call_unchecked(
            operation,
            path,
            0,
            |path, out| WatchedRequest { path, watch: true }.encode(out),
            Some(kind),
            decode,
        )
    }
}

pub(crate) fn nothing(
    context: &RequestContext,
    response: &Response,
    _: Option<Subscription>,
) -> Result<(), Error> {
    response
        .code
        .into_result()
        .map_err(|code| context.error(code))
}

/// Returns the data as a slice of the reply, without copying it.
pub(crate) fn data(
    context: &RequestContext,
    response: &Response,
) -> Result<(Option<Bytes>, Stat), Error> {
    let found: GetDataResponse<'_> = context.decode(response)?;
    let data = found.data.map(|data| response.body.slice_ref(data));
    Ok((data, found.stat))
}

/// Converts the subscription of a successful request into the caller's watch.
pub(crate) fn watched(subscription: Option<Subscription>) -> Result<OneshotWatch, Error> {
    subscription.map(OneshotWatch::new).ok_or(Error::Closed)
}
