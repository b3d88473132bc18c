//! Crafts snapshots and logs without the server's code (spec: disk formats, sections 3 and 6).

use std::fs;
use std::path::PathBuf;

use quorate_proto::jute::Encode;
use quorate_proto::{
    Acl, CreateTxn, Perms, PersistedStat, SessionId, SetDataTxn, Txn, TxnEntry, TxnHeader, Zxid,
};
use quorate_testkit::process::Home;

/// The name and the content of a file in `version-2`.
pub(super) type File = (String, Vec<u8>);

/// The key of `world:anyone:cdrwa`, which a snapshot does not list.
const OPEN: i64 = -1;

/// The time of all crafted writes, in milliseconds.
const TIME: i64 = 1_600_000_000_000;

/// A znode as a snapshot stores it.
#[derive(Clone)]
pub(super) struct Znode {
    pub(super) path: String,
    pub(super) data: Option<Vec<u8>>,
    pub(super) acl_key: i64,
    pub(super) stat: PersistedStat,
}

impl Znode {
    /// Returns an open, persistent znode that holds `old`, and is unchanged since its creation.
    pub(super) fn new(path: &str, czxid: Zxid) -> Self {
        Znode {
            path: path.to_owned(),
            data: Some(b"old".into()),
            acl_key: OPEN,
            stat: PersistedStat {
                czxid,
                mzxid: czxid,
                pzxid: czxid,
                ctime: TIME,
                mtime: TIME,
                ..PersistedStat::default()
            },
        }
    }

    /// Returns the znode after `change`.
    pub(super) fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }
}

/// The content of a snapshot without sessions.
#[derive(Default)]
pub(super) struct Snapshot {
    /// The ACLs, whose keys start at 1.
    pub(super) acls: Vec<Vec<Acl<'static>>>,
    /// The znodes apart from the built-in ones, parents first.
    pub(super) znodes: Vec<Znode>,
    /// The zxid that the snapshot records as its last one. Older versions record none.
    pub(super) last_zxid: Option<Zxid>,
}

impl Snapshot {
    /// Returns the file `snapshot.ZXID`, whatever zxids the snapshot contains.
    pub(super) fn named(&self, zxid: Zxid) -> File {
        let mut out = header(b"ZKSN", -1);
        let (sessions, acls) = (0_i32, i32::try_from(self.acls.len()).unwrap());
        sessions.encode(&mut out);
        acls.encode(&mut out);
        for (key, acl) in (1_i64..).zip(&self.acls) {
            key.encode(&mut out);
            acl.encode(&mut out);
        }
        let built_in = ["", "/zookeeper", "/zookeeper/config", "/zookeeper/quota"];
        let built_in = built_in.map(|path| Znode {
            data: Some(Vec::new()),
            stat: PersistedStat::default(),
            ..Znode::new(path, Zxid(0))
        });
        for znode in built_in.iter().chain(&self.znodes) {
            znode.path.as_str().encode(&mut out);
            znode.data.as_deref().encode(&mut out);
            znode.acl_key.encode(&mut out);
            znode.stat.encode(&mut out);
        }
        "/".encode(&mut out);
        seal(&mut out);
        if let Some(last_zxid) = self.last_zxid {
            // A digest at zxid 0 stands for none.
            Zxid(0).encode(&mut out);
            2_i32.encode(&mut out);
            0_i64.encode(&mut out);
            seal(&mut out);
            last_zxid.encode(&mut out);
            seal(&mut out);
        }
        (format!("snapshot.{:x}", zxid.0), out)
    }
}

/// Returns a log of consecutive transactions that starts at the zxid `first`.
pub(super) fn log(first: Zxid, txns: &[Txn<'_>]) -> File {
    let mut out = header(b"ZKLG", 0);
    for (zxid, txn) in (first.0..).zip(txns) {
        let header = TxnHeader {
            session_id: SessionId(1),
            cxid: 1,
            zxid: Zxid(zxid),
            time: TIME,
            op: txn.op().number(),
        };
        let entry = TxnEntry {
            header,
            txn: txn.clone(),
            digest: None,
        };
        let body = entry.to_vec();
        adler32(&body).encode(&mut out);
        body.as_slice().encode(&mut out);
        out.push(b'B');
    }
    (format!("log.{:x}", first.0), out)
}

/// Returns the transaction that creates an open znode with the data `new`.
pub(super) fn create(path: &str, parent_cversion: i32) -> Txn<'_> {
    Txn::Create(CreateTxn {
        path,
        data: Some(b"new"),
        acl: Some(vec![Acl::world(Perms::ALL)]),
        ephemeral: false,
        parent_cversion,
    })
}

/// Returns the transaction that first changes a znode's data, to `new`.
pub(super) fn set(path: &str) -> Txn<'_> {
    Txn::SetData(SetDataTxn {
        path,
        data: Some(b"new"),
        version: 1,
    })
}

/// Returns the directory of a server's snapshots and logs.
pub(super) fn directory(home: &Home) -> PathBuf {
    home.data_dir().join("version-2")
}

/// Adds files to a server's data.
pub(super) fn store(home: &Home, files: &[File]) {
    fs::create_dir_all(directory(home)).unwrap();
    for (name, content) in files {
        fs::write(directory(home).join(name), content).unwrap();
    }
}

/// Returns the zxids in the names of a server's files that start with `prefix`, in ascending order.
pub(super) fn zxids(home: &Home, prefix: &str) -> Vec<Zxid> {
    let zxid = |name: &str| {
        let digits = name.strip_prefix(prefix)?.trim_end_matches(".gz");
        i64::from_str_radix(digits, 16).ok().map(Zxid)
    };
    let entries = fs::read_dir(directory(home)).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut zxids: Vec<Zxid> = names.filter_map(|name| zxid(&name)).collect();
    zxids.sort_unstable();
    zxids
}

fn header(magic: &[u8], database: i64) -> Vec<u8> {
    [magic, &2_i32.to_be_bytes(), &database.to_be_bytes()].concat()
}

fn seal(out: &mut Vec<u8>) {
    adler32(out).encode(out);
    "/".encode(out);
}

fn adler32(bytes: &[u8]) -> i64 {
    const MODULUS: i64 = 65_521;
    let (low, high) = bytes.iter().fold((1, 0), |(low, high), byte| {
        let low = (low + i64::from(*byte)) % MODULUS;
        (low, (high + low) % MODULUS)
    });
    (high << 16) | low
}
