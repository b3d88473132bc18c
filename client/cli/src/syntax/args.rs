//! The arguments of shell commands in zkCli's style: `-s`, `-v 3`, `-members LIST`, anywhere in the
//! line.

use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use quorate_proto::duration;

use thiserror::Error;

/// A flag of a command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Flag {
    /// The name with its dash.
    pub(crate) name: &'static str,
    /// The placeholder of the value, if the flag has one.
    pub(crate) value: Option<&'static str>,
    /// The description.
    pub(crate) about: &'static str,
}

/// Declares a flag without a value.
pub(crate) const fn switch(name: &'static str, about: &'static str) -> Flag {
    Flag {
        name,
        value: None,
        about,
    }
}

/// Declares a flag with a value.
pub(crate) const fn option(name: &'static str, value: &'static str, about: &'static str) -> Flag {
    Flag {
        name,
        value: Some(value),
        about,
    }
}

/// Why the arguments of a command are invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum ArgsError {
    #[error("unknown flag {0}; put -- before arguments that start with a dash")]
    UnknownFlag(String),
    #[error("{0} needs a value")]
    MissingValue(&'static str),
    #[error("{0} is given twice")]
    Repeated(&'static str),
    #[error("invalid value {value:?} for {flag}: expected {expected}")]
    InvalidValue {
        flag: &'static str,
        value: String,
        expected: &'static str,
    },
    #[error("{} missing", if *.missing == 1 { "an argument is" } else { "arguments are" })]
    TooFew { missing: usize },
    #[error("unexpected argument {0:?}; quote data that contains spaces")]
    TooMany(String),
    #[error("{0} and {1} are mutually exclusive")]
    Exclusive(&'static str, &'static str),
    #[error("{0}")]
    Invalid(String),
}

/// The parsed arguments of a command.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Args {
    flags: Vec<(&'static str, Option<String>)>,
    /// The arguments that are not flags.
    pub(crate) words: Vec<String>,
}

impl Args {
    /// Parses `input` into flags and the allowed number `count` of other arguments.
    pub(crate) fn parse(
        input: Vec<String>,
        flags: &[Flag],
        count: &RangeInclusive<usize>,
    ) -> Result<Args, ArgsError> {
        let mut args = Args::default();
        let mut input = input.into_iter();
        while let Some(word) = input.next() {
            if word == "--" {
                args.words.extend(input);
                break;
            }
            if !is_flag(&word) {
                args.words.push(word);
                continue;
            }
            // Long flags may have two dashes, like the options before the command.
            let name = word.strip_prefix('-').filter(|name| name.len() > 2);
            let name = name.filter(|name| name.starts_with('-')).unwrap_or(&word);
            if let Some(flag) = flags.iter().find(|flag| flag.name == name) {
                let value = match flag.value {
                    Some(_) => Some(input.next().ok_or(ArgsError::MissingValue(flag.name))?),
                    None => None,
                };
                args.add(flag, value)?;
            } else {
                args.add_bundle(&word, flags)?;
            }
        }
        if let Some(missing) = count.start().checked_sub(args.words.len())
            && missing > 0
        {
            return Err(ArgsError::TooFew { missing });
        }
        match args.words.get(*count.end()) {
            Some(word) => Err(ArgsError::TooMany(word.clone())),
            None => Ok(args),
        }
    }

    /// Adds several one-letter flags in one word, such as `-sw`.
    fn add_bundle(&mut self, word: &str, flags: &[Flag]) -> Result<(), ArgsError> {
        for letter in word.chars().skip(1) {
            let is_letter = |flag: &&Flag| flag.name.chars().skip(1).eq([letter]);
            let flag = flags
                .iter()
                .find(is_letter)
                .filter(|flag| flag.value.is_none())
                .ok_or_else(|| ArgsError::UnknownFlag(word.to_owned()))?;
            self.add(flag, None)?;
        }
        Ok(())
    }

    fn add(&mut self, flag: &Flag, value: Option<String>) -> Result<(), ArgsError> {
        if self.has(flag.name) && value.is_some() {
            return Err(ArgsError::Repeated(flag.name));
        }
        self.flags.push((flag.name, value));
        Ok(())
    }

    /// Returns whether the flag is set.
    pub(crate) fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|(name, _)| *name == flag)
    }

    /// Returns the value of the flag.
    pub(crate) fn value(&self, flag: &str) -> Option<&str> {
        let mut flags = self.flags.iter();
        flags
            .find(|(name, _)| *name == flag)
            .and_then(|(_, value)| value.as_deref())
    }

    /// Parses the value of the flag as a number; `expected` describes it for the error.
    pub(crate) fn number<T: FromStr>(
        &self,
        flag: &'static str,
        expected: &'static str,
    ) -> Result<Option<T>, ArgsError> {
        let parse = |value: &str| {
            value.parse().map_err(|_| ArgsError::InvalidValue {
                flag,
                value: value.to_owned(),
                expected,
            })
        };
        self.value(flag).map(parse).transpose()
    }

    /// Parses the value of the flag as a duration, in which a bare number counts milliseconds.
    pub(crate) fn duration(&self, flag: &'static str) -> Result<Option<Duration>, ArgsError> {
        let parse = |value: &str| {
            duration::millis(value).map_err(|_| ArgsError::InvalidValue {
                flag,
                value: value.to_owned(),
                expected: "a time in milliseconds or with a unit, as in 2m",
            })
        };
        self.value(flag).map(parse).transpose()
    }

    /// Returns the version given by `-v`; any version if it is not set.
    pub(crate) fn version(&self) -> Result<i32, ArgsError> {
        const ANY: i32 = -1;
        Ok(self
            .number("-v", "a version number, or -1 for any")?
            .unwrap_or(ANY))
    }

    /// Fails if two mutually exclusive flags are both set.
    pub(crate) fn exclusive(&self, a: &'static str, b: &'static str) -> Result<(), ArgsError> {
        if self.has(a) && self.has(b) {
            return Err(ArgsError::Exclusive(a, b));
        }
        Ok(())
    }

    /// Returns the argument at `index`; empty if there is none, which the command's `count` rules
    /// out.
    pub(crate) fn word(&self, index: usize) -> &str {
        self.words.get(index).map_or("", String::as_str)
    }
}

/// Returns whether a word is a flag: not a negative number or a single dash.
fn is_flag(word: &str) -> bool {
    word.len() > 1 && word.starts_with('-') && word.parse::<f64>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLAGS: &[Flag] = &[
        switch("-s", "stat"),
        switch("-w", "watch"),
        option("-v", "VERSION", "version"),
        option("-add", "LIST", "servers"),
    ];

    fn parse(line: &str) -> Result<Args, ArgsError> {
        let words = line.split_whitespace().map(str::to_owned).collect();
        Args::parse(words, FLAGS, &(1..=2))
    }

    #[test]
    fn flags_are_accepted_in_any_position() {
        for line in ["-s -v 3 /a x", "/a -s x -v 3", "/a x -s -v 3"] {
            let args = parse(line).unwrap();
            assert_eq!(args.words, ["/a", "x"], "{line}");
            assert!(args.has("-s") && !args.has("-w"));
            assert_eq!(args.version(), Ok(3));
        }
        let args = parse("-sw -add server.1=h /a").unwrap();
        assert!(args.has("-s") && args.has("-w"));
        assert_eq!(args.value("-add"), Some("server.1=h"));
        assert_eq!(args.version(), Ok(-1));
        let args = parse("--add server.1=h /a").unwrap();
        assert_eq!(args.value("-add"), Some("server.1=h"));
        assert_eq!(parse("--s /a"), Err(ArgsError::UnknownFlag("--s".into())));
    }

    #[test]
    fn flag_like_words_can_be_data() {
        assert_eq!(parse("/a -5").unwrap().words, ["/a", "-5"]);
        assert_eq!(parse("/a -").unwrap().words, ["/a", "-"]);
        assert_eq!(parse("-- /a -s").unwrap().words, ["/a", "-s"]);
    }

    #[test]
    fn errors_name_the_problem() {
        for (line, error) in [
            ("/a -q", ArgsError::UnknownFlag("-q".into())),
            ("/a -sq", ArgsError::UnknownFlag("-sq".into())),
            ("/a -v", ArgsError::MissingValue("-v")),
            ("/a -v 1 -v 2", ArgsError::Repeated("-v")),
            ("-s", ArgsError::TooFew { missing: 1 }),
            ("/a b c", ArgsError::TooMany("c".into())),
        ] {
            assert_eq!(parse(line).unwrap_err(), error, "{line}");
        }
        let error = parse("/a -v x").unwrap().version().unwrap_err();
        assert_eq!(
            error.to_string(),
            "invalid value \"x\" for -v: expected a version number, or -1 for any"
        );
    }
}
