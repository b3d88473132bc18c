//! Splits the content of an environment variable into the options that a JVM would receive.

use std::io;
use std::iter::Peekable;
use std::str::Chars;

/// The variables that every JVM reads, and that its command line overrides. Later ones take
/// precedence.
pub const BEFORE_COMMAND_LINE: [&str; 2] = ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS"];
/// The variable that every JVM reads, and that overrides its command line.
pub const AFTER_COMMAND_LINE: &str = "_JAVA_OPTIONS";

/// The prefixes of the options that name a file of further options, in the order of expansion.
const FILES: [(&str, Syntax); 2] = [
    ("@", Syntax::ArgumentFile),
    ("-XX:VMOptionsFile=", Syntax::Quoted),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    /// Quotes enclose whitespace.
    Quoted,
    /// Also has comments, and escapes within quotes, which end with the line.
    ArgumentFile,
}

/// Returns the words of a variable. Quotes count only if the JVM reads it, and not a script.
pub fn split(variable: &str, content: &str) -> Vec<String> {
    if BEFORE_COMMAND_LINE.contains(&variable) || variable == AFTER_COMMAND_LINE {
        words(content, Syntax::Quoted)
    } else {
        content.split_whitespace().map(str::to_owned).collect()
    }
}

/// Returns true if the word names a file of further options.
pub fn is_file(word: &str) -> bool {
    FILES.iter().any(|(prefix, _)| word.starts_with(prefix))
}

/// Returns the options in the file that a word names, or else the word itself. An error omits the
/// path, because the word may be the rest of a password that contains a space.
pub fn expand(
    word: String,
    read: impl Fn(&str) -> io::Result<String>,
) -> Result<Vec<String>, String> {
    let mut options = vec![word];
    for (prefix, syntax) in FILES {
        let failed = |error| format!("cannot read the file of the option {prefix}…: {error}");
        for option in std::mem::take(&mut options) {
            match option.strip_prefix(prefix) {
                Some(path) => options.extend(words(&read(path).map_err(failed)?, syntax)),
                None => options.push(option),
            }
        }
    }
    Ok(options)
}

/// Returns the name and value of a `-Dname=value` option.
pub fn property(option: &str) -> Option<(&str, &str)> {
    let rest = option.strip_prefix("-D")?;
    Some(rest.split_once('=').unwrap_or((rest, "")))
}

fn words(text: &str, syntax: Syntax) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut chars = text.chars().peekable();
    while let Some(char) = chars.next() {
        match char {
            '"' | '\'' => read_quoted(&mut chars, char, syntax, &mut word),
            '#' if syntax == Syntax::ArgumentFile => {
                // Java also discards a word that the comment interrupts.
                word.clear();
                while chars.next_if(|next| !is_line_end(*next)).is_some() {}
            }
            _ if char.is_ascii_whitespace() => words.push(std::mem::take(&mut word)),
            _ => word.push(char),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

/// Appends the text up to the closing `quote` to `word`.
fn read_quoted(chars: &mut Peekable<Chars<'_>>, quote: char, syntax: Syntax, word: &mut String) {
    let in_file = syntax == Syntax::ArgumentFile;
    while let Some(char) = chars.next_if(|next| !(in_file && is_line_end(*next))) {
        match char {
            '\\' if in_file => match chars.next() {
                Some('\n' | '\r') => while chars.next_if(char::is_ascii_whitespace).is_some() {},
                Some('n') => word.push('\n'),
                Some('r') => word.push('\r'),
                Some('t') => word.push('\t'),
                Some('f') => word.push('\u{c}'),
                other => word.extend(other),
            },
            _ if char == quote => return,
            _ => word.push(char),
        }
    }
}

fn is_line_end(char: char) -> bool {
    matches!(char, '\n' | '\r')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_count_only_in_the_variables_of_the_jvm() {
        assert_eq!(split("_JAVA_OPTIONS", r#" a="b\ 'c"#), [r"a=b\ 'c"]);
        assert_eq!(split("JVMFLAGS", "a='b c'"), ["a='b", "c'"]);
    }

    #[test]
    fn argument_file_has_comments_escapes_and_continuations() {
        let text = "# no\n'a b'c d\\n \"e\\t\" lost#no no\n'f\\\n  g' 'open\n@again";
        let options = expand("@file".to_owned(), |_| Ok(text.to_owned())).unwrap();
        assert_eq!(options, ["a bc", "d\\n", "e\t", "fg", "open", "@again"]);
    }
}
