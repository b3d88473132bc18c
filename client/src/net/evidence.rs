//! Decides from responses to `srvr` whether a new connection would serve the client better than the
//! one on which it is waiting (spec: client behaviour, section 2.2).

/// A request waits for at most this many group commits: the one in progress, and the next.
const COMMITS_PER_REQUEST: u32 = 2;

/// What the probes of one [canary](crate::net::canary) have shown.
#[derive(Default)]
pub(super) struct Evidence {
    /// The highest zxid that a server has reported.
    zxid: Option<u64>,
    /// How often that zxid has risen.
    commits: u32,
    /// Whether a probe has timed out, as it does if it reaches a dead server.
    has_timeout: bool,
}

/// The conclusion from a probe.
pub(super) enum Verdict {
    /// The probe reached no server that accepts writes.
    Unavailable,
    /// The server has requests outstanding, so a new connection may have to wait just as long.
    Stalled,
    /// The client's request has probably not reached a working server.
    Overtaken,
}

impl Evidence {
    /// Records a probe that timed out.
    pub(super) fn timed_out(&mut self) -> Verdict {
        self.has_timeout = true;
        Verdict::Unavailable
    }

    /// Records a response to `srvr`.
    pub(super) fn responded(&mut self, response: &str) -> Verdict {
        // A server without a leader reports no mode.
        let mode = field(response, "Mode:");
        if matches!(mode, None | Some("read-only")) {
            return Verdict::Unavailable;
        }
        let zxid = field(response, "Zxid: 0x").and_then(|hex| u64::from_str_radix(hex, 16).ok());
        if self.zxid.is_some() && zxid > self.zxid {
            self.commits += 1;
        }
        self.zxid = self.zxid.max(zxid);

        let outstanding = field(response, "Outstanding:").and_then(|count| count.parse().ok());
        let is_idle = outstanding.is_none_or(|count: i64| count <= 0);
        let has_dead_peer = self.has_timeout && mode != Some("standalone");
        if is_idle || has_dead_peer || self.commits >= COMMITS_PER_REQUEST {
            Verdict::Overtaken
        } else {
            Verdict::Stalled
        }
    }
}

/// Returns the rest of the line that starts with `prefix`.
fn field<'a>(response: &'a str, prefix: &str) -> Option<&'a str> {
    let value = response.lines().find_map(|line| line.strip_prefix(prefix));
    value.map(str::trim)
}
