//! Parses JAAS configuration files, which define users and passwords as options of login modules.

use std::env;
use std::path::PathBuf;
use std::str::Chars;

/// Looks up a Java system property.
type Properties<'a> = dyn Fn(&str) -> Option<String> + 'a;

/// The sections of a file.
#[derive(Debug)]
pub struct JaasFile(Vec<Section>);

#[derive(Debug, Default)]
struct Section {
    name: String,
    /// The options of all its modules.
    options: Vec<(String, String)>,
    /// Whether it uses the Kerberos login module.
    has_kerberos: bool,
    /// Why a value could not be expanded. It matters only if the section is used: other sections
    /// may refer to the properties of other programs.
    error: Option<String>,
    /// The users whose passwords could not be expanded, each with the reason.
    disabled: Vec<(String, String)>,
}

impl Section {
    /// Adds an option, or records why its value is unknown.
    fn add(&mut self, key: String, value: Result<String, String>) {
        match (value, key.strip_prefix("user_")) {
            (Ok(value), _) => self.options.push((key, value)),
            (Err(why), Some(user)) => self.disabled.push((user.to_owned(), why)),
            (Err(why), None) => self.error = self.error.take().or(Some(why)),
        }
    }
}

impl JaasFile {
    /// Parses a file, and replaces each `${name}` in a value with that property. An error has a
    /// line number, but never quotes the text, which contains passwords.
    pub fn parse(text: &str, property: &Properties<'_>) -> Result<Self, String> {
        let mut tokens = Tokens(text);
        JaasFile::parse_sections(&mut tokens, property).map_err(|what| tokens.locate(text, &what))
    }

    fn parse_sections(tokens: &mut Tokens<'_>, property: &Properties<'_>) -> Result<Self, String> {
        let text = tokens.0;
        let mut sections = Vec::new();
        while !tokens.is_at_end() {
            let mut section = Section {
                name: tokens.word()?,
                ..Section::default()
            };
            tokens.expect('{')?;
            while !tokens.skips('}') {
                let class = tokens.word()?;
                section.has_kerberos |= class.ends_with(".Krb5LoginModule");
                // The control flag, such as `required`.
                let flag = tokens.word().unwrap_or_default().to_ascii_lowercase();
                if !["required", "requisite", "sufficient", "optional"].contains(&&*flag) {
                    let what = "a login module needs a flag such as `required`; only its last \
                         option ends with ';'";
                    return Err(what.to_owned());
                }
                while !tokens.skips(';') {
                    let key = tokens.word()?;
                    tokens.expect('=')?;
                    let value = expand(&tokens.word()?, property);
                    section.add(key, value.map_err(|what| tokens.locate(text, &what)));
                }
            }
            tokens.expect(';')?;
            sections.push(section);
        }
        Ok(JaasFile(sections))
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|section| section.name == name)
    }

    /// Returns the users that a section defines with `user_NAME="PASSWORD"` options.
    pub fn users(&self, name: &str) -> Result<Vec<(&str, &str)>, String> {
        let options = self.section(name)?.options.iter();
        let users = options.filter_map(|(key, value)| Some((key.strip_prefix("user_")?, &**value)));
        Ok(users.collect())
    }

    /// Returns the users of a section whose passwords are unknown, each with the reason.
    pub fn disabled_users(&self, name: &str) -> &[(String, String)] {
        self.section(name).map_or(&[], |section| &section.disabled)
    }

    /// Returns the credentials that a section uses to authenticate to other servers.
    pub fn login(&self, name: &str) -> Result<(&str, &str), String> {
        let section = self.section(name)?;
        let find = |wanted: &str| {
            let found = section.options.iter().find(|(key, _)| key == wanted);
            found
                .map(|(_, value)| &**value)
                .ok_or_else(|| format!("section {name} has no {wanted}"))
        };
        Ok((find("username")?, find("password")?))
    }

    /// Returns the Kerberos login module of a section, if it has one.
    pub fn kerberos(&self, name: &str) -> Option<LoginModule<'_>> {
        let section = self.section(name).ok()?;
        section.has_kerberos.then_some(LoginModule {
            section: &section.name,
            options: &section.options,
        })
    }

    fn section(&self, name: &str) -> Result<&Section, String> {
        let Some(section) = self.0.iter().find(|section| section.name == name) else {
            let known: Vec<&str> = self.0.iter().map(|section| &*section.name).collect();
            let known = known.join(", ");
            return Err(format!(
                "section {name} not found; the sections are: {known}"
            ));
        };
        match (&section.error, &section.options[..], &section.disabled[..]) {
            (Some(why), ..) | (_, [], [(_, why), ..]) => Err(why.clone()),
            _ => Ok(section),
        }
    }
}

/// The options of a JAAS section that has a `Krb5LoginModule`.
#[derive(Debug)]
pub struct LoginModule<'a> {
    pub section: &'a str,
    options: &'a [(String, String)],
}

impl LoginModule<'_> {
    /// Returns the value of an option.
    pub fn get(&self, key: &str) -> Option<&str> {
        let found = self.options.iter().find(|(known, _)| known == key);
        found.map(|(_, value)| value.as_str())
    }

    /// Returns true if an option has this value, in any case.
    pub fn is(&self, key: &str, value: &str) -> bool {
        self.get(key)
            .is_some_and(|found| found.eq_ignore_ascii_case(value))
    }

    /// Returns the path of the keytab.
    pub fn keytab(&self) -> Option<PathBuf> {
        let name = self.get("keyTab")?;
        let mut paths = ["FILE:", "file:"].iter().map(|it| name.strip_prefix(it));
        Some(paths.find_map(|path| path).unwrap_or(name).into())
    }
}

/// Returns a system property that the JVM defines itself.
pub fn predefined_property(name: &str) -> Option<String> {
    match name {
        "/" | "file.separator" => Some("/".to_owned()),
        "user.dir" => Some(env::current_dir().ok()?.display().to_string()),
        "user.home" => Some(env::home_dir()?.display().to_string()),
        "user.name" => env::var("USER").ok(),
        _ => None,
    }
}

/// Replaces each `${name}` with that property. As in Java, `${{...}}` and an unclosed `${` are
/// literal text, and a value must not become empty.
fn expand(value: &str, property: &Properties<'_>) -> Result<String, String> {
    let mut expanded = String::new();
    let mut rest = value;
    while let Some((before, after)) = rest.split_once("${") {
        let is_literal = after.starts_with('{');
        let Some((name, after)) = after.split_once(if is_literal { "}}" } else { "}" }) else {
            break;
        };
        if is_literal {
            expanded += &rest[..rest.len() - after.len()];
        } else {
            expanded += before;
            expanded += &property(name).ok_or(
                "the property in ${...} is not defined; set it to a literal value with \
                 the JVM option -DNAME=VALUE",
            )?;
        }
        rest = after;
    }
    expanded += rest;
    if expanded.is_empty() && !value.is_empty() {
        return Err("the property in ${...} is empty".to_owned());
    }
    Ok(expanded)
}

/// Consumes what follows a backslash in a string, and returns the character that it stands for.
fn unescape(chars: &mut Chars<'_>) -> Option<char> {
    let first = chars.next()?;
    let Some(mut code) = first.to_digit(8) else {
        return Some(match first {
            'a' => '\x07',
            'b' => '\x08',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            other => other,
        });
    };
    // An octal escape is at most \377.
    for _ in 0..if code < 4 { 2 } else { 1 } {
        let Some(digit) = chars.clone().next().and_then(|next| next.to_digit(8)) else {
            break;
        };
        chars.next();
        code = code * 8 + digit;
    }
    char::from_u32(code)
}

/// The unparsed remainder of a JAAS file.
struct Tokens<'a>(&'a str);

impl Tokens<'_> {
    /// Prefixes an error with the current line of `text`, which is the whole file.
    fn locate(&self, text: &str, what: &str) -> String {
        let read = &text[..text.len() - self.0.len()];
        format!("line {}: {what}", read.matches('\n').count() + 1)
    }

    fn skip_whitespace(&mut self) {
        loop {
            let rest = self.0.trim_start();
            self.0 = if let Some(comment) = rest.strip_prefix("//") {
                comment.find('\n').map_or("", |end| &comment[end..])
            } else if let Some(comment) = rest.strip_prefix("/*") {
                comment.find("*/").map_or("", |end| &comment[end + 2..])
            } else {
                self.0 = rest;
                return;
            };
        }
    }

    /// Consumes `wanted` if it is the next character.
    fn skips(&mut self, wanted: char) -> bool {
        self.skip_whitespace();
        let rest = self.0.strip_prefix(wanted);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    fn expect(&mut self, wanted: char) -> Result<(), String> {
        if self.skips(wanted) {
            return Ok(());
        }
        Err(format!("{wanted:?} is missing"))
    }

    fn is_at_end(&mut self) -> bool {
        self.skip_whitespace();
        self.0.is_empty()
    }

    /// Consumes a word or a quoted string.
    fn word(&mut self) -> Result<String, String> {
        self.skip_whitespace();
        if let Some(quoted) = self.0.strip_prefix('"') {
            let mut value = String::new();
            let mut chars = quoted.chars();
            loop {
                match chars.next() {
                    Some('"') => break,
                    Some('\\') => value.extend(unescape(&mut chars)),
                    Some('\n') | None => return Err("unterminated string".to_owned()),
                    Some(char) => value.push(char),
                }
            }
            self.0 = chars.as_str();
            return Ok(value);
        }
        let is_part = |char: char| char.is_alphanumeric() || "._-$*".contains(char);
        let end = self.0.find(|char| !is_part(char)).unwrap_or(self.0.len());
        let (word, rest) = self.0.split_at(end);
        if word.is_empty() {
            return Err("a name is missing".to_owned());
        }
        self.0 = rest;
        Ok(word.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::damage::damaged;

    use super::*;

    const JAAS: &str = r#"
        /* clients of an old tool */ Client {
            org.apache.zookeeper.server.auth.DigestLoginModule required username="x" password="y";
        };
        Server {
            org.apache.zookeeper.server.auth.DigestLoginModule required
                user_alice="secret" // the first
                user_bob="quote \" backslash \\";
            Other optional user_carol=word;
        };
        Kerberos { com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true; };"#;

    fn parse(text: &str) -> Result<JaasFile, String> {
        let property = |name: &str| match name {
            "pw" => Some("${secret}".to_owned()),
            "empty" => Some(String::new()),
            _ => None,
        };
        JaasFile::parse(text, &property)
    }

    #[test]
    fn jaas_values_are_expanded_as_in_java() {
        let password = |value: &str| {
            let file = parse(&format!("S {{\n M required user_a=\"{value}\"; }};"))?;
            Ok::<_, String>(file.users("S")?[0].1.to_owned())
        };
        for (value, expected) in [
            ("a${pw}b${empty}", "a${secret}b"),
            ("${{pw}}${pw}", "${{pw}}${secret}"),
            ("$pw${pw", "$pw${pw"),
            (r"\101\r\400", "A\r 0"),
        ] {
            assert_eq!(password(value).unwrap(), expected);
        }
        for value in ["${other}", "${empty}"] {
            let error = password(value).unwrap_err();
            assert!(error.starts_with("line 2: the property"), "{error}");
        }
    }

    #[test]
    fn jaas_properties_are_required_only_in_the_sections_that_are_used() {
        let text = r#"S { M required user_a="b"; };
            Kafka { M required username="a" password="${other}"; };"#;
        let file = parse(text).unwrap();
        assert_eq!(file.users("S").unwrap(), [("a", "b")]);
        let error = file.login("Kafka").unwrap_err();
        assert!(error.starts_with("line 2: the property"), "{error}");
    }

    #[test]
    fn jaas_errors_have_a_line_but_no_password() {
        for options in [
            "user_a=\"a\"; user_b=\"pw\"",
            "user_b \"pw\"",
            "user_b=\"pw",
        ] {
            let error = parse(&format!("S {{\nM required\n{options};\n}};")).unwrap_err();
            assert!(
                error.starts_with("line 3: ") && !error.contains("pw"),
                "{error}"
            );
        }
    }

    #[test]
    fn jaas_sections_define_users_and_logins() {
        let file = parse(JAAS).unwrap();
        let expected = [
            ("alice", "secret"),
            ("bob", "quote \" backslash \\"),
            ("carol", "word"),
        ];
        assert_eq!(file.users("Server").unwrap(), expected);
        assert_eq!(file.login("Client").unwrap(), ("x", "y"));
        assert!(file.kerberos("Kerberos").is_some() && file.kerberos("Server").is_none());
        assert!(file.has("Client") && !file.has("Elsewhere"));
        for (error, reason) in [
            (file.users("Elsewhere").unwrap_err(), "Client, Server"),
            (file.login("Server").unwrap_err(), "no username"),
        ] {
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn jaas_parser_does_not_panic_on_corrupt_input() {
        damaged(&[JAAS.into()], |_, text| {
            let file = parse(&String::from_utf8_lossy(text));
            let _ = file.map(|file| file.users("Server").map(drop));
        });
    }

    #[test]
    fn jaas_syntax_errors_are_reported() {
        for (text, reason) in [
            ("Server", "'{' is missing"),
            ("Server { A required user_a=\"b\"; }", "';' is missing"),
            ("Server { A required user_a=\"b", "unterminated"),
            ("Server { # }", "a name is missing"),
            ("Server { A required user_a; };", "'=' is missing"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
        assert!(!parse("/* nothing").unwrap().has("Server"));
    }
}
