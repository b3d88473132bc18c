//! The service that `kubernetes.yaml` deploys. One replica at a time runs a job, and each serves
//! `/ready` and `/metrics` over HTTP.

mod platform;

use std::env;
use std::error::Error;
use std::io::{self, Write};
use std::time::Duration;

use quorate_recipes::{Client, Counter, Election, Leadership, Replica, Security};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

const HTTP_ADDRESS: &str = "0.0.0.0:8080";
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
const MAX_REQUEST_BYTES: u64 = 8192;
const JOB_INTERVAL: Duration = Duration::from_millis(100);

type Failure = Box<dyn Error + Send + Sync>;

#[tokio::main]
pub(crate) async fn run() -> Result<(), Failure> {
    let terminated = platform::termination()?;
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let security = Security::password(variable("PASSWORD")?);
    let mut replica = Replica::builder(variable("HOSTS")?.split(','), variable("DATA")?, security);
    if let Ok(address) = env::var("ADDRESS") {
        replica = replica.address(address);
    }
    Ok(replica.run(terminated, work).await?)
}

fn variable(name: &str) -> Result<String, String> {
    env::var(name).map_err(|error| format!("{name}: {error}"))
}

async fn work(replica: Replica) -> Result<(), Failure> {
    tokio::select! {
        failed = lead(replica.client()) => failed,
        failed = serve(&replica) => failed,
    }
}

async fn lead(client: &Client) -> Result<(), Failure> {
    let election = Election::new(client, "/leader");
    election
        .keep_leading(async |it| job(client, &it).await)
        .await?
}

/// Counts its own runs.
async fn job(client: &Client, leadership: &Leadership) -> Result<(), Failure> {
    let runs = Counter::new(client, "/runs").fenced_by(leadership);
    let token = leadership.fencing_token().get();
    loop {
        match runs.add(1).await {
            Ok(run) => writeln!(io::stdout(), "run {run} with token {token}")?,
            Err(error) => eprintln!("the job has failed: {error}"),
        }
        sleep(JOB_INTERVAL).await;
    }
}

async fn serve(replica: &Replica) -> Result<(), Failure> {
    let listener = TcpListener::bind(HTTP_ADDRESS).await?;
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // The process may be out of file descriptors for a moment.
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        tokio::spawn(timeout(HTTP_TIMEOUT, respond(stream, replica.clone())));
    }
}

async fn respond(mut stream: TcpStream, replica: Replica) -> io::Result<()> {
    let mut lines = BufReader::new((&mut stream).take(MAX_REQUEST_BYTES)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    // Closing a socket with unread headers would reset the connection.
    while lines.next_line().await?.is_some_and(|it| !it.is_empty()) {}
    let (status, body) = match request.split(' ').nth(1) {
        Some("/ready") if replica.is_ready() => ("200 OK", String::new()),
        Some("/ready") => ("503 Service Unavailable", String::new()),
        Some("/metrics") => ("200 OK", replica.metrics()),
        _ => ("404 Not Found", String::new()),
    };
    let response =
        format!("HTTP/1.0 {status}\r\nContent-Type: text/plain; version=0.0.4\r\n\r\n{body}");
    stream.write_all(response.as_bytes()).await
}
