//! DIGEST-MD5 tokens, and the messages that carry them between servers.
#![no_main]

#[expect(dead_code, reason = "only the parser is fuzzed")]
#[path = "../../../../server/src/runtime/quorum/sasl.rs"]
mod exchange;

use futures::FutureExt;
use quorate_proto::sasl::{self, PasswordHash, Purpose, Response};
use quorate_server::zab::{self, ServerId};
use tokio::io::{join, sink};

use self::config::{SaslUsers, Secret};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let hash_of = |user: &str| Some(PasswordHash::new(Purpose::CLIENT, user, "secret"));
    let _ = sasl::check(Purpose::CLIENT, "n", input, hash_of);
    if let Ok(response) = Response::new(Purpose::CLIENT, input, ("u", "secret"), "c") {
        // A challenge cannot inject directives into the response.
        assert_eq!(sasl::cnonce(response.as_bytes()).as_deref(), Some("c"));
        let _ = response.is_answered_by(input);
    }
    let login = ("u".to_owned(), Secret::new("secret"));
    let _ = exchange::log_in(&mut join(input, sink()), &login, None).now_or_never();
    let _ = exchange::admit(&mut join(input, sink()), &SaslUsers, ServerId(1)).now_or_never();
});

/// Replaces the server's module, so that every user exists.
mod config {
    use quorate_proto::sasl::{PasswordHash, Purpose};
    pub use quorate_server::config::Secret;

    pub struct SaslUsers;

    impl SaslUsers {
        pub fn hash_of(&self, user: &str) -> Option<PasswordHash> {
            Some(PasswordHash::new(Purpose::SERVER, user, "secret"))
        }

        pub fn second_hash_of(&self, user: &str) -> Option<PasswordHash> {
            Some(PasswordHash::new(Purpose::SERVER, user, "other"))
        }
    }
}

/// Replaces the server's module, so that runs are reproducible.
mod pipeline {
    pub fn nonce() -> std::io::Result<String> {
        Ok("n".to_owned())
    }
}
