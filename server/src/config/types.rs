//! Value types of settings, other than numbers, durations, sizes and paths.

use std::{collections::BTreeSet, fmt, str::FromStr, sync::Arc};

/// The file in the data directory from which an embedded member, and the commands of
/// `quorate-server`, read its settings.
pub(super) const EMBEDDED_FILE: &str = "embedded.cfg";

/// How the ensemble of a member inside an application gets its members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Embedding {
    /// Each member uses the list that it was started with.
    Fixed,
    /// The members are in the replicated log.
    Replica,
}

/// The enabled four-letter words.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum FourLetterWords {
    /// Every word.
    All,
    /// Only these words.
    Only(BTreeSet<String>),
}

impl FourLetterWords {
    /// Parses the value of `4lw.commands.whitelist`: a comma-separated list, in which `*` enables
    /// all words. `srvr` is always enabled, because `zkServer.sh status` and similar tools need it.
    ///
    /// ```
    /// use quorate_server::config::FourLetterWords;
    ///
    /// let words = FourLetterWords::from_list("ruok, stat");
    /// assert!(words.allows("stat") && words.allows("srvr"));
    /// assert!(!words.allows("mntr"));
    /// assert!(FourLetterWords::from_list("*").allows("mntr"));
    /// ```
    pub fn from_list(list: &str) -> FourLetterWords {
        let words = list
            .split(',')
            .map(str::trim)
            .filter(|word| !word.is_empty());
        let words: BTreeSet<String> = words.chain(["srvr"]).map(str::to_owned).collect();
        if words.contains("*") {
            FourLetterWords::All
        } else {
            FourLetterWords::Only(words)
        }
    }

    /// Returns true if `word` is enabled.
    pub fn allows(&self, word: &str) -> bool {
        match self {
            FourLetterWords::All => true,
            FourLetterWords::Only(words) => words.contains(word),
        }
    }
}

impl fmt::Display for FourLetterWords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FourLetterWords::All => f.write_str("*"),
            FourLetterWords::Only(words) => {
                let words: Vec<&str> = words.iter().map(String::as_str).collect();
                f.write_str(&words.join(","))
            }
        }
    }
}

/// Whether TLS clients must present a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ClientAuth {
    /// A certificate is required.
    #[default]
    Need,
    /// A certificate is requested. A client without one is served as unauthenticated.
    Want,
    /// No certificate is requested.
    None,
}

impl FromStr for ClientAuth {
    type Err = String;

    fn from_str(text: &str) -> Result<ClientAuth, String> {
        match text.to_ascii_lowercase().as_str() {
            "" | "need" => Ok(ClientAuth::Need),
            "want" => Ok(ClientAuth::Want),
            "none" => Ok(ClientAuth::None),
            _ => Err(format!(
                "invalid value {text:?}: expected need, want or none"
            )),
        }
    }
}

impl fmt::Display for ClientAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ClientAuth::Need => "need",
            ClientAuth::Want => "want",
            ClientAuth::None => "none",
        })
    }
}

/// A string that is redacted in logs and `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Arc<str>);

impl Secret {
    /// Wraps `text`.
    pub fn new(text: &str) -> Secret {
        Secret(Arc::from(text))
    }

    /// Returns the text.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(hidden)")
    }
}

/// Returns true if the value of `key` may be a password, and must not appear in a message.
pub(crate) fn is_secret(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let signs = ["pass", "secret", "superdigest"];
    signs.iter().any(|sign| key.contains(sign)) && !key.ends_with("path")
}
