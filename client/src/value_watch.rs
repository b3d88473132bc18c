//! A data watch whose events can carry the znode's value (spec: extensions, section 7).

use std::fmt;
use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::task::Poll;

use bytes::Bytes;
use quorate_proto::jute::Encode;
use quorate_proto::{Extensions, OpCode, Stat, WatchedRequest, path};

use crate::call::{data, nothing};
use crate::client::Client;
use crate::error::Error;
use crate::reply::{Decoder, Reply};
use crate::watch::event::{EventKind, WatchKind};
use crate::watch::mailbox::Subscription;

/// The range of a subscription's credit: 8 to 16 small values, or fewer large ones.
const CREDITS: RangeInclusive<u8> = 8..=16;
const SUBSCRIPTION_BYTES: usize = size_of::<i32>() + size_of::<u8>();

/// A watch on the data of a znode. It yields new values for as long as the server sends them with
/// its events, which it does for a few kilobytes per request. The first event without a value ends
/// the watch.
#[must_use = "dropping a watch removes it"]
pub struct ValueWatch {
    subscription: Subscription,
    /// Whether values have ever been requested.
    is_requested: bool,
}

/// What a [`ValueWatch`] reports.
#[derive(Debug)]
pub enum ValueChange {
    /// The znode has this data and stat, and the watch continues.
    Value(Bytes, Stat),
    /// The znode must be read again, and the watch has ended.
    Event(EventKind),
}

impl ValueWatch {
    /// Returns the data and stat of a znode, and a watch. If `wants_value`, this also requests the
    /// next values.
    ///
    /// # Errors
    ///
    /// Same as [`Client::get_data_watched`].
    pub fn read(client: &Client, path: &str, wants_value: bool) -> Reply<(Bytes, Stat, Self)> {
        let is_requested = wants_value && client.has_extension(Extensions::NEXT_VALUE);
        let decode = if is_requested {
            Self::decoder::<true>()
        } else {
            Self::decoder::<false>()
        };
        if let Err(error) = path::validate(path) {
            return client.refuse(OpCode::GetData, path, error.into(), decode);
        }
        let credit = credit(client);
        let body = |path: &str, out: &mut Vec<u8>| {
            WatchedRequest { path, watch: true }.encode(out);
            if is_requested {
                encode_subscription(credit, out);
            }
        };
        let kind = Some(WatchKind::Value);
        client.call_unchecked(
            OpCode::GetData,
            path,
            SUBSCRIPTION_BYTES,
            body,
            kind,
            decode,
        )
    }

    fn decoder<const IS_REQUESTED: bool>() -> Decoder<(Bytes, Stat, Self)> {
        |context, response, subscription| {
            let (data, stat) = data(context, response)?;
            let watch = ValueWatch {
                subscription: subscription.ok_or(Error::Closed)?,
                is_requested: IS_REQUESTED,
            };
            Ok((data.unwrap_or_default(), stat, watch))
        }
    }

    /// Asks the server to send the values with the next events, unless it still will or lacks the
    /// feature. `client` is the one that has set the watch.
    pub fn request_values(&mut self, client: &Client) {
        let credit = credit(client);
        let is_due = self.subscription.mailbox().has_spent(credit.unwrap_or(1));
        if (self.is_requested && !is_due) || !client.has_extension(Extensions::NEXT_VALUE) {
            return;
        }
        self.is_requested = true;
        let body = |path: &str, out: &mut Vec<u8>| {
            WatchedRequest { path, watch: false }.encode(out);
            encode_subscription(credit, out);
        };
        // If the request fails, the watch is still set, and its event only lacks the value.
        let path = self.subscription.path();
        drop(client.call(OpCode::Exists, path, SUBSCRIPTION_BYTES, body, nothing));
    }

    /// Waits for a change. It never returns a value that a later event has outdated.
    ///
    /// # Errors
    ///
    /// Fails with the error that has ended the session.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn changed(&mut self) -> Result<ValueChange, Error> {
        let mailbox = self.subscription.mailbox();
        poll_fn(|cx| {
            if let Poll::Ready(event) = mailbox.poll(cx) {
                mailbox.finish();
                let event = event.unwrap_or(Err(Error::Closed));
                return Poll::Ready(event.map(|event| ValueChange::Event(event.kind)));
            }
            let Some((data, stat)) = mailbox.take_value() else {
                return Poll::Pending;
            };
            Poll::Ready(Ok(ValueChange::Value(data, stat)))
        })
        .await
    }

    /// Returns whether the server has sent a value that [`changed`](Self::changed) has not returned.
    pub fn has_unused_value(&self) -> bool {
        self.subscription.mailbox().has_value()
    }
}

/// Returns the credit of this session's subscriptions; `None` if the server sends only one value for
/// each. Sessions differ in their credit, so only a few of them subscribe again after each change,
/// and their requests hardly delay the deliveries to the others.
fn credit(client: &Client) -> Option<u8> {
    let session = client
        .session()
        .filter(|_| client.has_extension(Extensions::VALUE_CREDIT))?;
    let index = session.id().0.unsigned_abs() % CREDITS.len() as u64;
    Some(CREDITS.start() + index as u8)
}

fn encode_subscription(credit: Option<u8>, out: &mut Vec<u8>) {
    Extensions::NEXT_VALUE.encode(out);
    out.extend(credit);
}

impl fmt::Debug for ValueWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.subscription.path();
        f.debug_tuple("ValueWatch").field(&path).finish()
    }
}
