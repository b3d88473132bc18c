//! SASL with DIGEST-MD5 (RFC 2831): both sides prove that they know a password without sending it
//! (spec: client protocol, section 13).
//!
//! ```text
//! client                                  server
//!   ──────────── an empty token ──────────►
//!   ◄── Challenge: realm, a fresh nonce ───
//!   ─── Response: user, a proof for it ───►
//!   ◄──────── rspauth: its own proof ──────
//! ```

use std::fmt;

use md5::{Digest, Md5};

/// The service to authenticate to: the realm and digest URI that both sides include in the hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Purpose {
    realm: &'static str,
    uri: &'static str,
}

impl Purpose {
    /// Authentication of a client to a server, independent of the server's host name.
    pub const CLIENT: Purpose = Purpose {
        realm: "zk-sasl-md5",
        uri: "zookeeper/zk-sasl-md5",
    };

    /// Authentication between the servers of an ensemble, independent of their host names.
    pub const SERVER: Purpose = Purpose {
        realm: "zk-quorum-sasl-md5",
        uri: "zookeeper-quorum/zk-quorum-sasl-md5",
    };
}

/// Each server nonce is used only once.
const NONCE_COUNT: &str = "00000001";

/// A response must be shorter than this (RFC 2831, section 2.1.2). The limit matters because
/// responses come from unauthenticated peers.
const RESPONSE_LIMIT: usize = 4096;

/// A hash of a user's password. It does not reveal the password, but is sufficient to authenticate,
/// so it must be kept secret.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PasswordHash([u8; 16]);

impl PasswordHash {
    /// Computes the hash.
    pub fn new(purpose: Purpose, user: &str, password: &str) -> Self {
        PasswordHash::in_realm(user, purpose.realm, password)
    }

    fn in_realm(user: &str, realm: &str, password: &str) -> Self {
        let [user, realm, password] = [user, realm, password].map(hashed);
        PasswordHash(md5(&[&user, b":", &realm, b":", &password]))
    }
}

/// Omits the hash.
impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(hidden)")
    }
}

/// Returns the server's challenge. `nonce` must not be reused.
pub fn challenge(purpose: Purpose, nonce: &str) -> String {
    let realm = quote(purpose.realm);
    let nonce = quote(nonce);
    format!("realm={realm},nonce={nonce},charset=utf-8,algorithm=md5-sess")
}

/// Verifies a client's response to the challenge with the given nonce.
///
/// Returns the user and the server's own proof, or `None` if the response is invalid or `hash_of`
/// returns no hash for the user.
pub fn check(
    purpose: Purpose,
    nonce: &str,
    response: &[u8],
    hash_of: impl FnOnce(&str) -> Option<PasswordHash>,
) -> Option<(String, String)> {
    if response.len() >= RESPONSE_LIMIT {
        return None;
    }
    let directives = directives(response).ok()?;
    let find = |wanted: &str| {
        let found = directives.iter().find(|(name, _)| name == wanted);
        found.map(|(_, value)| value.as_str())
    };
    let user = find("username")?;
    let proof = Proof {
        hash: hash_of(user)?,
        nonce,
        cnonce: find("cnonce")?,
        uri: find("digest-uri")?,
        authzid: find("authzid"),
    };
    let fits = find("realm") == Some(purpose.realm)
        && find("nonce") == Some(nonce)
        && find("nc") == Some(NONCE_COUNT)
        && find("qop").is_none_or(|qop| qop == "auth")
        && proof.uri.eq_ignore_ascii_case(purpose.uri)
        && find("response") == Some(&proof.of("AUTHENTICATE"));
    fits.then(|| (user.to_owned(), format!("rspauth={}", proof.of(""))))
}

/// Returns the client nonce of a [verified](check) response.
pub fn cnonce(response: &[u8]) -> Option<String> {
    let mut directives = directives(response).ok()?.into_iter();
    let cnonce = directives.find(|(name, _)| name == "cnonce")?;
    Some(cnonce.1)
}

/// A client's response to a challenge.
#[derive(Debug)]
pub struct Response {
    text: String,
    /// The `rspauth` value that proves that the server also knows the password.
    expected: String,
}

impl Response {
    /// Computes the response to a challenge. The client nonce `cnonce` must not be reused.
    ///
    /// # Errors
    ///
    /// Fails if the challenge is malformed, or requires another algorithm than `md5-sess` or
    /// another quality of protection than `auth`.
    pub fn new(
        purpose: Purpose,
        challenge: &[u8],
        (user, password): (&str, &str),
        cnonce: &str,
    ) -> Result<Self, String> {
        let directives = directives(challenge)?;
        let find = |wanted: &str| {
            let found = directives.iter().find(|(name, _)| name == wanted);
            found.map(|(_, value)| value.as_str())
        };
        if let Some(algorithm) = find("algorithm").filter(|name| *name != "md5-sess") {
            return Err(format!(
                "the server requires the algorithm {algorithm:?}, not md5-sess"
            ));
        }
        let has_auth = |offer: &str| offer.split(',').any(|qop| qop.trim() == "auth");
        if let Some(offer) = find("qop").filter(|offer| !has_auth(offer)) {
            return Err(format!(
                "the server requires the quality of protection {offer:?}; use TLS instead"
            ));
        }
        let nonce = find("nonce").ok_or("the server's challenge has no nonce")?;
        let realm = find("realm").unwrap_or(purpose.realm);
        let proof = Proof {
            hash: PasswordHash::in_realm(user, realm, password),
            nonce,
            cnonce,
            uri: purpose.uri,
            authzid: None,
        };
        let text = format!(
            "charset=utf-8,username={},realm={},nonce={},nc={NONCE_COUNT},cnonce={},\
             digest-uri={},maxbuf=65536,response={},qop=auth",
            quote(user),
            quote(realm),
            quote(nonce),
            quote(cnonce),
            quote(purpose.uri),
            proof.of("AUTHENTICATE"),
        );
        let expected = proof.of("");
        Ok(Response { text, expected })
    }

    /// Returns the token to send.
    pub fn as_bytes(&self) -> &[u8] {
        self.text.as_bytes()
    }

    /// Returns whether the server's final token proves that it knows the password.
    ///
    /// # Errors
    ///
    /// Fails if the token is malformed.
    pub fn is_answered_by(&self, verdict: &[u8]) -> Result<bool, String> {
        let is_proof =
            |(name, value): &(String, String)| name == "rspauth" && *value == self.expected;
        Ok(directives(verdict)?.iter().any(is_proof))
    }
}

/// The values that both sides hash.
struct Proof<'a> {
    hash: PasswordHash,
    nonce: &'a str,
    cnonce: &'a str,
    uri: &'a str,
    /// The authorization identity, if the client sent one.
    authzid: Option<&'a str>,
}

impl Proof<'_> {
    /// Returns the client's proof for the method `AUTHENTICATE`, or the server's for an empty
    /// method.
    fn of(&self, method: &str) -> String {
        let nonce = self.nonce.as_bytes();
        let cnonce = self.cnonce.as_bytes();
        let authzid = self.authzid.map(|user| format!(":{user}"));
        let authzid = authzid.unwrap_or_default();
        let key = hex(&md5(&[
            &self.hash.0,
            b":",
            nonce,
            b":",
            cnonce,
            authzid.as_bytes(),
        ]));
        let target = hex(&md5(&[method.as_bytes(), b":", self.uri.as_bytes()]));
        hex(&md5(&[
            key.as_bytes(),
            b":",
            nonce,
            format!(":{NONCE_COUNT}:").as_bytes(),
            cnonce,
            b":auth:",
            target.as_bytes(),
        ]))
    }
}

/// Parses `name=value,name="value"`.
fn directives(text: &[u8]) -> Result<Vec<(String, String)>, String> {
    let malformed = || String::from("malformed DIGEST-MD5 message");
    let mut rest = std::str::from_utf8(text).map_err(|_| malformed())?;
    let mut found = Vec::new();
    loop {
        rest = rest.trim_start_matches([',', ' ', '\t', '\r', '\n']);
        if rest.is_empty() {
            return Ok(found);
        }
        let (name, value) = rest.split_once('=').ok_or_else(malformed)?;
        let value = value.trim_start();
        let (value, behind) = match value.strip_prefix('"') {
            Some(quoted) => unquote(quoted).ok_or_else(malformed)?,
            None => {
                let end = value.find(',').unwrap_or(value.len());
                (value[..end].trim_end().to_owned(), &value[end..])
            }
        };
        found.push((name.trim().to_ascii_lowercase(), value));
        rest = behind;
    }
}

/// Returns the value up to the closing quote, and the rest.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut chars = text.chars();
    loop {
        match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => value.push(chars.next()?),
            other => value.push(other),
        }
    }
}

fn quote(value: &str) -> String {
    let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
    format!("\"{escaped}\"")
}

/// Encodes text in ISO 8859-1 if possible, otherwise in UTF-8.
fn hashed(text: &str) -> Vec<u8> {
    let latin: Result<Vec<u8>, _> = text.chars().map(u8::try_from).collect();
    latin.unwrap_or_else(|_| text.as_bytes().to_vec())
}

fn md5(parts: &[&[u8]]) -> [u8; 16] {
    let mut hash = Md5::new();
    for part in parts {
        hash.update(part);
    }
    hash.finalize().into()
}

fn hex(bytes: &[u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples of RFC 2831, section 4.
    #[test]
    fn proofs_match_the_rfc_examples() {
        for (uri, nonce, cnonce, response, rspauth) in [
            (
                "imap/elwood.innosoft.com",
                "OA6MG9tEQGm2hh",
                "OA6MHXh6VqTrRk",
                "d388dad90d4bbd760a152321f2143af7",
                "ea40f60335c427b5527b84dbabcdfffd",
            ),
            (
                "acap/elwood.innosoft.com",
                "OA9BSXrbuRhWay",
                "OA9BSuZWMSpW8m",
                "6084c6db3fede7352c551284490fd0fc",
                "2f0b3d7c3c2e486600ef710726aa2eae",
            ),
        ] {
            let proof = Proof {
                hash: PasswordHash::in_realm("chris", "elwood.innosoft.com", "secret"),
                nonce,
                cnonce,
                uri,
                authzid: None,
            };
            assert_eq!(proof.of("AUTHENTICATE"), response);
            assert_eq!(proof.of(""), rspauth);
        }
    }

    /// Recorded between a Java client and an Apache ZooKeeper server.
    #[test]
    fn authzid_is_included_in_the_hash() {
        let nonce = "XnF2uHK/4KXCIyyzjeUbsVBKvrkkgCYIvT0zm4nE";
        let response = format!(
            "charset=utf-8,username=\"bob\",realm=\"zk-sasl-md5\",nonce=\"{nonce}\",nc=00000001,\
             cnonce=\"OA6MG9tEQGm2hh\",digest-uri=\"zookeeper/zk-sasl-md5\",maxbuf=65536,\
             response=33c6a1fb6b37d29420e585eecf99c9e6,qop=auth,authzid=\"bob\""
        );
        let hash = |user: &str| Some(PasswordHash::new(Purpose::CLIENT, user, "bobpw"));
        let checked = check(Purpose::CLIENT, nonce, response.as_bytes(), hash);
        let proof = "rspauth=ad42ef814bcb09130fd28ea9ad093efc".to_owned();
        assert_eq!(checked, Some(("bob".to_owned(), proof)));
        assert_eq!(
            check(Purpose::CLIENT, "other", response.as_bytes(), hash),
            None
        );

        let padded = |bytes: usize| {
            let padding = "x".repeat(bytes - response.len() - ",padding=".len());
            format!("{response},padding={padding}")
        };
        for (bytes, accepted) in [(RESPONSE_LIMIT - 1, true), (RESPONSE_LIMIT, false)] {
            let checked = check(Purpose::CLIENT, nonce, padded(bytes).as_bytes(), hash);
            assert_eq!(checked.is_some(), accepted, "{bytes} bytes");
        }
    }

    /// CVE-2026-100252.
    #[test]
    fn authzid_does_not_change_the_identity() {
        let hash = |user: &str| PasswordHash::new(Purpose::CLIENT, user, &format!("{user}pw"));
        let Purpose { realm, uri } = Purpose::CLIENT;
        let proof = Proof {
            hash: hash("bob"),
            nonce: "n",
            cnonce: "c",
            uri,
            authzid: Some("super"),
        };
        let response = format!(
            "username=bob,realm={realm},nonce=n,nc={NONCE_COUNT},cnonce=c,digest-uri=\"{uri}\",\
             response={},authzid=super",
            proof.of("AUTHENTICATE")
        );
        let checked = check(Purpose::CLIENT, "n", response.as_bytes(), |user| {
            Some(hash(user))
        });
        assert_eq!(checked.unwrap().0, "bob");
    }

    /// Recorded between two Apache ZooKeeper servers.
    #[test]
    fn quorum_authentication_uses_its_own_realm() {
        let nonce = "/HHDkjYQTHcn4c14e+uX2CTPf/alD7reoFGn1Np+";
        let response = format!(
            "charset=utf-8,username=\"zk\",realm=\"zk-quorum-sasl-md5\",nonce=\"{nonce}\",nc=00000001,\
             cnonce=\"XaVu4CR1uL9xRTpAAuNIeU5601usBPOJqSgxihMu\",\
             digest-uri=\"zookeeper-quorum/zk-quorum-sasl-md5\",maxbuf=65536,\
             response=323d3d721f602f6dbcadd121499ab85e,qop=auth,authzid=\"zk\""
        );
        let hash = |user: &str| Some(PasswordHash::new(Purpose::SERVER, user, "qpass"));
        let checked = check(Purpose::SERVER, nonce, response.as_bytes(), hash);
        let proof = "rspauth=f44b7ba47ab8dea159c6c956364cc902".to_owned();
        assert_eq!(checked, Some(("zk".to_owned(), proof)));
    }

    #[test]
    fn mutual_authentication_requires_the_right_password() {
        let purpose = Purpose::CLIENT;
        let challenge = challenge(purpose, "n\"1,");
        for (password, right) in [("a\"b,c=d€", true), ("wrong", false)] {
            let known = ("bob", "a\"b,c=d€");
            let response = Response::new(purpose, challenge.as_bytes(), known, "c1").unwrap();
            let hash = |user: &str| Some(PasswordHash::new(purpose, user, password));
            let checked = check(purpose, "n\"1,", response.as_bytes(), hash);
            assert_eq!(checked.is_some(), right);
            if let Some((user, proof)) = checked {
                assert_eq!(user, "bob");
                assert!(response.is_answered_by(proof.as_bytes()).unwrap());
                assert!(!response.is_answered_by(b"rspauth=00").unwrap());
            }
        }
    }

    #[test]
    fn challenge_parsing_tolerates_order_and_whitespace() {
        for text in [
            r#"realm="r",nonce="n\"1,",charset=utf-8,algorithm=md5-sess"#,
            r#", algorithm=md5-sess ,nonce = "n\"1,", realm="r", realm="other",qop="auth-int, auth""#,
        ] {
            let response = Response::new(Purpose::CLIENT, text.as_bytes(), ("u", "p"), "c");
            let response = String::from_utf8(response.unwrap().as_bytes().to_vec()).unwrap();
            assert!(
                response.contains(r#"realm="r",nonce="n\"1,""#),
                "{response}"
            );
        }
    }

    #[test]
    fn invalid_challenge_is_rejected() {
        for (text, reason) in [
            ("", "no nonce"),
            (",,", "no nonce"),
            ("realm", "malformed"),
            ("nonce=\"n", "malformed"),
            ("nonce=\"n\\", "malformed"),
            ("nonce=n,algorithm=md5", "\"md5\""),
            ("nonce=n,qop=auth-conf", "\"auth-conf\""),
        ] {
            let response = Response::new(Purpose::CLIENT, text.as_bytes(), ("u", "p"), "c");
            let error = response.unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
        assert!(Response::new(Purpose::CLIENT, b"nonce=\xff", ("u", "p"), "c").is_err());
    }
}
