//! The transactions and connections with which idle participants respond to a fault.

use std::fmt;
use std::time::Duration;

use futures::future::select_all;
use quorate_recipes::{Client, Error};
use quorate_simulation::Checked;
use quorate_simulation::executor::lock;
use quorate_simulation::world::Host;
use tokio::time::sleep;

use super::super::meter::Meter;
use super::super::script::{configure, run_script};
use super::cost::Cost;
use super::participant::{PARTICIPANTS, PLAIN, Participant};

const SESSIONS: usize = 6;
/// The time in which the participants become idle, at the start and after a fault.
const SETTLING: Duration = Duration::from_secs(10);

/// Idle participants of one recipe, with a session each, during one fault.
#[derive(Debug, Clone, Copy)]
pub struct Idle {
    participant: Participant,
    fault: Fault,
    /// The number of servers that each client knows.
    addresses: usize,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The disks stall, but not for long enough to cost a guard.
    Stall,
    /// All servers are down for much longer than the session timeout.
    Outage,
}

/// What all participants together have caused.
struct Load {
    transactions: usize,
    connections: usize,
}

impl Idle {
    /// Returns all combinations.
    pub fn all() -> Vec<Idle> {
        let mut all = Vec::new();
        for (fault, addresses) in [(Fault::Stall, 1), (Fault::Stall, 3), (Fault::Outage, 1)] {
            for &participant in PARTICIPANTS {
                all.push(Idle {
                    participant,
                    fault,
                    addresses,
                });
            }
        }
        all
    }

    /// Returns the transactions and the connection attempts per participant.
    pub fn measure(self, seed: u64) -> Checked<Vec<Cost>> {
        let load = self.run(self.participant, seed)?;
        let limit = match self.fault {
            Fault::Stall => Load {
                // Quorate logs a transaction when a session moves to another server.
                transactions: if self.addresses == 1 { 0 } else { SESSIONS },
                // The guide promises about seven probes in half a session timeout.
                connections: 7 * SESSIONS,
            },
            Fault::Outage => Load {
                transactions: self.participant.recovery * SESSIONS,
                connections: self.run(PLAIN, seed)?.connections * 5 / 4,
            },
        };
        let cost = |unit, amount: usize, limit: usize| Cost {
            unit,
            amount: amount as f64 / SESSIONS as f64,
            limit: limit as f64 / SESSIONS as f64,
        };
        Ok(vec![
            cost("transactions", load.transactions, limit.transactions),
            cost("connections", load.connections, limit.connections),
        ])
    }

    fn run(self, participant: Participant, seed: u64) -> Checked<Load> {
        run_script(seed, (), async move |host| {
            configure(host, |profile| {
                profile.delay = (0, 1);
                profile.lag = 0;
            });
            let meter = Meter::default();
            let take_part = async |index: usize| {
                let client = self.connect(host, &meter, index).await?;
                (participant.run)(&client, &index.to_string()).await
            };
            let participants = select_all((0..SESSIONS).map(|index| Box::pin(take_part(index))));
            let fault = async {
                sleep(SETTLING).await;
                match self.fault {
                    Fault::Stall => stall(host, &meter).await,
                    Fault::Outage => Ok(outage(host, &meter).await),
                }
            };
            tokio::select! {
                biased;
                (Err(error), ..) = participants => Err(error),
                load = fault => load,
            }
        })
    }

    async fn connect(self, host: &Host, meter: &Meter, index: usize) -> Result<Client, Error> {
        let servers = host.servers();
        let known = servers.split(',').cycle().skip(index).take(self.addresses);
        let builder = meter
            .builder(host)
            .session_timeout(self.fault.session_timeout());
        let client = builder.connect_lazy(&Vec::from_iter(known).join(","))?;
        client.connected().await?;
        Ok(client)
    }
}

impl fmt::Display for Idle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.participant.name;
        write!(
            f,
            "Idle {name} {:?} addresses={}",
            self.fault, self.addresses
        )
    }
}

impl Fault {
    fn session_timeout(self) -> Duration {
        match self {
            Fault::Stall => Duration::from_secs(30),
            // The shorter the timeout, the more often a client tries to save its guards.
            Fault::Outage => Duration::from_secs(6),
        }
    }
}

/// Makes the fsync of another client's write take 12 s, and counts until the participants settle.
async fn stall(host: &Host, meter: &Meter) -> Result<Load, Error> {
    let writer = host.client();
    writer.connected().await?;
    let unrelated = transactions(host) + 1;
    meter.take_connections();
    configure(host, |profile| profile.latency.fsync = 12_000);
    let write = writer.set_data("/", "", None);
    sleep(Duration::from_millis(100)).await;
    configure(host, |profile| profile.latency.fsync = 0);
    write.await?;
    sleep(SETTLING).await;
    Ok(Load {
        transactions: transactions(host) - unrelated,
        connections: meter.take_connections(),
    })
}

/// Stops all servers. Counts the connections in 20 s during which no guard can be saved any more,
/// and the transactions until the participants settle.
async fn outage(host: &Host, meter: &Meter) -> Load {
    let unrelated = transactions(host);
    lock(&host.world.ensemble).start_outage();
    sleep(2 * Fault::Outage.session_timeout()).await;
    meter.take_connections();
    sleep(Duration::from_secs(20)).await;
    let connections = meter.take_connections();
    lock(&host.world.ensemble).end_outage();
    sleep(SETTLING).await;
    Load {
        transactions: transactions(host) - unrelated,
        connections,
    }
}

fn transactions(host: &Host) -> usize {
    lock(&host.world.ensemble).transactions()
}
