//! The types of settings that are neither numbers, times, sizes nor paths.

use std::{collections::BTreeSet, fmt, str::FromStr, sync::Arc};

/// Which four-letter words a server answers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum FourLetterWords {
    /// Every word.
    All,
    /// These words and no other.
    Only(BTreeSet<String>),
}

impl FourLetterWords {
    /// Reads the value of `4lw.commands.whitelist`: words separated by commas, or `*` among them for
    /// all. The word `srvr` is always answered, because `zkServer.sh status` and its like need it.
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

    /// Returns true if `word` is answered.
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

/// Whether whoever connects with TLS shows a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ClientAuth {
    /// It has to.
    #[default]
    Need,
    /// It is asked for one, and served without an identity if it has none.
    Want,
    /// It is not asked.
    None,
}

impl FromStr for ClientAuth {
    type Err = String;

    fn from_str(text: &str) -> Result<ClientAuth, String> {
        match text.to_ascii_lowercase().as_str() {
            "" | "need" => Ok(ClientAuth::Need),
            "want" => Ok(ClientAuth::Want),
            "none" => Ok(ClientAuth::None),
            _ => Err(format!("{text:?} is none of need, want and none")),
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

/// A text that is hidden in logs and `Debug` output.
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
