//! A figure as a function of a number, for one or more systems.

use std::fmt;
use std::path::Path;

use crate::table::{rounded, thousands};

/// Lines that share their axes. It is displayed as a Markdown table.
#[derive(Debug)]
pub(crate) struct Chart {
    /// The figure, with its unit.
    pub(crate) title: String,
    /// The label of the vertical axis.
    #[cfg_attr(
        not(feature = "plot"),
        expect(dead_code, reason = "tables have no axes")
    )]
    pub(crate) unit: &'static str,
    /// What the horizontal axis counts.
    pub(crate) things: &'static str,
    /// The first line has a point for each number that any line has.
    pub(crate) lines: Vec<Line>,
}

/// The results of one system.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) name: String,
    /// In ascending order of the number.
    pub(crate) points: Vec<(u64, f64)>,
}

impl Chart {
    pub(crate) fn new(title: String, unit: &'static str, things: &'static str) -> Self {
        let lines = Vec::new();
        Chart {
            title,
            unit,
            things,
            lines,
        }
    }

    /// Appends a point to the line with this name, which is created if necessary.
    pub(crate) fn add(&mut self, name: &str, number: u64, value: f64) {
        match self.lines.iter_mut().find(|line| line.name == name) {
            Some(line) => line.points.push((number, value)),
            None => self.lines.push(Line {
                name: name.to_owned(),
                points: vec![(number, value)],
            }),
        }
    }
}

impl fmt::Display for Chart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "| {} |", self.title)?;
        for line in &self.lines {
            write!(f, " {} |", line.name)?;
        }
        writeln!(f, "\n|---|{}", "--:|".repeat(self.lines.len()))?;
        for (number, _) in &self.lines[0].points {
            write!(f, "| {} {} |", thousands(*number), self.things)?;
            for line in &self.lines {
                let point = line.points.iter().find(|(at, _)| at == number);
                let cell = point.map(|(_, value)| rounded(*value));
                write!(f, " {} |", cell.unwrap_or_default())?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

/// Plots the charts to an SVG file, if there is one.
#[cfg_attr(
    not(feature = "plot"),
    expect(
        unused_variables,
        reason = "without the feature, `main` rejects a file"
    )
)]
pub(crate) fn plot(charts: &[Chart], file: Option<&Path>) {
    #[cfg(feature = "plot")]
    if let Some(file) = file {
        crate::plot::draw(charts, file)
            .unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    }
}
