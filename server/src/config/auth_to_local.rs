//! The rules of `security.auth_to_local`, which map Kerberos principals to short names.

use std::fmt;
use std::str::FromStr;

use regex_lite::Regex;

/// The rules that map a Kerberos principal to a short name. The first one that matches applies.
///
/// ```
/// use quorate_server::config::Config;
///
/// let mut config = Config::new("/var/lib/quorate");
/// config.auth_to_local = "RULE:[2:$1@$0](hbase@.*)s/@.*// DEFAULT".parse()?;
/// # Ok::<(), String>(())
/// ```
#[derive(Debug, Clone)]
pub struct AuthToLocal {
    text: String,
    rules: Vec<Rule>,
}

#[derive(Debug, Clone)]
enum Rule {
    /// `DEFAULT`: the first component, if the principal is in the default realm.
    Default,
    /// `RULE:[components:format](filter)s/from/to/g`.
    Custom {
        components: usize,
        format: String,
        filter: Option<Regex>,
        substitution: Option<Substitution>,
    },
}

#[derive(Debug, Clone)]
struct Substitution {
    from: Regex,
    to: String,
    /// The maximum number of replacements; 0 is unlimited.
    limit: usize,
}

/// A principal of the form `name@REALM` or `name/host@REALM`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Principal<'a> {
    pub(crate) name: &'a str,
    pub(crate) host: Option<&'a str>,
    pub(crate) realm: &'a str,
}

impl<'a> Principal<'a> {
    /// Returns `None` for any other form, including one with escaped characters.
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let (local, realm) = text.split_once('@')?;
        let (name, host) = match local.split_once('/') {
            Some((name, host)) => (name, Some(host)),
            None => (local, None),
        };
        let mut parts = [name, realm].into_iter().chain(host);
        parts
            .all(is_component)
            .then_some(Principal { name, host, realm })
    }
}

fn is_component(text: &str) -> bool {
    !text.is_empty() && !text.contains(['/', '@', '\\'])
}

impl AuthToLocal {
    /// Returns true if a rule depends on the default realm.
    pub(super) fn has_default(&self) -> bool {
        self.rules.iter().any(|rule| matches!(rule, Rule::Default))
    }

    /// Returns the result of the first matching rule; `None` if there is none, or if the result is
    /// not a simple name.
    pub(super) fn short_name(
        &self,
        principal: Principal<'_>,
        default_realm: Option<&str>,
    ) -> Option<String> {
        let mut rules = self.rules.iter();
        let name = rules.find_map(|rule| rule.apply(principal, default_realm));
        name.filter(|name| is_component(name))
    }
}

impl Rule {
    fn apply(&self, principal: Principal<'_>, default_realm: Option<&str>) -> Option<String> {
        let Rule::Custom {
            components,
            format,
            filter,
            substitution,
        } = self
        else {
            return (default_realm == Some(principal.realm)).then(|| principal.name.to_owned());
        };
        let mut parts = vec![principal.realm, principal.name];
        parts.extend(principal.host);
        if parts.len() - 1 != *components {
            return None;
        }
        let text = expand(format, &parts)?;
        if filter.as_ref().is_some_and(|all| !all.is_match(&text)) {
            return None;
        }
        Some(match substitution {
            Some(Substitution { from, to, limit }) => from.replacen(&text, *limit, to).into_owned(),
            None => text,
        })
    }

    /// Consumes the rule at the start of `rest`.
    fn parse(rest: &mut &str) -> Result<Rule, String> {
        if skip(rest, "DEFAULT") {
            return Ok(Rule::Default);
        }
        if !skip(rest, "RULE:[") {
            return Err("expected DEFAULT or RULE:[N:FORMAT](REGEX)s/FROM/TO/g".to_owned());
        }
        let components = until(rest, ':')?.parse::<u8>();
        let components = components.map_err(|_| "expected the number of components after [")?;
        let format = until(rest, ']')?.to_owned();
        if expand(&format, &vec![""; usize::from(components) + 1]).is_none() {
            return Err(format!("the format may refer only to $0 to ${components}"));
        }
        let mut filter = None;
        if skip(rest, "(") {
            filter = Some(regex(&format!("^(?:{})$", unquote(until(rest, ')')?)))?);
        }
        let mut substitution = None;
        if skip(rest, "s/") {
            substitution = Some(Substitution {
                from: regex(&unquote(until(rest, '/')?))?,
                to: replacement(until(rest, '/')?),
                limit: usize::from(!skip(rest, "g")),
            });
        }
        Ok(Rule::Custom {
            components: components.into(),
            format,
            filter,
            substitution,
        })
    }
}

/// Consumes `prefix` if `rest` starts with it.
fn skip(rest: &mut &str, prefix: &str) -> bool {
    let behind = rest.strip_prefix(prefix);
    *rest = behind.unwrap_or(rest);
    behind.is_some()
}

/// Consumes the text up to and including `end`, and returns it without `end`.
fn until<'a>(rest: &mut &'a str, end: char) -> Result<&'a str, String> {
    let found = rest.split_once(end);
    let (text, behind) = found.ok_or_else(|| format!("{end:?} is missing"))?;
    *rest = behind;
    Ok(text)
}

fn regex(pattern: &str) -> Result<Regex, String> {
    Regex::new(pattern).map_err(|error| format!("invalid regular expression: {error}"))
}

/// Translates Java's `\Q…\E`, which encloses literal text, to escapes.
fn unquote(mut java: &str) -> String {
    let mut pattern = String::new();
    while let Some((before, after)) = java.split_once('\\') {
        pattern += before;
        let mut chars = after.chars();
        let escaped = chars.next();
        java = chars.as_str();
        if escaped == Some('Q') {
            let (literal, rest) = java.split_once(r"\E").unwrap_or((java, ""));
            pattern += &regex_lite::escape(literal);
            java = rest;
        } else {
            pattern.push('\\');
            pattern.extend(escaped);
        }
    }
    pattern + java
}

/// Replaces each `$N` with that part. Returns `None` if there is no such part.
fn expand(format: &str, parts: &[&str]) -> Option<String> {
    let mut pieces = format.split('$');
    let mut text = pieces.next()?.to_owned();
    for piece in pieces {
        let literal = piece.trim_start_matches(|char: char| char.is_ascii_digit());
        let index: usize = piece[..piece.len() - literal.len()].parse().ok()?;
        text.extend([*parts.get(index)?, literal]);
    }
    Some(text)
}

/// Translates a replacement from Java's syntax, in which `$1x` is group 1 followed by `x`, and a
/// backslash escapes the next character.
fn replacement(java: &str) -> String {
    let mut text = String::new();
    let mut chars = java.chars().peekable();
    while let Some(char) = chars.next() {
        match char {
            '\\' if chars.next_if_eq(&'$').is_some() => text.push_str("$$"),
            '\\' => text.extend(chars.next()),
            '$' => match chars.next_if(char::is_ascii_digit) {
                Some(group) => text.extend(['$', '{', group, '}']),
                None => text.push('$'),
            },
            char => text.push(char),
        }
    }
    text
}

/// The single rule `DEFAULT`.
impl Default for AuthToLocal {
    fn default() -> Self {
        AuthToLocal {
            text: "DEFAULT".to_owned(),
            rules: vec![Rule::Default],
        }
    }
}

impl FromStr for AuthToLocal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut rules = Vec::new();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let from = rest;
            let rule = Rule::parse(&mut rest);
            rules.push(rule.map_err(|error| format!("invalid rule at {from:?}: {error}"))?);
            rest = rest.trim_start();
        }
        let text = text.to_owned();
        Ok(AuthToLocal { text, rules })
    }
}

impl fmt::Display for AuthToLocal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::damage::damaged;

    use super::*;

    fn short_name(rules: &str, principal: &str) -> Option<String> {
        let rules: AuthToLocal = rules.parse().ok()?;
        rules.short_name(Principal::parse(principal)?, Some("HOME"))
    }

    #[test]
    fn auth_to_local_applies_the_first_matching_rule() {
        let several = "RULE:[1:$1@$0](.*@AWAY)s/@.*// RULE:[2:$2](root)\n DEFAULT";
        for (rules, principal, expected) in [
            ("DEFAULT", "alice@HOME", Some("alice")),
            ("DEFAULT", "hbase/worker@HOME", Some("hbase")),
            ("DEFAULT", "alice@AWAY", None),
            ("", "alice@HOME", None),
            (several, "bob@AWAY", Some("bob")),
            (several, "bob/root@HOME", Some("root")),
            (several, "bob/host@HOME", Some("bob")),
            (several, "bob/host@AWAY", None),
            // The filter must match the whole text, in each alternative.
            (several, "bob@AWAY.EVIL", None),
            ("RULE:[1:$1](a|b)", "ab@HOME", None),
            ("RULE:[2:$2-$1.$0]", "a/b@R", Some("b-a.R")),
            ("RULE:[1:$1]s/a/x/", "banana@R", Some("bxnana")),
            ("RULE:[1:$1]s/a/x/g", "banana@R", Some("bxnxnx")),
            (r"RULE:[1:$1]s/(\w+)\.(\w+)/$2_$1\$/", "a.b@R", Some("b_a$")),
            (r"RULE:[1:$1@$0](.*@\QA.B\E$)s/@\QA.B//", "u@A.B", Some("u")),
            (r"RULE:[1:$0](\QA.B)", "u@AxB", None),
            (r"RULE:[1:$1](\\Q|u)", "u@R", Some("u")),
            // A component is not expanded again.
            ("RULE:[1:$1]", "$0@R", Some("$0")),
            // A result that is not a simple name does not fall through to the next rule.
            ("RULE:[1:$1@$0] DEFAULT", "alice@HOME", None),
            ("RULE:[1:$1]s/.*// DEFAULT", "alice@HOME", None),
        ] {
            assert!(rules.parse::<AuthToLocal>().is_ok(), "{rules}");
            let found = short_name(rules, principal);
            assert_eq!(found.as_deref(), expected, "{rules} for {principal}");
        }
    }

    #[test]
    fn auth_to_local_ignores_unusual_principals() {
        for principal in [r"a\@HOME@R", r"a\/b@HOME", "a/b/c@HOME", "a/@HOME", "@HOME"] {
            assert_eq!(Principal::parse(principal), None, "{principal}");
        }
    }

    #[test]
    fn auth_to_local_syntax_errors_are_reported() {
        for (rules, reason) in [
            ("default", "expected DEFAULT"),
            ("RULE:[x:$1]", "number of components"),
            ("RULE:[1:$1", "']' is missing"),
            ("RULE:[1:$2]", "only to $0 to $1"),
            ("RULE:[1:$]", "only to $0 to $1"),
            ("RULE:[1:$1]([)", "invalid regular expression"),
            ("RULE:[1:$1]s/a/b", "'/' is missing"),
            ("RULE:[1:$1]s/a/b//L", "at \"/L\""),
        ] {
            let error = rules.parse::<AuthToLocal>().unwrap_err();
            assert!(error.contains(reason), "{rules}: {error}");
        }
    }

    #[test]
    fn auth_to_local_does_not_panic_on_corrupt_rules() {
        let rules = r"RULE:[2:$1@$0](h.*)s/(h)/$1\$/g DEFAULT";
        damaged(&[rules.into()], |_, rules| {
            short_name(&String::from_utf8_lossy(rules), "hbase/worker@HOME");
        });
    }
}
