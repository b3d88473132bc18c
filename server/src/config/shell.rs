//! Evaluates the variable assignments of a shell script without executing it.
//!
//! Supports assignments and exports, with quoting and variable references. Anything that needs a
//! real shell, such as command substitution or a conditional assignment, becomes [`UNKNOWN`] in the
//! value, so that the caller can reject it.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::path::Path;

use quorate_proto::java::options;

use super::SettingOrigin;
use super::text::{self, read_bounded};

/// The placeholder for text that needs a real shell. No variable can contain a NUL.
pub(super) const UNKNOWN: char = '\0';
/// [`UNKNOWN`], marked as the result of a conditional assignment.
pub(super) const CONDITIONAL: &str = "\0\u{1}";
/// [`UNKNOWN`], marked as the result of a [`Failure`].
pub(super) const UNEVALUATED: &str = "\0\u{2}";

/// Limits the number of sourced scripts, which may be recursive.
const MAX_SCRIPTS: usize = 16;

/// Limits the size of a value, which repeated self-expansion can grow exponentially.
const MAX_VALUE_BYTES: usize = 1 << 16;

/// The maximum nesting of `${…}` expansions, which are parsed recursively.
const MAX_DEPTH: usize = 32;

/// The value of a variable, and its origin.
#[derive(Debug, Clone, Default)]
pub(super) struct Variable {
    pub(super) value: String,
    /// File and line; `None` for the environment.
    pub(super) set_at: Option<SettingOrigin>,
}

/// Why a script was not evaluated.
#[derive(Debug, Clone)]
pub(super) struct Failure {
    /// The place in the outermost script.
    pub(super) origin: SettingOrigin,
    pub(super) what: String,
    pub(super) advice: &'static str,
}

/// The variables of a simulated shell.
#[derive(Debug, Default)]
pub(super) struct Variables {
    set: HashMap<String, Variable>,
    /// The fallback value for variables that the script has not assigned.
    others: Variable,
    scripts: usize,
    /// The line of the outermost script that is sourcing the current one.
    sourced_at: Option<SettingOrigin>,
    /// The first failure.
    pub(super) failure: Option<Failure>,
}

impl Variables {
    /// Starts from the variables of an environment.
    pub(super) fn new(environment: impl IntoIterator<Item = (String, String)>) -> Self {
        let variable = |value| Variable {
            value,
            set_at: None,
        };
        let mut set: HashMap<String, Variable> = environment
            .into_iter()
            .map(|(name, value)| (name, variable(value)))
            .collect();
        for name in SET_BY_SHELLS {
            let unknown = || variable(UNKNOWN.into());
            set.entry(name.to_owned()).or_insert_with(unknown);
        }
        Variables {
            set,
            ..Variables::default()
        }
    }

    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.set.entry(name.to_owned()).or_default().value = value.to_owned();
    }

    pub(super) fn get(&self, name: &str) -> &Variable {
        self.set.get(name).unwrap_or(&self.others)
    }

    /// Applies a script's assignments. An unreadable script makes all variables unknown.
    pub(super) fn source(&mut self, path: &Path) {
        self.scripts += 1;
        let (reason, advice) = match read_bounded(path).map(|bytes| text::decode(&bytes)) {
            Ok(Ok(text)) if self.scripts <= MAX_SCRIPTS => return self.follow(path, &text).run(),
            // A shell continues after a missing script.
            Err(error) if error.kind() == ErrorKind::NotFound => return,
            Ok(Ok(_)) => (
                format!("more than {MAX_SCRIPTS} scripts are sourced"),
                SIMPLIFY,
            ),
            Ok(Err(error)) => (error, "save it as UTF-8"),
            Err(error) => (
                format!("cannot read it: {error}"),
                "make it readable by the server's user",
            ),
        };
        self.fail(SettingOrigin::whole(path), &reason, advice);
    }

    /// Records a failure, and marks all variables as unknown.
    fn fail(&mut self, at: SettingOrigin, reason: &str, advice: &'static str) {
        let (origin, place) = match self.sourced_at.clone() {
            Some(outermost) => (outermost, format!(", which sources {at}")),
            None => (at, String::new()),
        };
        self.set.clear();
        self.others = Variable {
            value: UNEVALUATED.to_owned(),
            set_at: Some(origin.clone()),
        };
        let what = format!("cannot determine the JVM options of this script{place}: {reason}");
        self.failure.get_or_insert(Failure {
            origin,
            what,
            advice,
        });
    }

    fn follow<'a>(&'a mut self, path: &'a Path, text: &'a str) -> Script<'a> {
        Script {
            rest: text,
            path,
            line: 1,
            command_line: 1,
            around: Vec::new(),
            is_chained: false,
            is_lost: false,
            depth: 0,
            variables: self,
        }
    }
}

/// Returns a value for a message, with an ellipsis for each unknown part.
pub(super) fn elide(value: &str) -> String {
    value
        .replace(CONDITIONAL, "…")
        .replace(UNEVALUATED, "…")
        .replace(UNKNOWN, "…")
}

const SIMPLIFY: &str = "scripts are parsed, not executed: remove that command, and move any settings that it makes to zoo.cfg";
const UNCLOSED: &str = "a quote, bracket or block is not closed";
const TOO_LARGE: &str = "a value is too long or too deeply nested";

/// Variables that the shell or `zkServer.sh` sets implicitly.
const SET_BY_SHELLS: [&str; 12] = [
    "BASH",
    "BASH_SOURCE",
    "BASH_VERSION",
    "EUID",
    "HOSTNAME",
    "OSTYPE",
    "PPID",
    "RANDOM",
    "UID",
    "ZOOBIN",
    "ZOOBINDIR",
    "ZOOKEEPER_PREFIX",
];

/// The parser state for one script.
struct Script<'a> {
    rest: &'a str,
    path: &'a Path,
    line: usize,
    /// The line on which the current command starts.
    command_line: usize,
    /// The terminators of the enclosing compound commands, innermost last.
    around: Vec<&'static str>,
    /// Whether this command runs depends on the previous one.
    is_chained: bool,
    is_lost: bool,
    /// The number of enclosing `${…}` expansions.
    depth: usize,
    variables: &'a mut Variables,
}

/// A simple command.
#[derive(Default)]
struct Command {
    /// Its name and arguments, without assignments.
    words: Vec<String>,
    /// The previous values of the variables that it assigns.
    replaced: Vec<(String, Option<Variable>)>,
}

impl Command {
    /// Returns true if its assignments persist, instead of applying only to a child process.
    fn is_assignment(&self) -> bool {
        let name = self.words.first().map_or("export", String::as_str);
        matches!(name, "export" | "readonly" | "declare" | "typeset")
    }
}

impl<'a> Script<'a> {
    fn run(&mut self) {
        while !self.rest.is_empty() {
            self.command();
        }
        if !self.around.is_empty() {
            self.lose_track(UNCLOSED);
        }
    }

    /// Abandons the rest of the script, and marks all variables as unknown.
    fn lose_track(&mut self, reason: &str) {
        let at = SettingOrigin::line(self.path, self.command_line);
        self.variables.fail(at, reason, SIMPLIFY);
        self.rest = "";
        self.around.clear();
        self.is_lost = true;
    }

    fn variable(&self, value: String) -> Variable {
        Variable {
            value,
            set_at: Some(SettingOrigin::line(self.path, self.line)),
        }
    }

    /// Consumes `length` bytes.
    fn take(&mut self, length: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(length);
        self.line += taken.matches('\n').count();
        self.rest = rest;
        taken
    }

    fn skips(&mut self, prefix: &str) -> bool {
        let skips = self.rest.starts_with(prefix);
        if skips {
            self.take(prefix.len());
        }
        skips
    }

    /// Parses one command, and applies its effect on the variables.
    fn command(&mut self) {
        self.command_line = self.line;
        let mut command = Command::default();
        let mut is_conditional = std::mem::take(&mut self.is_chained);
        loop {
            self.skip_whitespace();
            match self.rest.chars().next() {
                None => break,
                Some('\n' | ';') => {
                    self.take(1);
                    break;
                }
                Some(')') => {
                    self.take(1);
                    is_conditional |= !self.around.is_empty();
                    self.leave_compound_command(")");
                    break;
                }
                Some('&' | '|') => {
                    let joins = self.skips("&&") || self.skips("||");
                    if !joins {
                        // Pipelines and background jobs run in subshells.
                        is_conditional = true;
                        self.take(1);
                    }
                    self.is_chained = true;
                    break;
                }
                Some('(') => {
                    self.take(1);
                    // After a word, this starts a function definition.
                    if command.words.is_empty() {
                        self.around.push(")");
                    }
                }
                Some('<' | '>') => self.skip_redirection(),
                Some(_) => self.read_part(&mut command),
            }
        }
        is_conditional |= !self.around.is_empty();
        if !self.is_lost {
            self.execute(command, is_conditional);
        }
    }

    fn skip_whitespace(&mut self) {
        let is_blank = |char: char| char.is_whitespace() && char != '\n';
        while self.skips("\\\n") || self.rest.starts_with(is_blank) {
            let end = self.rest.find(|char| !is_blank(char));
            self.take(end.unwrap_or(self.rest.len()));
        }
        if self.rest.starts_with('#') {
            self.take(self.rest.find('\n').unwrap_or(self.rest.len()));
        }
    }

    fn skip_redirection(&mut self) {
        if self.rest.starts_with("<<") {
            // The lines of a here-document are not commands.
            return self.lose_track("a here-document is not supported");
        }
        let is_part = |char| "<>&|".contains(char);
        let end = self.rest.find(|char| !is_part(char));
        self.take(end.unwrap_or(self.rest.len()));
        self.skip_whitespace();
        self.word(ends_word);
    }

    /// Reads a word or an assignment.
    fn read_part(&mut self, command: &mut Command) {
        let (name, rest) = self.rest.split_at(name_length(self.rest));
        let appends = rest.starts_with("+=");
        if !command.is_assignment() || name.is_empty() || !(appends || rest.starts_with('=')) {
            let word = self.word(ends_word);
            if !command.words.is_empty() || !self.is_keyword(&word) {
                command.words.push(word);
            }
            return;
        }
        self.take(name.len() + if appends { 2 } else { 1 });
        let mut variable = self.variable(String::new());
        if appends {
            variable.value.clone_from(&self.variables.get(name).value);
        }
        if self.rest.starts_with('(') {
            // An array.
            self.skip_pair(0, ['(', ')']);
            variable.value.push(UNKNOWN);
        } else {
            variable.value.push_str(&self.word(ends_word));
        }
        if !self.is_lost {
            let old = self.variables.set.insert(name.to_owned(), variable);
            command.replaced.push((name.to_owned(), old));
        }
    }

    /// Returns true if the word is a keyword of a compound command, and tracks the nesting.
    fn is_keyword(&mut self, word: &str) -> bool {
        let end = match word {
            "if" => "fi",
            "case" => "esac",
            "{" => "}",
            "for" | "select" => {
                self.skip_whitespace();
                let name = self.take(name_length(self.rest));
                self.variables.set(name, &UNKNOWN.to_string());
                "done"
            }
            "while" | "until" => "done",
            "fi" | "esac" | "}" | "done" => {
                self.leave_compound_command(word);
                return true;
            }
            word => return matches!(word, "then" | "else" | "elif" | "do" | "!" | "function"),
        };
        self.around.push(end);
        true
    }

    /// Leaves the innermost compound command if `end`, such as `fi`, is the token that ends it.
    fn leave_compound_command(&mut self, end: &str) {
        self.around.pop_if(|innermost| *innermost == end);
    }

    fn execute(&mut self, command: Command, is_conditional: bool) {
        if command.is_assignment() {
            if is_conditional {
                self.mark_conditional(command.replaced);
            }
            return;
        }
        for (name, old) in command.replaced.into_iter().rev() {
            match old {
                Some(old) => self.variables.set.insert(name, old),
                None => self.variables.set.remove(&name),
            };
        }
        let [name, arguments @ ..] = &command.words[..] else {
            return;
        };
        match (name.as_str(), arguments) {
            ("." | "source", [path, ..]) if !path.contains(UNKNOWN) => {
                let before = self.variables.set.clone();
                let outer = self.variables.sourced_at.clone();
                let here = SettingOrigin::line(self.path, self.command_line);
                self.variables.sourced_at.get_or_insert(here);
                self.variables.source(Path::new(path));
                self.variables.sourced_at = outer;
                if is_conditional {
                    let after = self.variables.set.keys();
                    let replaced = after.map(|name| (name.clone(), before.get(name).cloned()));
                    self.mark_conditional(replaced.collect());
                }
            }
            ("." | "source", _) => self.lose_track("the path of a sourced script is computed"),
            ("eval", _) => self.lose_track("`eval` is not supported"),
            ("read" | "mapfile" | "readarray" | "getopts" | "printf" | "let" | "unset", names) => {
                for name in names {
                    self.variables.set(name, &UNKNOWN.to_string());
                }
            }
            ("return", _) if is_conditional => {
                self.lose_track("a conditional `return` is not supported");
            }
            ("return", _) => self.rest = "",
            _ => {}
        }
    }

    /// Marks conditionally assigned variables as unknown, unless only JVM-specific options changed.
    fn mark_conditional(&mut self, replaced: Vec<(String, Option<Variable>)>) {
        /// Returns the words of a value, without the options that only a JVM uses.
        fn meaning(value: &str) -> Vec<&str> {
            let is_for_a_jvm = |word: &&str| {
                word.starts_with('-') && !word.starts_with("-D") && !options::is_file(word)
            };
            let words = value.split_whitespace();
            words.filter(|word| !is_for_a_jvm(word)).collect()
        }
        for (name, old) in replaced {
            let old = old.unwrap_or_else(|| self.variables.others.clone());
            let new = self.variables.set.entry(name).or_default();
            let before = meaning(&old.value);
            let after = meaning(&new.value);
            if before != after {
                new.value = merge_options(&before, &after).unwrap_or(CONDITIONAL.into());
            }
        }
    }

    /// Reads a word up to the first unquoted character for which `ends` is true.
    fn word(&mut self, ends: fn(char) -> bool) -> String {
        let mut word = String::new();
        let mut is_quoted = false;
        while let Some(next) = self.rest.chars().next() {
            match next {
                '"' => {
                    self.take(1);
                    is_quoted = !is_quoted;
                }
                '\'' if !is_quoted => {
                    self.take(1);
                    let end = self.rest.find('\'');
                    word.push_str(self.take(end.unwrap_or(self.rest.len())));
                    if !self.skips("'") {
                        self.lose_track(UNCLOSED);
                    }
                }
                '\\' => {
                    self.take(1);
                    let escaped = self.rest.chars().next().unwrap_or('\\');
                    if is_quoted && !"$`\"\\\n".contains(escaped) {
                        word.push('\\');
                    } else if !self.skips("\n") {
                        word.push(escaped);
                        self.take(escaped.len_utf8().min(self.rest.len()));
                    }
                }
                '$' => self.read_reference(&mut word),
                '`' => {
                    self.take(1);
                    word.push(UNKNOWN);
                    match self.rest.find('`') {
                        Some(end) => drop(self.take(end + 1)),
                        None => self.lose_track(UNCLOSED),
                    }
                }
                '~' if word.is_empty() && !is_quoted => {
                    self.take(1);
                    word.push_str(&self.variables.get("HOME").value);
                }
                _ if !is_quoted && ends(next) => break,
                _ => word.push_str(self.take(next.len_utf8())),
            }
        }
        if is_quoted {
            self.lose_track(UNCLOSED);
        }
        word
    }

    /// Reads a `$` expansion, and appends its value.
    fn read_reference(&mut self, word: &mut String) {
        self.take(1);
        let name = self.take(name_length(self.rest));
        if !name.is_empty() {
            word.push_str(&self.variables.get(name).value);
            if word.len() > MAX_VALUE_BYTES {
                self.lose_track(TOO_LARGE);
            }
            return;
        }
        match self.rest.chars().next() {
            Some('{') => self.read_braces(word),
            Some('(') => {
                self.skip_pair(0, ['(', ')']);
                word.push(UNKNOWN);
            }
            // Positional and special parameters.
            Some(sign) if sign.is_ascii_digit() || "@*#?$!-'".contains(sign) => {
                if sign != '\'' {
                    self.take(1);
                }
                word.push(UNKNOWN);
            }
            _ => word.push('$'),
        }
    }

    /// Reads `{NAME}`, `{NAME:-OTHER}` or a similar expansion.
    fn read_braces(&mut self, word: &mut String) {
        self.take(1);
        let name = self.take(name_length(self.rest));
        let value = self.variables.get(name).value.clone();
        if word.len() + value.len() > MAX_VALUE_BYTES {
            return self.lose_track(TOO_LARGE);
        }
        if !name.is_empty() && self.skips("}") {
            return word.push_str(&value);
        }
        self.skips(":");
        let sign = self.rest.chars().next();
        if name.is_empty() || !matches!(sign, Some('-' | '=' | '+')) || value.contains(UNKNOWN) {
            self.skip_pair(1, ['{', '}']);
            return word.push(UNKNOWN);
        }
        self.take(1);
        if self.depth == MAX_DEPTH {
            return self.lose_track(TOO_LARGE);
        }
        self.depth += 1;
        let other = self.word(|char| char == '}');
        self.depth -= 1;
        if !self.skips("}") {
            return self.lose_track(UNCLOSED);
        }
        match (sign, value.is_empty()) {
            (Some('+'), true) => {}
            (Some('+'), false) | (_, true) => word.push_str(&other),
            (_, false) => word.push_str(&value),
        }
        if sign == Some('=') && value.is_empty() {
            let variable = self.variable(other);
            let replaced = self.variables.set.insert(name.to_owned(), variable);
            if !self.around.is_empty() {
                self.mark_conditional(vec![(name.to_owned(), replaced)]);
            }
        }
    }

    /// Skips past the matching closing bracket, given that `open` brackets are already open.
    fn skip_pair(&mut self, mut open: usize, [begin, end]: [char; 2]) {
        let mut quote = None;
        for (at, char) in self.rest.char_indices() {
            match quote {
                Some(sign) if sign == char => quote = None,
                Some(_) => {}
                None if char == '"' || char == '\'' => quote = Some(char),
                None if char == begin => open += 1,
                None if char == end && open <= 1 => {
                    self.take(at + end.len_utf8());
                    return;
                }
                None if char == end => open -= 1,
                None => {}
            }
        }
        self.lose_track(UNCLOSED);
    }
}

/// If two lists of options differ only in properties, returns their union, with unknown values for
/// those properties.
fn merge_options(before: &[&str], after: &[&str]) -> Option<String> {
    let pairs = before.iter().zip(after);
    let start = pairs.take_while(|(one, other)| one == other).count();
    let old = &before[start..];
    let new = &after[start..];
    let pairs = old.iter().rev().zip(new.iter().rev());
    let end = pairs.take_while(|(one, other)| one == other).count();
    let (removed, suffix) = old.split_at(old.len() - end);
    let shared = before[..start].iter().chain(suffix);
    let mut merged: Vec<String> = shared.map(|option| (*option).to_owned()).collect();
    for option in removed.iter().chain(&new[..new.len() - end]) {
        let (name, _) = options::property(option)?;
        merged.push(format!("-D{name}={CONDITIONAL}"));
    }
    merged.dedup();
    Some(merged.join(" "))
}

/// Returns the length in bytes of the variable name at the start of `text`.
fn name_length(text: &str) -> usize {
    let is_part = |char: char| char.is_ascii_alphanumeric() || char == '_';
    if text.starts_with(|char: char| char.is_ascii_digit()) {
        return 0;
    }
    text.find(|char| !is_part(char)).unwrap_or(text.len())
}

fn ends_word(char: char) -> bool {
    char.is_whitespace() || ";&|<>()".contains(char)
}

#[cfg(test)]
mod tests;
