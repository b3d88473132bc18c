//! Reads which variables a shell script sets, without running it.
//!
//! Assignments and exports are read, with quotes and with references to other variables. What only a shell can
//! tell, such as the output of a command, is [`UNKNOWN`] in a value, so that whoever uses it can refuse it. The
//! same holds for what is set under a condition.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::path::Path;

use super::{SettingOrigin, load::read_bounded};

/// Stands in a value for what only a shell can tell. No variable can have it.
pub(super) const UNKNOWN: char = '\0';

/// Scripts may read others, and themselves.
const MOST_SCRIPTS: usize = 16;

/// A value that is longer is none: it may have doubled itself again and again.
const MOST_BYTES: usize = 1 << 16;

/// The value of a variable, and where it comes from.
#[derive(Debug, Clone, Default)]
pub(super) struct Variable {
    pub(super) value: String,
    /// File and line; `None` for the environment.
    pub(super) set_at: Option<SettingOrigin>,
}

/// The variables that a shell has.
#[derive(Debug, Default)]
pub(super) struct Variables {
    set: HashMap<String, Variable>,
    /// What all others are.
    others: Variable,
    scripts: usize,
}

impl Variables {
    /// Starts with those of an environment.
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

    /// Does what a script does with them. One that cannot be read may do anything.
    pub(super) fn source(&mut self, path: &Path) {
        self.scripts += 1;
        match read_bounded(path).map(String::from_utf8) {
            Ok(Ok(text)) if self.scripts <= MOST_SCRIPTS => self.follow(path, &text).run(),
            // Shells go on without it.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            _ => self.follow(path, "").lose_track(),
        }
    }

    fn follow<'a>(&'a mut self, path: &'a Path, text: &'a str) -> Script<'a> {
        Script {
            rest: text,
            path,
            line: 1,
            around: Vec::new(),
            is_chained: false,
            is_lost: false,
            variables: self,
        }
    }
}

/// What a shell, or `zkServer.sh`, sets by itself.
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

/// A script that is being read.
struct Script<'a> {
    rest: &'a str,
    path: &'a Path,
    line: usize,
    /// The ends of the compound commands around this place, the innermost last.
    around: Vec<&'static str>,
    /// The command before decides whether this one runs.
    is_chained: bool,
    is_lost: bool,
    variables: &'a mut Variables,
}

/// A simple command.
#[derive(Default)]
struct Command {
    /// Its name and arguments, without assignments.
    words: Vec<String>,
    /// What the variables were that it assigns.
    replaced: Vec<(String, Option<Variable>)>,
}

impl Command {
    /// Returns true if it assigns for good, and not for the time that another program runs.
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
            self.lose_track();
        }
    }

    /// Gives up the rest of the script, after which any variable may be anything.
    fn lose_track(&mut self) {
        self.variables.set.clear();
        self.variables.others = self.variable(UNKNOWN.into());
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

    /// Takes so many bytes.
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

    /// Reads a command to its end, and does what it does with variables.
    fn command(&mut self) {
        let mut command = Command::default();
        let mut is_conditional = std::mem::take(&mut self.is_chained);
        loop {
            self.skip_blanks();
            match self.rest.chars().next() {
                None => break,
                Some('\n' | ';') => {
                    self.take(1);
                    break;
                }
                Some(')') => {
                    self.take(1);
                    is_conditional |= !self.around.is_empty();
                    self.close(")");
                    break;
                }
                Some('&' | '|') => {
                    let joins = self.skips("&&") || self.skips("||");
                    if !joins {
                        // Each of them runs in a shell of its own.
                        is_conditional = true;
                        self.take(1);
                    }
                    self.is_chained = true;
                    break;
                }
                Some('(') => {
                    self.take(1);
                    // Otherwise it is a function.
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
            self.carry_out(command, is_conditional);
        }
    }

    fn skip_blanks(&mut self) {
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
            // Lines follow that are no commands.
            return self.lose_track();
        }
        let is_part = |char| "<>&|".contains(char);
        let end = self.rest.find(|char| !is_part(char));
        self.take(end.unwrap_or(self.rest.len()));
        self.skip_blanks();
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
            // A list of values.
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

    /// Returns true if the word belongs to a compound command, and is none itself.
    fn is_keyword(&mut self, word: &str) -> bool {
        let end = match word {
            "if" => "fi",
            "case" => "esac",
            "{" => "}",
            "for" | "select" => {
                self.skip_blanks();
                let name = self.take(name_length(self.rest));
                self.variables.set(name, &UNKNOWN.to_string());
                "done"
            }
            "while" | "until" => "done",
            "fi" | "esac" | "}" | "done" => {
                self.close(word);
                return true;
            }
            word => return matches!(word, "then" | "else" | "elif" | "do" | "!" | "function"),
        };
        self.around.push(end);
        true
    }

    fn close(&mut self, end: &str) {
        self.around.pop_if(|innermost| *innermost == end);
    }

    fn carry_out(&mut self, command: Command, is_conditional: bool) {
        if command.is_assignment() {
            if is_conditional {
                self.doubt(command.replaced);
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
                self.variables.source(Path::new(path));
                if is_conditional {
                    let after = self.variables.set.keys();
                    let replaced = after.map(|name| (name.clone(), before.get(name).cloned()));
                    self.doubt(replaced.collect());
                }
            }
            ("." | "source" | "eval", _) => self.lose_track(),
            ("read" | "mapfile" | "readarray" | "getopts" | "printf" | "let" | "unset", names) => {
                for name in names {
                    self.variables.set(name, &UNKNOWN.to_string());
                }
            }
            ("return", _) if is_conditional => self.lose_track(),
            ("return", _) => self.rest = "",
            _ => {}
        }
    }

    /// Takes assignments for what they are that may not have happened: whoever needs the value has to know it.
    fn doubt(&mut self, replaced: Vec<(String, Option<Variable>)>) {
        /// What is left without the words that only a JVM understands.
        fn meaning(value: &str) -> Vec<&str> {
            let is_for_a_jvm = |word: &&str| word.starts_with('-') && !word.starts_with("-D");
            let words = value.split_whitespace();
            words.filter(|word| !is_for_a_jvm(word)).collect()
        }
        for (name, old) in replaced {
            let old = old.unwrap_or_else(|| self.variables.others.clone());
            let new = self.variables.set.entry(name).or_default();
            if meaning(&new.value) != meaning(&old.value) {
                new.value = UNKNOWN.into();
            }
        }
    }

    /// Reads a word up to a character that ends it, unless it is quoted.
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
                        self.lose_track();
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
                        None => self.lose_track(),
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
            self.lose_track();
        }
        word
    }

    /// Reads what begins with `$`, and adds what it stands for.
    fn read_reference(&mut self, word: &mut String) {
        self.take(1);
        let name = self.take(name_length(self.rest));
        if !name.is_empty() {
            word.push_str(&self.variables.get(name).value);
            if word.len() > MOST_BYTES {
                self.lose_track();
            }
            return;
        }
        match self.rest.chars().next() {
            Some('{') => self.read_braces(word),
            Some('(') => {
                self.skip_pair(0, ['(', ')']);
                word.push(UNKNOWN);
            }
            // Arguments, and what the shell tells of itself.
            Some(sign) if sign.is_ascii_digit() || "@*#?$!-'".contains(sign) => {
                if sign != '\'' {
                    self.take(1);
                }
                word.push(UNKNOWN);
            }
            _ => word.push('$'),
        }
    }

    /// Reads `{NAME}`, or `{NAME:-OTHER}` and the like.
    fn read_braces(&mut self, word: &mut String) {
        self.take(1);
        let name = self.take(name_length(self.rest));
        let value = self.variables.get(name).value.clone();
        if word.len() + value.len() > MOST_BYTES {
            return self.lose_track();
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
        let other = self.word(|char| char == '}');
        if !self.skips("}") {
            return self.lose_track();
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
                self.doubt(vec![(name.to_owned(), replaced)]);
            }
        }
    }

    /// Skips to the end of a pair of which so many are open.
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
        self.lose_track();
    }
}

/// Returns how many bytes at the beginning are the name of a variable.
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
mod tests {
    use quorate_testkit::damage::damaged;
    use std::fs;

    use super::*;

    /// What the variable `F` is after a script, with `?` for what only a shell can tell.
    fn after(script: &str) -> String {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("java.env");
        fs::write(&path, script).unwrap();
        fs::write(directory.path().join("other"), "F=\"$F -Dother=1\"").unwrap();
        let environment = [("F", "-Da=1"), ("HOME", "/root"), ("DIR", "/conf")];
        let mut variables = Variables::new(environment.map(|(k, v)| (k.to_owned(), v.to_owned())));
        variables.set("HERE", directory.path().to_str().unwrap());
        variables.source(&path);
        variables.get("F").value.replace(UNKNOWN, "?")
    }

    #[test]
    fn assignments_are_read_as_a_shell_reads_them() {
        for (script, expected) in [
            ("", "-Da=1"),
            ("export F=\"-Db=2 $F\"  # ours", "-Db=2 -Da=1"),
            ("F='-Db=$F'", "-Db=$F"),
            ("F=-Db=${DIR}/jaas; export F", "-Db=/conf/jaas"),
            ("F+=' -Db=2'\r\n", "-Da=1 -Db=2"),
            ("F=\"-Db=1\n-Dc=2\"", "-Db=1\n-Dc=2"),
            ("F=\"-Db=1 \\\n  -Dc=2\"", "-Db=1   -Dc=2"),
            ("export A=x F=\"\\\"$A\\\" \\$A\"", "\"x\" $A"),
            ("F=${A:-none}${F:+,some}${A:+never}", "none,some"),
            (": ${A:=/d}\nF=$A", "/d"),
            ("F=~/zk", "/root/zk"),
            ("F=x java -version", "-Da=1"),
            ("# F=x\nJAVA=$(readlink -f x) ; ulimit -n 9", "-Da=1"),
            ("return\nF=x", "-Da=1"),
            (". $HERE/other", "-Da=1 -Dother=1"),
            (". $HERE/absent\n[ -f a ] && . $HERE/absent", "-Da=1"),
        ] {
            assert_eq!(after(script), expected, "{script}");
        }
    }

    #[test]
    fn what_only_a_shell_can_tell_is_unknown() {
        for (script, expected) in [
            ("F=\"-Db=$(cat secret) -Xmx1g\"", "-Db=? -Xmx1g"),
            ("F=`cat options`", "?"),
            ("F=$1", "?"),
            ("F=${F%x}", "?"),
            ("F=(-Db=1)", "?"),
            ("if [ \"$X\" ]; then F=\"$F -Db=1\"; fi", "?"),
            ("if [ \"$X\" ]; then F=\"$F -Xmx1g\"; fi", "-Da=1 -Xmx1g"),
            ("[ -f a ] && export F=-Db=1", "?"),
            ("case $X in a) F=-Db=1;; esac", "?"),
            ("for o in a b; do F=\"$F $o\"; done", "?"),
            ("while read o; do F=\"$F $o\"; done < options", "?"),
            ("add() { F=\"$F $1\"; }\nadd -Db=1", "?"),
            ("(F=-Db=1)", "?"),
            ("[ -f a ] && . $HERE/other", "?"),
            ("[ $X ] || return\nF=-Db=1", "?"),
            (". $(dirname $0)/other", "?"),
            ("eval $X", "?"),
            ("cat <<END\nF=x\nEND", "?"),
            ("F=\"-Db=1", "?"),
            ("if true; then\nF=-Db=1", "?"),
            (". $HERE/java.env", "?"),
            (&"F=$F$F\n".repeat(60), "?"),
            (&"F=${F}${F}\n".repeat(60), "?"),
            (&"F+=$F\n".repeat(60), "?"),
            ("eval $X\nF=-Db=1", "?"),
            ("if a; then X=1; else X=2; fi\nF=-Db=$X", "-Db=?"),
        ] {
            assert_eq!(after(script), expected, "{script}");
        }
    }

    #[test]
    fn any_script_is_read_to_its_end() {
        let script = "export F=\"-Da=${X:-$(a 'b')} \\\n c\"; if [ `x` ]; then . 'y'; fi\ncase a in b) ;; esac";
        damaged(&[script.into()], |_, bytes| {
            let mut variables = Variables::new([("X".to_owned(), "x".repeat(100))]);
            let text = String::from_utf8_lossy(bytes);
            variables.follow(Path::new("java.env"), &text).run();
        });
    }
}
