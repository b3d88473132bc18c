//! An async client for ZooKeeper, Quorate and other ZooKeeper-compatible servers.
//!
//! Start with [`Client`], a cheap handle to a session whose connection is owned by a background
//! task. Operations execute in call order, every future is safe to drop, and every error reports
//! whether the operation took effect ([`Error::outcome`]).
//!
//! # Examples
//!
//! ```no_run
//! use futures::StreamExt;
//! use quorate_client::{Client, CreateMode, Error};
//!
//! # async fn demo() -> Result<(), Error> {
//! let client = Client::connect("zk1:2181,zk2:2181,zk3:2181/app").await?;
//!
//! // One-shot watch: the next change after this read.
//! let (data, stat, watch) = client.get_data_watched("/config").await?;
//! println!("{} bytes in version {}", data.len(), stat.version);
//! println!("{:?}", watch.await?.kind);
//!
//! // Persistent watch: a stream of all changes in a subtree.
//! let mut changes = client.watch_recursive("/workers").await?;
//! client.create("/workers/w-", "10.0.0.7", CreateMode::EphemeralSequential).await?;
//! println!("{:?}", changes.next().await);
//! # Ok(())
//! # }
//! ```
//!
//! # Sharing a session
//!
//! Handles are cheap to clone, and thousands of tasks can share a session: requests go through a
//! lock-free queue and are pipelined in batches. [`with_chroot`](Client::with_chroot) returns a
//! handle for a subtree, and [`linearizable`](Client::linearizable) returns one with linearizable
//! reads. Recipes accept any handle.
//!
//! ```no_run
//! # async fn demo(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
//! let billing = client.with_chroot("/apps/billing")?;
//! let (balance, _) = billing.linearizable().get_data("/balance").await?;
//! # let _ = balance;
//! # Ok(())
//! # }
//! ```
//!
//! Give bulk transfers a client of their own, not a clone. A session's heartbeats wait behind its
//! earlier requests, so a backlog of about half the session timeout costs it its locks and
//! leadership, even while replies keep arriving.
//!
//! # Server list and read-only mode
//!
//! Host names are resolved on every connection attempt. [`update_servers`](Client::update_servers)
//! replaces the server list without ending the session, and
//! [`follow_membership`](ClientBuilder::follow_membership) does so automatically after each
//! reconfiguration. With [`read_only`](ClientBuilder::read_only), a client may start on a server
//! that is partitioned from its ensemble. Writes then fail with [`Error::ReadOnly`] until the
//! client has found a read-write server.
//!
//! # Session expiry
//!
//! The ensemble expires a session after receiving nothing from it for the session timeout. No
//! session expires while the ensemble itself is down. Expiry deletes the session's ephemeral znodes
//! and fails its pending requests and one-shot watches.
//!
//! The client then opens a new session automatically, with the same settings and credentials, and
//! later requests use it. Persistent watches continue as they do after a reconnect, and Quorate
//! servers still report [the outcome of writes](Client#connection-loss) whose replies were lost.
//! [`states`](Client::states) reports both the expiry and the new session.
//!
//! - [`each_session`](Client::each_session) runs code in every session, for example to recreate an
//!   ephemeral znode.
//! - [`this_session`](Client::this_session) returns a handle whose requests fail after the expiry,
//!   for steps that must happen in one session.
//! - [`ClientBuilder::renew_session`] turns renewal off, so that the client ends with its session.
//!
//! # Fencing after session expiry
//!
//! A process that holds leadership through an ephemeral znode must stop writing once that znode is
//! gone, because another process may have taken over. So if a session in which the client created
//! ephemeral znodes expires, each handle rejects one write with [`Error::SessionExpired`], without
//! sending it. Treat that error as the loss of everything those znodes represented. Do not delete
//! them: znodes with the same names now belong to other sessions.
//!
//! | Case | Behaviour |
//! |---|---|
//! | Rejected write | The first one on each handle. [`retry`](Client::retry) and [`retry_idempotent`](Client::retry_idempotent) return the error instead of retrying. Reads are served. |
//! | Exception | A write that creates an ephemeral znode, alone or in a transaction, is sent. If it succeeds, the handle is no longer fenced. |
//! | Clones | Each is fenced separately. A clone of a handle that is still fenced shares its fence, also at later expiries, so the two reject one write between them. |
//! | Not affected | Handles from [`this_session`](Client::this_session) and [`each_session`](Client::each_session), which end with the session; znodes created through them; and the recipes, whose guards report the loss. |
//!
//! # Shutdown
//!
//! A client ends when [`close`](Client::close) is called, when its last handle is dropped, or when
//! all servers reject a credential. All pending requests and watches then fail, and the
//! [`states`](Client::states) stream ends.
//!
//! When `main` returns, the runtime's shutdown closes all sessions, which deletes their ephemeral
//! znodes immediately even without a call to [`close`](Client::close). It waits up to a second for
//! the requests in flight. The znodes remain until the session expires if those take longer, if no
//! server is reachable, or if the process ends without that shutdown: by a
//! crash, an unhandled signal or [`std::process::exit`].
//! [`detach`](Client::detach) leaves a session open so that it can be resumed.
//!
//! With a [session file](ClientBuilder::session_file), the next process closes the session of one that
//! has crashed, so nothing waits for the expiry.
//!
//! A session with a live [`SessionHold`], such as that of a lock guard in `spawn_blocking`,
//! outlives the runtime. The client reports [`State::Closed`] and accepts no requests, but a thread
//! keeps sending heartbeats on the current connection, and dropping the last hold closes the
//! session. That drop waits up to a second for the server. If the connection fails, or if the hold is
//! never dropped, the session expires.
//!
//! # TLS and SASL
//!
//! With the `tls` feature, [`ClientBuilder::tls`] secures every connection; [`TlsOptions`] names
//! the trusted CAs. The feature enables the `ring` provider of rustls. An application that also uses
//! rustls must call `CryptoProvider::install_default` at its start, because rustls panics if it has
//! to choose between two providers.
//!
//! [`ClientBuilder::sasl_digest_md5`] provides mutual authentication with a
//! password, and [`ClientBuilder::sasl_kerberos`] with Kerberos:
//!
//! ```no_run
//! # async fn demo(password: String) -> Result<(), quorate_client::Error> {
//! use quorate_client::{Acl, Client, CreateMode, CreateOptions, Perms};
//!
//! let client = Client::builder()
//!     .sasl_digest_md5("alice", password)
//!     .connect("zk1:2181")
//!     .await?;
//! let acl = [Acl::new(Perms::ALL, "sasl", "alice")];
//! let only_alice = CreateOptions::new(CreateMode::Persistent).acl(&acl);
//! client.create("/alice", "", only_alice).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Metrics
//!
//! With the `metrics` feature, the client reports to the recorder of the `metrics` crate. Install
//! the recorder before building the client.
//!
//! | Name | Kind | Labels | Meaning |
//! |---|---|---|---|
//! | `quorate_client_requests_total` | counter | `operation` | completed requests |
//! | `quorate_client_request_errors_total` | counter | `operation`, `code` | requests that failed or were lost with their connection |
//! | `quorate_client_request_seconds` | histogram | `operation` | time from sending a request to its reply |
//! | `quorate_client_requests_in_flight` | gauge | | requests in flight |
//! | `quorate_client_watches` | gauge | | watched znodes, counted once per kind of watch |
//! | `quorate_client_connections` | gauge | | open connections |
//! | `quorate_client_connections_made_total` | counter | | successful connections, including reconnects |
//! | `quorate_client_connections_lost_total` | counter | | connections lost before the end of their session |
//! | `quorate_client_connect_failures_total` | counter | | failed attempts to connect |
//! | `quorate_client_sessions_expired_total` | counter | | sessions that expired |
//! | `quorate_client_sent_bytes_total` | counter | | bytes sent, before TLS |
//! | `quorate_client_received_bytes_total` | counter | | bytes received, after TLS |
//!
//! The label values are the names of [`OpCode`] variants and [`ErrorCode::name`]. Heartbeats, and
//! the requests that restore watches and credentials on a new connection, are not counted.
//!
//! # Tracing
//!
//! Every operation has a `tracing` span named `request`, with level `DEBUG` and target
//! `quorate_client::request`. It lasts from the call until the [`Reply`] completes or is dropped.
//! Its fields are `operation`, `path`, `xid`, `zxid` and `outcome`, which is `ok`, an error, or
//! empty if the reply was dropped.

// Compiles and runs the examples of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[doc(hidden)]
pub mod __private;
mod auth;
mod builder;
mod call;
mod chroot;
mod client;
mod connect_string;
mod create;
mod ensemble;
mod error;
mod handle_key;
mod host;
mod inheritance;
mod lifecycle;
mod listing;
mod membership;
mod metrics;
mod net;
mod operations;
mod platform;
mod reply;
mod retry;
mod session;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod simulation;
mod state;
mod subtree;
mod suspension;
mod transaction;
mod value_watch;
mod watch;

pub use auth::Identity;
pub use builder::ClientBuilder;
pub use client::Client;
pub use connect_string::ConnectString;
pub use create::{CreateOptions, Created, Data, OPEN_ACL};
pub use ensemble::{EnsembleConfig, EnsembleMember};
pub use error::{Error, Outcome};
#[doc(hidden)]
pub use handle_key::HandleKey;
pub use membership::Membership;
pub use net::kerberos::KerberosOptions;
#[doc(hidden)]
pub use net::resolver::HostName;
#[cfg(feature = "tls")]
pub use net::tls::TlsOptions;
pub use quorate_proto::jute::DecodeError;
pub use quorate_proto::{Acl, CreateMode, ErrorCode, Id, OpCode, Perms, SessionId, Stat, path};
pub use reply::Reply;
pub use retry::RetryPolicy;
pub use session::hold::SessionHold;
pub use session::status::Session;
pub use state::State;
#[cfg(feature = "tls")]
pub use tokio_rustls::rustls;
pub use transaction::{MultiRead, ReadResult, Transaction, TransactionResult};
pub use watch::event::{EventKind, WatchedEvent};
pub use watch::handles::{OneshotWatch, PersistentWatch};
