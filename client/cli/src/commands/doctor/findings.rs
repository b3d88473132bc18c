//! The findings of `doctor`, and the report that lists them.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde_json::{Value, json};

use super::inspect::{Inspection, difference, names};
use crate::output::format::count;
use crate::output::result::{CommandOutput, Failure};

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// Something is broken.
    Error,
    /// Something is at risk.
    Warning,
    /// A check could not be run.
    Note,
}

impl Severity {
    fn name(self) -> &'static str {
        match self {
            Severity::Error => "error",
            Severity::Warning => "warning",
            Severity::Note => "note",
        }
    }
}

#[derive(Debug)]
struct Finding {
    severity: Severity,
    /// The problem, and the servers that it affects.
    what: String,
    /// The impact and the remedy.
    advice: String,
}

/// The findings so far.
#[derive(Default)]
pub(super) struct Findings(Vec<Finding>);

impl Findings {
    pub(super) fn add(
        &mut self,
        severity: Severity,
        what: impl Into<String>,
        advice: impl Into<String>,
    ) {
        let what = what.into();
        let advice = advice.into();
        self.0.push(Finding {
            severity,
            what,
            advice,
        });
    }

    /// Returns the number of findings with this severity.
    fn count(&self, severity: Severity) -> u64 {
        let findings = self.0.iter();
        findings
            .filter(|finding| finding.severity == severity)
            .count() as u64
    }
}

pub(super) fn report(
    seen: &[Inspection],
    mut findings: Findings,
) -> Result<CommandOutput, Failure> {
    findings.0.sort_by_key(|finding| finding.severity);
    let mut text = describe_ensemble_ids(seen);
    for Finding {
        severity,
        what,
        advice,
    } in &findings.0
    {
        let _ = writeln!(
            text,
            "{:<9}{what}\n         {advice}",
            severity.name().to_uppercase()
        );
    }
    let errors = findings.count(Severity::Error);
    let warnings = findings.count(Severity::Warning);
    let servers: Vec<&Inspection> = seen.iter().collect();
    let worst = count(errors, "error");
    let next = count(warnings, "warning");
    let _ = writeln!(text, "{worst} and {next} about {}", names(&servers));
    let finding = |finding: &Finding| {
        json!({
            "severity": finding.severity.name(),
            "finding": finding.what,
            "advice": finding.advice,
        })
    };
    let ids = seen.iter().map(|one| (one.name(), one.ensemble_id()));
    let output = CommandOutput::new(
        text,
        json!({
            "servers": seen.iter().map(Inspection::name).collect::<Vec<_>>(),
            "ensemble_ids": ids.collect::<BTreeMap<_, _>>(),
            "findings": findings.0.iter().map(finding).collect::<Vec<Value>>(),
        }),
    );
    if errors + warnings > 0 {
        return Err(output.failing("the ensemble needs attention".into()));
    }
    Ok(output)
}

/// Returns a line with the ensemble id, or with each server's if they differ. It is empty if no
/// server reports an id.
fn describe_ensemble_ids(seen: &[Inspection]) -> String {
    let common = || seen.iter().find_map(Inspection::ensemble_id);
    let ids = difference(seen, Inspection::ensemble_id).or_else(common);
    ids.map_or_default(|ids| format!("Ensemble id: {ids}\n"))
}
