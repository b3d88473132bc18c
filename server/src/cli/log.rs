//! `log`: inspects transaction logs offline.

use std::io::{self, BufWriter, IsTerminal, Write};

use crate::storage::{
    FileKind, Finding, RecoveryAction, StorageError, disk::LatchedDisk, log::LogReader,
};
use quorate_proto::{Acl, CreateTxn, Txn, TxnEntry, TxnHeader, Zxid};
use serde_json::{Value, json};

use crate::cli::{
    args::{DumpFormat, LogCommand},
    offline::{self, Fields, acl, fields, files, hex},
    report::CheckReport,
};

/// Runs a `log` subcommand. Returns false if the log is corrupt.
pub(crate) fn run(command: LogCommand, out: &mut (impl Write + IsTerminal)) -> io::Result<bool> {
    let open = |paths: &[_], first| {
        let files = files(paths, FileKind::Log)?;
        LogReader::examine(LatchedDisk::real(), files, first).map_err(io::Error::other)
    };
    match command {
        LogCommand::Dump {
            files,
            from,
            to,
            format,
        } => dump(
            open(&files, from)?.until(to),
            from,
            &format,
            &mut BufWriter::new(out),
        ),
        LogCommand::Verify { files } => verify(open(&files, Zxid(0))?, out),
    }
}

/// Prints the transactions starting at `from`.
fn dump(log: LogReader, from: Zxid, format: &DumpFormat, out: &mut dyn Write) -> io::Result<bool> {
    for_each(log, from, out, &mut |entry, out| {
        let mut content = content(&entry.txn, format);
        if let Some(digest) = &entry.digest {
            content.insert("digest".to_owned(), hex(digest.digest));
        }
        print(&entry.header, content, format, out)
    })
}

/// Passes the transactions starting at `from` to `visit`, and reports corruption on standard error.
/// Returns false if there is any.
pub(super) fn for_each(
    mut log: LogReader,
    from: Zxid,
    out: &mut dyn Write,
    visit: &mut impl FnMut(&TxnEntry<'_>, &mut dyn Write) -> io::Result<()>,
) -> io::Result<bool> {
    let mut intact = true;
    let mut reported = 0;
    loop {
        let more = log.advance().map_err(io::Error::other)?;
        for finding in &log.findings()[reported..] {
            out.flush()?;
            intact &= !is_corruption(finding);
            writeln!(io::stderr(), "{finding}")?;
        }
        reported = log.findings().len();
        if !more {
            out.flush()?;
            return Ok(intact);
        }
        if log.record().zxid < from {
            continue;
        }
        match log.entry() {
            Ok(entry) => visit(&entry, out)?,
            Err(error) => {
                out.flush()?;
                intact = false;
                writeln!(io::stderr(), "{error}")?;
            }
        }
    }
}

fn is_corruption(finding: &Finding) -> bool {
    finding.case.decision() == RecoveryAction::Refuse
}

/// Prints a transaction: time, session, cxid, zxid, type and content.
pub(super) fn print(
    header: &TxnHeader,
    mut content: Fields,
    format: &DumpFormat,
    out: &mut dyn Write,
) -> io::Result<()> {
    if !format.json {
        return writeln!(
            out,
            "{} session {:#x} cxid {:#x} zxid {:#x} {}",
            offline::time(header.time),
            header.session_id,
            header.cxid,
            header.zxid,
            offline::text(&content)
        );
    }
    content.extend(fields([
        ("time", json!(header.time)),
        ("session", hex(header.session_id)),
        ("cxid", json!(header.cxid)),
        ("zxid", json!(header.zxid.0)),
    ]));
    format.print(&content, out)
}

/// Returns a transaction's type and payload fields.
pub(super) fn content(txn: &Txn<'_>, format: &DumpFormat) -> Fields {
    let znode = |path: &str, list: Option<&[Acl<'_>]>, parent_cversion: i32| {
        fields([
            ("path", json!(path)),
            ("acl", acl(list)),
            ("parent_cversion", json!(parent_cversion)),
        ])
    };
    let create = |txn: &CreateTxn<'_>| {
        let mut created = znode(txn.path, txn.acl.as_deref(), txn.parent_cversion);
        created.insert("ephemeral".to_owned(), json!(txn.ephemeral));
        created
    };
    let path = |path: &str| fields([("path", json!(path))]);
    let at =
        |path: &str, version: i32| fields([("path", json!(path)), ("version", json!(version))]);
    let (name, mut fields, data) = match txn {
        Txn::CreateSession(session) => {
            let timeout = fields([("timeout", json!(session.timeout))]);
            ("createSession", timeout, None)
        }
        Txn::CloseSession(paths) => ("closeSession", fields([("ephemerals", json!(paths))]), None),
        Txn::Error(code) => {
            let code = json!(format!("{code:?}"));
            ("error", fields([("error", code)]), None)
        }
        Txn::Create(txn) => ("create", create(txn), Some(txn.data)),
        Txn::Create2(txn) => ("create2", create(txn), Some(txn.data)),
        Txn::CreateContainer(txn) => {
            let container = znode(txn.path, txn.acl.as_deref(), txn.parent_cversion);
            ("createContainer", container, Some(txn.data))
        }
        Txn::CreateTtl(txn) => {
            let mut temporary = znode(txn.path, txn.acl.as_deref(), txn.parent_cversion);
            temporary.insert("ttl".to_owned(), json!(txn.ttl));
            ("createTTL", temporary, Some(txn.data))
        }
        Txn::Delete(txn) => ("delete", path(txn.path), None),
        Txn::DeleteContainer(txn) => ("deleteContainer", path(txn.path), None),
        Txn::SetData(txn) => ("setData", at(txn.path, txn.version), Some(txn.data)),
        Txn::Reconfig(txn) => ("reconfig", at(txn.path, txn.version), Some(txn.data)),
        Txn::SetAcl(txn) => {
            let mut change = at(txn.path, txn.version);
            change.insert("acl".to_owned(), acl(txn.acl.as_deref()));
            ("setACL", change, None)
        }
        Txn::Check(txn) => ("check", at(txn.path, txn.version), None),
        Txn::Multi(parts) => {
            let parts = parts
                .iter()
                .map(|part| Value::Object(content(part, format)));
            ("multi", fields([("parts", parts.collect())]), None)
        }
    };
    fields.insert("type".to_owned(), json!(name));
    if let Some(data) = data {
        format.add_data(data, &mut fields);
    }
    fields
}

/// The transactions of one file.
struct Span {
    file: String,
    first: Zxid,
    last: Zxid,
    count: u64,
}

impl Span {
    fn is_intact(&self, findings: &[&Finding]) -> bool {
        let mut errors = findings.iter().filter(|finding| is_corruption(finding));
        !errors.any(|error| error.path.ends_with(&self.file))
    }
}

/// Reads all records as at startup, but continues past corruption.
fn verify(mut log: LogReader, out: &mut (impl Write + IsTerminal)) -> io::Result<bool> {
    let mut report = CheckReport::default();
    let mut spans: Vec<Span> = Vec::new();
    let mut unknown = Vec::new();
    while log.advance().map_err(io::Error::other)? {
        let zxid = log.record().zxid;
        let file = log.path().file_name().unwrap_or_default().to_string_lossy();
        match spans.last_mut() {
            Some(span) if span.file == file => {
                span.last = zxid;
                span.count += 1;
            }
            _ => spans.push(Span {
                file: file.into_owned(),
                first: zxid,
                last: zxid,
                count: 1,
            }),
        }
        match log.entry() {
            Err(StorageError::Refused(finding)) => unknown.push(*finding),
            entry => drop(entry.map_err(io::Error::other)?),
        }
    }
    let findings = Vec::from_iter(log.findings().iter().chain(&unknown));
    for span in spans.iter().filter(|span| span.is_intact(&findings)) {
        let count = span.count;
        let first = span.first;
        let last = span.last;
        let what = format!("{count} transactions, {first:#x} to {last:#x}");
        report.about(&span.file).ok(what);
    }
    for finding in findings {
        let name = finding.path.file_name().unwrap_or_default();
        let mut about = report.about(name.to_string_lossy());
        if is_corruption(finding) {
            about.error(finding, "");
        } else {
            about.warning(finding, "");
        }
    }
    report.print(out)
}
