//! The API of `Replica`, with all replicas in this process.

mod identity;
mod stopping;
mod strangers;

use std::assert_matches;
use std::fs;
use std::future::pending;
use std::time::Duration;

use futures::future::join_all;
use quorate_recipes::{
    Client, Counter, CreateMode, Error, Replica, ReplicaBuilder, ReplicaError, Security,
};
use quorate_server::Server;
use quorate_server::config::Config;
use quorate_testkit::ours::run;
use quorate_testkit::ports::free_port;
use quorate_testkit::process::{Home, word};
use quorate_testkit::small_disk::SmallDisk;
use quorate_testkit::tls::Authority;
use quorate_testkit::{PATIENCE, soon, until};

struct Service {
    home: Home,
    hosts: Vec<String>,
    security: Security,
}

impl Service {
    fn new(size: usize, security: Security) -> Self {
        let address = |_| format!("127.0.0.1:{}:{};{}", free_port(), free_port(), free_port());
        let mut hosts = Vec::from_iter((0..size).map(address));
        hosts.sort();
        Service {
            home: Home::temporary(),
            hosts,
            security,
        }
    }

    /// Its session outlasts the test unless it is closed.
    fn builder(&self, at: usize) -> ReplicaBuilder {
        Replica::builder(
            &self.hosts,
            self.home.path(&at.to_string()),
            self.security.clone(),
        )
        .address(&self.hosts[at])
        .client(|client| client.session_timeout(Duration::from_secs(40)))
    }

    async fn start(&self, at: usize) -> Replica {
        soon("the start", self.builder(at).start()).await.unwrap()
    }

    async fn start_all(&self) -> Vec<Replica> {
        let replicas = join_all((0..self.hosts.len()).map(|at| self.start(at))).await;
        self.await_voters().await;
        replicas
    }

    async fn await_voters(&self) {
        let has_all = |at| {
            let conf = word(self.client_address(at).parse().unwrap(), "conf");
            conf.unwrap_or_default().matches(":participant").count() == self.hosts.len()
        };
        until("the voters", async || (0..self.hosts.len()).all(has_all)).await;
    }

    async fn roll(&self, replicas: &mut [Replica]) {
        for (at, replica) in replicas.iter_mut().enumerate() {
            replica.shutdown().await.unwrap();
            *replica = self.start(at).await;
        }
    }

    fn client_address(&self, at: usize) -> String {
        format!("127.0.0.1:{}", self.hosts[at].split_once(';').unwrap().1)
    }

    async fn assert_rejects(&self, outsider: quorate_recipes::ClientBuilder) {
        let write = async {
            let client = outsider.connect(&self.client_address(0)).await?;
            client.set_data("/", "outsider", None).await
        };
        write.await.unwrap_err();
    }
}

async fn count(client: &Client) -> i64 {
    Counter::new(client, "/count").add(1).await.unwrap()
}

async fn hold(replica: &Replica) {
    replica
        .client()
        .create("/held", "", CreateMode::Ephemeral)
        .await
        .unwrap();
}

#[tokio::test]
async fn replica_restarts_immediately_after_a_drop() {
    let service = Service::new(1, Security::none());
    for round in 1..=3 {
        let replica = service.start(0).await;
        assert_eq!(count(replica.client()).await, round);
    }
    service.start(0).await.shutdown().await.unwrap();
}

#[tokio::test]
async fn run_closes_the_session_after_a_stop_an_error_or_a_panic() {
    let service = Service::new(1, Security::none());
    for ending in ["stop", "error", "panic"] {
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let run = service
            .builder(0)
            .run(stopped, async move |replica: Replica| {
                hold(&replica).await;
                match ending {
                    "stop" => stop.send(()).unwrap(),
                    "error" => return Err("the work has failed"),
                    _ => panic!("the work has panicked"),
                }
                pending().await
            });
        let outcome = soon("the end", tokio::spawn(run)).await;
        match ending {
            "stop" => assert_matches!(outcome, Ok(Ok(()))),
            "error" => assert_matches!(outcome, Ok(Err(ReplicaError::Work(_)))),
            _ => assert!(
                outcome
                    .unwrap_err()
                    .to_string()
                    .contains("the work has panicked")
            ),
        }
        // The next start would otherwise close the session.
        service.home.write("0/session", "");
    }
    hold(&service.start(0).await).await;
}

#[tokio::test]
async fn full_disk_closes_the_session_through_another_member() {
    let service = Service::new(3, Security::none());
    fs::create_dir(service.home.path("2")).unwrap();
    let Some(disk) = SmallDisk::mount(service.home.path("2"), "80m") else {
        return;
    };
    let replicas = service.start_all().await;
    hold(&replicas[2]).await;
    disk.fill();
    until("the failure", async || {
        let _ = replicas[0]
            .client()
            .set_data("/", &[0_u8; 500_000][..], None)
            .await;
        !replicas[2].is_ready()
    })
    .await;
    let stopped = soon("the stop", replicas[2].stopped()).await;
    assert_matches!(stopped, Err(ReplicaError::Member(_)));
    hold(&replicas[0]).await;
}

#[tokio::test]
async fn rolling_deploys_change_the_password() {
    let mut service = Service::new(3, Security::password("old"));
    let mut replicas = service.start_all().await;
    service.assert_rejects(Client::builder()).await;
    for security in [
        Security::changing_password("old", "new"),
        Security::changing_password("new", "old"),
        Security::password("new"),
    ] {
        assert!(!format!("{security:?}").contains("new"));
        service.security = security;
        service.roll(&mut replicas).await;
    }
    assert_eq!(count(replicas[0].client()).await, 1);
    service
        .assert_rejects(Client::builder().sasl_digest_md5("app", "old"))
        .await;
}

#[tokio::test]
async fn replicas_with_tls_form_an_ensemble_and_reject_other_clients() {
    let authority = Authority::new();
    let own = authority.issue("127.0.0.1");
    let service = Service::new(3, Security::tls(&authority.file, &own.chain, &own.key));
    let replicas = service.start_all().await;
    assert_eq!(count(replicas[2].client()).await, 1);
    service.assert_rejects(Client::builder()).await;

    let keyless = Service::new(1, Security::tls(&authority.file, &own.chain, "missing"));
    let error = keyless.builder(0).start().await.unwrap_err().to_string();
    assert!(error.contains("missing of `Security::tls`"), "{error}");
}

#[tokio::test]
async fn backup_is_restored_onto_new_disks() {
    let old = Service::new(1, Security::none());
    let replica = old.start(0).await;
    count(replica.client()).await;
    let backup = replica.backup(old.home.path("backups")).await.unwrap();
    count(replica.client()).await;
    let metrics = replica.metrics();
    assert!(metrics.contains("\nquorate_server_znode_count "));
    assert!(
        metrics
            .lines()
            .all(|it| it.starts_with('#') || it.starts_with("quorate_server_"))
    );

    let new = Service::new(3, Security::none());
    for at in [0, 1] {
        let restore = format!(
            "quorate-server restore {} --data-dir {at}",
            backup.display()
        );
        run(&new.home, &restore).ends_with(0);
    }
    let error = new.builder(1).start().await.unwrap_err().to_string();
    assert!(error.contains("only on the first replica"), "{error}");
    fs::remove_dir_all(new.home.path("1")).unwrap();
    assert_eq!(count(new.start_all().await[2].client()).await, 2);
}

#[tokio::test]
async fn replicas_take_over_an_embedded_ensemble_and_then_shrink_it() {
    let mut service = Service::new(3, Security::none());
    let three = service.hosts.clone();
    let home = service.home.dir().to_owned();
    let embedded = |at: u8| Config::embedded(at + 1, &three, home.join(at.to_string()));
    let mut servers = Vec::new();
    for at in 0..3 {
        servers.push(Server::start(embedded(at).await.unwrap()).await.unwrap());
    }
    for server in &servers {
        server.serving(PATIENCE).await.unwrap();
    }
    let client = Client::connect(&servers[0].connect_string()).await.unwrap();
    let mut replicas = Vec::new();
    for (at, server) in servers.into_iter().enumerate() {
        count(&client).await;
        server.shutdown().await.unwrap();
        replicas.push(service.start(at).await);
    }
    service.hosts.pop();
    service.roll(&mut replicas[..2]).await;
    service.await_voters().await;
    assert_eq!(count(replicas[1].client()).await, 4);

    replicas[0].shutdown().await.unwrap();
    let error = embedded(0).await.unwrap_err().to_string();
    assert!(error.contains("start it as a `Replica`"), "{error}");
}

#[tokio::test]
async fn ids_of_former_embedded_members_are_never_shared() {
    let mut service = Service::new(3, Security::none());
    let hosts = service.hosts.clone();
    // The first host has replaced the last one, under the same id.
    for at in [2, 0] {
        let config = Config::embedded(1, [&hosts[at]], service.home.path(&at.to_string()));
        let server = Server::start(config.await.unwrap()).await.unwrap();
        server.serving(PATIENCE).await.unwrap();
        server.shutdown().await.unwrap();
    }
    service.hosts.pop();
    let replicas = service.start_all().await;
    assert_eq!(service.home.read("1/myid"), "101\n");
    let deleted = replicas[0]
        .client()
        .delete("/zookeeper/config/replicas", None)
        .await;
    assert_matches!(deleted, Err(quorate_recipes::client::Error::NoAuth { .. }));

    service.hosts = hosts;
    let error = service.builder(2).start().await.unwrap_err().to_string();
    assert!(error.contains("has given to another host"), "{error}");
}

#[tokio::test]
async fn invalid_arguments_are_rejected_with_their_cause() {
    let service = Service::new(2, Security::none());
    let [first, second] = [&service.hosts[0], &service.hosts[1]];
    let builder =
        |hosts: &[&str], dir| Replica::builder(hosts, service.home.path(dir), Security::none());
    let work = async |_| Ok::<(), Error>(());
    builder(&[first], "used")
        .run(pending::<()>(), work)
        .await
        .unwrap();
    for (builder, cause) in [
        (builder(&[""], "new"), "the list of replicas is empty"),
        (
            builder(&["a:2181"], "new"),
            "is not the address of a replica",
        ),
        (builder(&[first, second], "new"), "ReplicaBuilder::address"),
        (builder(&[second], "used"), "belongs to the replica"),
        (
            Replica::builder([first], service.home.path("new"), Security::password("")),
            "the password is empty",
        ),
    ] {
        let error = builder.start().await.unwrap_err();
        assert!(format!("{error:?}").contains(cause), "{error}");
    }
    assert!(!service.home.path("new").exists());

    let _running = builder(&[first], "used").start().await.unwrap();
    let error = builder(&[first], "used").start().await.unwrap_err();
    assert!(error.to_string().contains("holds its lock"), "{error}");
}
