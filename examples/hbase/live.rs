//! The live view on a terminal.

use std::io::{IsTerminal, stdout};
use std::{mem, thread};

use quorate_examples::Failure;
use quorate_recipes::coordination::{Task, TaskState};
use ratatui::crossterm::event::{self, KeyCode, KeyModifiers};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Paragraph};
use ratatui::{DefaultTerminal, Frame};
use tokio::sync::mpsc;

use crate::processes::{Kind, Monitor, State, Status};
use crate::proof::now;
use crate::view::stamped;

/// The colours of region servers.
const COLOURS: [Color; 6] = [
    Color::Cyan,
    Color::Yellow,
    Color::Green,
    Color::Magenta,
    Color::Blue,
    Color::LightRed,
];
/// The width of a region's entry.
const REGION_WIDTH: usize = 17;
/// The width of the box for a kind of process.
const GROUP_WIDTH: u16 = 22;

/// The live view. Dropping it restores the terminal.
pub(crate) struct Live {
    terminal: Option<DefaultTerminal>,
    hint: &'static str,
}

impl Live {
    /// Takes over the terminal. `hint` explains the keys.
    pub(crate) fn open(hint: &'static str) -> Result<Live, Failure> {
        let terminal = Some(ratatui::try_init()?);
        Ok(Live { terminal, hint })
    }

    pub(crate) fn show(&mut self, monitor: &Monitor) -> Result<(), Failure> {
        if let Some(terminal) = &mut self.terminal {
            terminal.draw(|frame| draw(frame, monitor, self.hint))?;
        }
        Ok(())
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        if ratatui::try_restore().is_err() {
            // Dropping the terminal would print an error, but the terminal is already closed.
            mem::forget(self.terminal.take());
        }
    }
}

/// Returns whether there is a terminal for a live view.
pub(crate) fn has_terminal() -> bool {
    let is_dumb = std::env::var_os("TERM").is_none_or(|term| term == "dumb");
    stdout().is_terminal() && std::io::stdin().is_terminal() && !is_dumb
}

/// Returns a channel of key presses. Raises `SIGINT` for Ctrl-C, because the terminal does not in
/// raw mode.
pub(crate) fn keys() -> mpsc::UnboundedReceiver<char> {
    let (pressed, keys) = mpsc::unbounded_channel();
    thread::spawn(move || {
        while let Ok(event) = event::read() {
            let Some(key) = event.as_key_press_event() else {
                continue;
            };
            let control = key.modifiers.contains(KeyModifiers::CONTROL);
            // Without `--interactive`, the receiver is dropped.
            match key.code {
                KeyCode::Char('c') if control => crate::platform::interrupt_self(),
                KeyCode::Char(key) => drop(pressed.send(key)),
                _ => {}
            }
        }
    });
    keys
}

fn draw(frame: &mut Frame<'_>, monitor: &Monitor, hint: &str) {
    let status = monitor.status().clone();
    let kinds = [Kind::Server, Kind::Master, Kind::RegionServer];
    let tallest = kinds
        .map(|kind| status.of_kind(kind).count().max(1))
        .into_iter()
        .max();
    let per_row =
        usize::from(frame.area().width.saturating_sub(2)).max(REGION_WIDTH) / REGION_WIDTH;
    let rows = status.overview.tasks.len().div_ceil(per_row);
    let height = |lines: usize| Constraint::Length(u16::try_from(lines + 2).unwrap_or(u16::MAX));
    let parts = [
        height(tallest.unwrap_or(1)),
        height(rows),
        Constraint::Min(3),
        Constraint::Length(1),
    ];
    let [above, regions, log, below] = Layout::vertical(parts).areas(frame.area());
    let parts = [
        Constraint::Length(GROUP_WIDTH),
        Constraint::Length(GROUP_WIDTH),
        Constraint::Fill(1),
    ];
    let [servers, masters, region_servers] = Layout::horizontal(parts).areas(above);
    let list = |kind, what: &dyn Fn(&str) -> Line<'static>| -> Vec<Line<'static>> {
        let line = |(name, state): (&str, State)| process(name, state, what(name));
        status.of_kind(kind).map(line).collect()
    };
    let lines = list(Kind::Server, &|name| server(&status, name));
    part(frame, servers, "ensemble", lines);
    let lines = list(Kind::Master, &|name| master(&status, name));
    part(frame, masters, "masters", lines);
    let lines = list(Kind::RegionServer, &|name| region_server(&status, name));
    part(frame, region_servers, "region servers", lines);
    part(frame, regions, "regions", all_regions(&status, per_row));
    let lines = monitor.lines();
    let room = usize::from(log.height.saturating_sub(2));
    let last = lines.iter().skip(lines.len().saturating_sub(room));
    let last = last.map(|line| {
        let text = Line::from(stamped(monitor.start, line.at, &line.text));
        if line.fault.is_some() {
            text.bold()
        } else {
            text
        }
    });
    part(frame, log, "log", last.collect());
    let hint = stamped(monitor.start, now(), &format!("│ {hint}"));
    frame.render_widget(Line::from(hint).dim(), below);
}

fn part(frame: &mut Frame<'_>, area: Rect, title: &str, lines: Vec<Line<'static>>) {
    let block = Block::bordered().title(format!(" {title} "));
    frame.render_widget(Paragraph::new(lines).block(block), area);
}

/// Formats the line for a process. `what` is shown only while the process is up.
fn process(name: &str, state: State, what: Line<'static>) -> Line<'static> {
    let mut line = Line::from(format!(" {name:<5}"));
    match state {
        State::Up => line.extend(what),
        State::Paused => line.push_span("paused".yellow()),
        State::Stopped => line.push_span("stopped".red()),
    }
    line
}

fn server(status: &Status, name: &str) -> Line<'static> {
    match status.servers.get(name) {
        Some(mode) if status.leader() == Some(name) => Line::from(mode.clone().green().bold()),
        Some(mode) => Line::from(mode.clone()),
        None => Line::from("starting").dim(),
    }
}

fn master(status: &Status, name: &str) -> Line<'static> {
    match status
        .overview
        .masters
        .iter()
        .position(|master| master == name)
    {
        Some(0) => Line::from("active".green().bold()),
        Some(place) => Line::from(format!("standby {place}")),
        None => Line::from("starting").dim(),
    }
}

fn region_server(status: &Status, name: &str) -> Line<'static> {
    let mut workers = status.overview.workers.values();
    let Some(worker) = workers.find(|worker| worker.id == name) else {
        return Line::from("starting").dim();
    };
    let regions = status.regions_of(name).len();
    let bar = Span::from("■".repeat(regions)).fg(colour(status, name));
    let load = worker.load;
    Line::from(vec![
        bar,
        format!(" {regions} regions, {load} writes/s").into(),
    ])
}

fn all_regions(status: &Status, per_row: usize) -> Vec<Line<'static>> {
    let cell = |(region, task): (&String, &Task)| {
        let worker = status.overview.worker_of(region);
        let (who, style) = match (task.state, worker) {
            (TaskState::Open, Some(worker)) => (
                worker.id.as_str(),
                Style::new().fg(colour(status, &worker.id)),
            ),
            (TaskState::Closing, _) => ("moving", Style::new().dim()),
            _ => ("—", Style::new().red().bold()),
        };
        // The upper 32 bits are the ensemble's epoch, which is the same for all regions.
        let grant = task
            .fencing_token
            .map(|token| format!("#{}", token.get() & i64::from(u32::MAX)));
        let text = format!(" {region} {who} {}", grant.unwrap_or_default());
        Span::styled(format!("{text:<REGION_WIDTH$}"), style)
    };
    let cells: Vec<_> = status.overview.tasks.iter().map(cell).collect();
    cells
        .chunks(per_row)
        .map(|row| Line::from(row.to_vec()))
        .collect()
}

fn colour(status: &Status, name: &str) -> Color {
    let place = status
        .of_kind(Kind::RegionServer)
        .position(|(it, _)| it == name);
    COLOURS[place.unwrap_or(0) % COLOURS.len()]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_recipes::coordination::WorkerInfo;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;

    /// `rs1` serves r01, `rs2` is stopped and still has r02.
    fn status(status: &mut Status) {
        let processes = [
            ("s1", Kind::Server, State::Up),
            ("m1", Kind::Master, State::Paused),
            ("m2", Kind::Master, State::Up),
            ("rs1", Kind::RegionServer, State::Up),
            ("rs2", Kind::RegionServer, State::Stopped),
        ];
        for (name, kind, state) in processes {
            status.processes.push((name.to_owned(), kind, state));
        }
        let server = ("s1".to_owned(), "leader".to_owned());
        status.servers = BTreeMap::from([server]);
        status.overview.masters = vec!["m2".to_owned(), "m1".to_owned()];
        for (region, id, state) in [("r01", "rs1", "open"), ("r02", "rs2", "opening")] {
            let mut info = WorkerInfo::new(id);
            info.load = 40;
            status.overview.workers.insert(id.to_owned(), info);
            let task =
                format!(r#"{{"state":"{state}","worker":"{id}","epoch":2,"fencing_token":3}}"#);
            let task = serde_json::from_str(&task).unwrap();
            status.overview.tasks.insert(region.to_owned(), task);
        }
    }

    #[test]
    fn view_shows_region_assignments() {
        let monitor = Monitor::new();
        monitor.change(status);
        monitor.log("rs2 is killed");
        let mut terminal = Terminal::new(TestBackend::new(78, 12)).unwrap();
        terminal
            .draw(|frame| draw(frame, &monitor, "no keys"))
            .unwrap();
        let picture = terminal.backend().to_string();
        let seconds = (monitor.lines()[0].at - monitor.start) as f64 / 1e9;
        let logged = format!("│{seconds:6.2} s  rs2 is killed");
        for part in [
            "│ s1   leader        ││ m1   paused        ││ rs1  ■ 1 regions, 40 writes/s",
            "││ m2   active        ││ rs2  stopped",
            "│ r01 rs1 #3       r02 — #3 ",
            logged.as_str(),
            " s  │ no keys",
        ] {
            assert!(picture.contains(part), "{part}\n{picture}");
        }
    }
}
