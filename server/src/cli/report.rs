//! The findings of the commands that check a setup or its data files.

use std::{
    fmt,
    io::{self, IsTerminal, Write},
};

/// The results of all checks.
#[derive(Debug, Default)]
pub(crate) struct CheckReport {
    pub(crate) findings: Vec<CheckResult>,
}

impl CheckReport {
    pub(crate) fn about(&mut self, subject: impl Into<String>) -> Subject<'_> {
        Subject {
            name: subject.into(),
            report: self,
        }
    }

    fn at(&self, level: Level) -> impl Iterator<Item = &CheckResult> {
        let findings = self.findings.iter();
        findings.filter(move |finding| finding.level == level)
    }

    /// Returns true if there are no errors.
    pub(crate) fn passed(&self) -> bool {
        self.at(Level::Error).next().is_none()
    }

    /// Formats the errors, one per line, each with its remedy.
    pub(crate) fn errors(&self) -> String {
        let errors = self.at(Level::Error);
        let lines = errors.map(|error| match error.advice.as_str() {
            "" => format!("{}: {}\n", error.subject, error.what),
            advice => format!("{}: {} -> {advice}\n", error.subject, error.what),
        });
        lines.collect()
    }

    /// Prints each finding with its remedy, then a summary. Returns true if there are no errors.
    pub(crate) fn print(&self, out: &mut (impl Write + IsTerminal)) -> io::Result<bool> {
        let colour = out.is_terminal();
        let widths = self.findings.iter().map(|found| found.subject.len());
        let width = widths.max().unwrap_or(0);
        for found in &self.findings {
            let level = found.level;
            let subject = &found.subject;
            let what = &found.what;
            let (on, off) = match level {
                Level::Ok if colour => ("\x1b[32m", "\x1b[0m"),
                Level::Warning if colour => ("\x1b[33m", "\x1b[0m"),
                Level::Error if colour => ("\x1b[31m", "\x1b[0m"),
                _ => ("", ""),
            };
            writeln!(out, "{on}{level:<8}{off} {subject:<width$}  {what}")?;
            if !found.advice.is_empty() {
                writeln!(out, "{:8} {:<width$}  -> {}", "", "", found.advice)?;
            }
        }
        let [errors, warnings] =
            [Level::Error, Level::Warning].map(|level| match self.at(level).count() {
                1 => format!("1 {level}"),
                count => format!("{count} {level}s"),
            });
        let all = self.findings.len();
        writeln!(out, "{all} checked: {errors}, {warnings}")?;
        Ok(self.passed())
    }
}

/// Adds findings about one subject to a report.
pub(crate) struct Subject<'a> {
    name: String,
    report: &'a mut CheckReport,
}

impl Subject<'_> {
    pub(crate) fn add(&mut self, level: Level, what: impl fmt::Display, advice: &str) {
        self.report.findings.push(CheckResult {
            level,
            subject: self.name.clone(),
            what: what.to_string(),
            advice: advice.to_owned(),
        });
    }

    pub(crate) fn ok(&mut self, what: impl fmt::Display) {
        self.add(Level::Ok, what, "");
    }

    pub(crate) fn warning(&mut self, what: impl fmt::Display, advice: &str) {
        self.add(Level::Warning, what, advice);
    }

    pub(crate) fn error(&mut self, what: impl fmt::Display, advice: &str) {
        self.add(Level::Error, what, advice);
    }
}

/// The result of one check.
#[derive(Debug)]
pub(crate) struct CheckResult {
    pub(crate) level: Level,
    subject: String,
    pub(crate) what: String,
    advice: String,
}

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Level {
    Ok,
    Warning,
    Error,
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Level::Ok => "ok",
            Level::Warning => "warning",
            Level::Error => "error",
        })
    }
}
