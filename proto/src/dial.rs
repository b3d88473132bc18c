//! Connects to a name that has several addresses, of which some may not work (RFC 8305).

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How long an address may be unresponsive before the next one is tried too. A follower has little
/// more than a second to connect to a new leader.
pub const HEAD_START: Duration = Duration::from_millis(250);

/// Returns the first connection that one of `addresses` accepts, and that address. Cancel safe.
///
/// An attempt starts when an earlier one fails or has had its [`HEAD_START`], and lasts for at
/// most `time_limit`.
///
/// # Errors
///
/// Fails if every attempt fails.
pub async fn connect(
    addresses: &[SocketAddr],
    time_limit: Duration,
) -> Result<(TcpStream, SocketAddr), Failures> {
    race(addresses, time_limit, TcpStream::connect).await
}

async fn race<T, F>(
    addresses: &[SocketAddr],
    time_limit: Duration,
    connect: impl Fn(SocketAddr) -> F,
) -> Result<(T, SocketAddr), Failures>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let mut untried = other_family_second(addresses).into_iter();
    let mut attempts = JoinSet::new();
    let mut failed = Vec::new();
    loop {
        if let Some(address) = untried.next() {
            let attempt = timeout(time_limit, connect(address));
            attempts.spawn(async move { (address, attempt.await) });
        }
        let ended = tokio::select! {
            biased;
            ended = attempts.join_next() => ended,
            () = sleep(HEAD_START), if untried.len() > 0 => continue,
        };
        // A task fails only if the runtime is shutting down.
        let Some(Ok((address, outcome))) = ended else {
            break;
        };
        match outcome {
            Ok(Ok(connected)) => return Ok((connected, address)),
            Ok(Err(error)) => failed.push((address, error)),
            Err(_) => failed.push((address, ErrorKind::TimedOut.into())),
        }
    }
    // Callers log an error once for each text, which therefore must not depend on the timing.
    failed.sort_by_key(|(address, _)| addresses.iter().position(|it| it == address));
    let mut failures = Failures::default();
    for (address, error) in failed {
        failures.add(address, error);
    }
    Err(failures)
}

/// Orders the addresses so that a firewall which drops one family costs only one head start.
fn other_family_second(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut ordered = addresses.to_vec();
    let is_other = |it: &SocketAddr| it.is_ipv4() != addresses[0].is_ipv4();
    if let Some(other) = addresses.iter().position(is_other) {
        ordered[1..=other].rotate_right(1);
    }
    ordered
}

/// The names or addresses of a server that have failed, each with its cause.
#[derive(Debug, Default)]
pub struct Failures(Vec<(String, io::Error)>);

impl Failures {
    /// Records why `target` has failed.
    pub fn add(&mut self, target: impl Display, error: io::Error) {
        self.0.push((target.to_string(), error));
    }

    /// Records the failures of further attempts.
    pub fn append(&mut self, mut other: Failures) {
        self.0.append(&mut other.0);
    }

    /// Returns an error that names each target with its cause.
    ///
    /// If the server was reached and rejected the handshake, returns that error unchanged, because
    /// the other addresses do not matter then.
    pub fn into_error(mut self) -> io::Error {
        if let Some(rejected) = self.0.iter().position(|(_, error)| is_rejection(error)) {
            return self.0.swap_remove(rejected).1;
        }
        let Some(kind) = self.kind() else {
            return io::Error::new(ErrorKind::NotFound, "the server has no known address");
        };
        let describe = |(target, error): &(String, io::Error)| format!("{target}: {error}");
        let causes: Vec<String> = self.0.iter().map(describe).collect();
        io::Error::new(kind, causes.join("; "))
    }

    /// Returns the kind of failure that most leaves open whether the server is running.
    fn kind(&self) -> Option<ErrorKind> {
        let rank = |kind: &ErrorKind| match kind {
            ErrorKind::TimedOut => 3,
            ErrorKind::ConnectionReset => 2,
            ErrorKind::ConnectionRefused => 1,
            _ => 0,
        };
        let kinds = self.0.iter().map(|(_, error)| error.kind());
        kinds.max_by_key(rank)
    }
}

/// Like [`Failures::into_error`], for a caller that names the server itself: a single failure is
/// returned without its address.
impl From<Failures> for io::Error {
    fn from(mut failures: Failures) -> Self {
        match failures.0.len() {
            1 => failures.0.remove(0).1,
            _ => failures.into_error(),
        }
    }
}

/// Returns whether a handshake has failed. A firewall also causes `PermissionDenied`, but as an
/// error of the operating system.
fn is_rejection(error: &io::Error) -> bool {
    let kinds = [ErrorKind::InvalidData, ErrorKind::PermissionDenied];
    error.get_ref().is_some() && kinds.contains(&error.kind())
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::Instant;

    use super::*;

    const TIME_LIMIT: Duration = Duration::from_secs(5);

    // The port selects the behaviour of an address.
    const DROPS: u16 = 1;
    const REFUSES: u16 = 2;
    const ACCEPTS: u16 = 3;
    const ACCEPTS_LATE: u16 = 4;

    fn v4(port: u16) -> SocketAddr {
        ([192, 0, 2, 1], port).into()
    }

    fn v6(port: u16) -> SocketAddr {
        ([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1], port).into()
    }

    async fn respond(address: SocketAddr) -> io::Result<()> {
        match address.port() {
            DROPS => pending().await,
            REFUSES => return Err(ErrorKind::ConnectionRefused.into()),
            ACCEPTS_LATE => sleep(TIME_LIMIT / 2).await,
            _ => {}
        }
        Ok(())
    }

    /// Returns the address that has accepted, and the time that this took.
    async fn dial(addresses: &[SocketAddr]) -> io::Result<(SocketAddr, Duration)> {
        let started = Instant::now();
        let ((), address) = race(addresses, TIME_LIMIT, respond).await?;
        Ok((address, started.elapsed()))
    }

    #[tokio::test(start_paused = true)]
    async fn first_address_is_preferred() {
        let dialed = dial(&[v6(ACCEPTS), v4(ACCEPTS)]).await.unwrap();
        assert_eq!(dialed, (v6(ACCEPTS), Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn refused_address_causes_no_delay() {
        let dialed = dial(&[v6(REFUSES), v4(ACCEPTS)]).await.unwrap();
        assert_eq!(dialed, (v4(ACCEPTS), Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn dropped_family_costs_one_head_start() {
        let dialed = dial(&[v6(DROPS), v6(DROPS), v4(ACCEPTS)]).await.unwrap();
        assert_eq!(dialed, (v4(ACCEPTS), HEAD_START));
        let dialed = dial(&[v4(DROPS), v6(ACCEPTS)]).await.unwrap();
        assert_eq!(dialed, (v6(ACCEPTS), HEAD_START));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_address_outlasts_the_failure_of_a_later_one() {
        let dialed = dial(&[v6(ACCEPTS_LATE), v4(REFUSES)]).await.unwrap();
        assert_eq!(dialed, (v6(ACCEPTS_LATE), TIME_LIMIT / 2));
    }

    #[tokio::test(start_paused = true)]
    async fn error_names_each_address_with_its_cause() {
        let error = dial(&[v6(DROPS), v4(REFUSES)]).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        assert_eq!(
            error.to_string(),
            "[2001:db8::1]:1: timed out; 192.0.2.1:2: connection refused"
        );
        let error = dial(&[v4(REFUSES)]).await.unwrap_err();
        assert_eq!(error.to_string(), "connection refused");
        assert_eq!(dial(&[]).await.unwrap_err().kind(), ErrorKind::NotFound);
    }

    #[test]
    fn rejected_handshake_is_reported_instead_of_unreachable_addresses() {
        let mut failures = Failures::default();
        failures.add("firewalled", ErrorKind::PermissionDenied.into());
        failures.add("reached", io::Error::new(ErrorKind::InvalidData, "expired"));
        failures.add("closed", ErrorKind::ConnectionRefused.into());
        assert_eq!(failures.into_error().to_string(), "expired");
    }
}
