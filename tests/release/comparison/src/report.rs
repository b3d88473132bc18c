//! Prints the worse rows, and writes all rows to a file.

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

use crate::rounds::Finding;
use crate::verdict::Row;

/// The exit code if a row is worse.
const WORSE: u8 = 1;
/// The exit code if no row is worse, but not all trials could be carried out.
pub(crate) const INCOMPLETE: u8 = 2;

/// Writes the rows as tab-separated values.
pub(crate) fn write_all_rows(findings: &[Finding], path: &Path) {
    let mut table = "trial\tprogram\toutcome\tbase\tnew\tverdict\n".to_owned();
    for Finding { trial, rows, .. } in findings {
        for row in rows.all() {
            let verdict = if !rows.is_decided() {
                "incomplete"
            } else if row.is_worse() {
                "worse"
            } else {
                "ok"
            };
            let [base, new] = values(row);
            let Row {
                program, outcome, ..
            } = row;
            writeln!(
                table,
                "{trial}\t{program}\t{outcome}\t{base}\t{new}\t{verdict}"
            )
            .unwrap();
        }
    }
    fs::write(path, table).unwrap();
    eprintln!("all rows are in {}", path.display());
}

/// Prints the worse rows and the incomplete trials, and returns the exit code.
pub(crate) fn conclude(findings: &[Finding]) -> ExitCode {
    findings.iter().for_each(print);
    let all = findings.iter().map(|finding| &finding.rows);
    let rows: usize = all.clone().map(|rows| rows.all().len()).sum();
    let worse: usize = all.clone().map(|rows| rows.worse().count()).sum();
    let incomplete = all.filter(|rows| !rows.is_decided()).count();
    let trials = findings.len();
    println!("{worse} of {rows} rows are worse; {incomplete} of {trials} trials are incomplete");
    if worse > 0 {
        ExitCode::from(WORSE)
    } else if incomplete > 0 {
        ExitCode::from(INCOMPLETE)
    } else {
        ExitCode::SUCCESS
    }
}

fn print(finding: &Finding) {
    let is_incomplete = !finding.rows.is_decided();
    if is_incomplete || finding.rows.worse().next().is_some() {
        println!("{}", finding.trial);
    }
    for row in finding.rows.worse() {
        let [base, new] = values(row);
        println!(
            "    {:<14}  {:<25}  {base}  ->  {new}",
            row.program, row.outcome
        );
    }
    if is_incomplete {
        for reason in &finding.failures {
            println!("    incomplete: {reason}");
        }
    }
}

/// Returns the values of all rounds, for the base and for the new build.
fn values(row: &Row) -> [String; 2] {
    [&row.base, &row.new].map(|values| {
        let values: Vec<_> = values.iter().map(|it| row.outcome.format(*it)).collect();
        values.join(" ")
    })
}
