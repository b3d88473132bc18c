//! An ensemble whose members run inside the replicas of a service, as the guide describes it.

use std::assert_matches;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use futures::future::join_all;
use quorate_proto::ErrorCode;
use quorate_recipes::client::{ClientBuilder, TlsOptions};
use quorate_recipes::{Client, CreateMode, Lock};
use quorate_server::config::{Config, ServerLogins};
use quorate_server::{Role, Server, ServerError};
use quorate_testkit::ours::{Quorate, run};
use quorate_testkit::ports::free_port;
use quorate_testkit::process::{Home, Program, Running, Settings};
use quorate_testkit::program::CommandOutput;
use quorate_testkit::raw::RawClient;
use quorate_testkit::small_disk::SmallDisk;
use quorate_testkit::tls::Authority;
use quorate_testkit::{soon, until};

const TIMEOUT: Duration = Duration::from_secs(60);

struct Service {
    home: Home,
    members: Vec<String>,
    configure: Box<dyn Fn(&mut Config)>,
}

impl Service {
    fn new(size: usize) -> Self {
        let address = |_| format!("127.0.0.1:{}:{};{}", free_port(), free_port(), free_port());
        Service {
            home: Home::temporary(),
            members: (0..size).map(address).collect(),
            configure: Box::new(|_| {}),
        }
    }

    async fn start(&self, id: u8) -> Server {
        let config = Config::embedded(id, &self.members, self.home.path(&id.to_string()));
        let mut config = config.await.unwrap();
        (self.configure)(&mut config);
        Server::start(config).await.unwrap()
    }

    async fn serving(&self, id: u8) -> Server {
        let server = self.start(id).await;
        server.serving(TIMEOUT).await.unwrap();
        server
    }

    async fn start_all(&self) -> Vec<Server> {
        join_all((1..=self.members.len() as u8).map(|id| self.serving(id))).await
    }

    fn tool(&self, line: &str, id: u8) -> CommandOutput {
        let line = format!("quorate-server {line} ./{id}/embedded.cfg");
        run(&self.home, &line)
    }
}

async fn connect(server: &Server) -> Client {
    let client = Client::builder().shuffle(false);
    client.connect(&server.connect_string()).await.unwrap()
}

async fn create(server: &Server, path: &str) {
    let client = connect(server).await;
    let created = client.create(path, "", CreateMode::Persistent);
    created.await.unwrap();
    client.close().await.unwrap();
}

async fn children(server: &Server) -> Vec<String> {
    let client = connect(server).await;
    client.sync("/").await.unwrap();
    let mut names = client.get_children("/").await.unwrap();
    client.close().await.unwrap();
    names.retain(|name| name != "zookeeper");
    names.sort();
    names
}

async fn shut_down(servers: Vec<Server>) {
    for stopped in join_all(servers.into_iter().map(Server::shutdown)).await {
        stopped.unwrap();
    }
}

#[tokio::test]
async fn list_shrinks_from_two_members_to_one() {
    let mut service = Service::new(2);
    let servers = service.start_all().await;
    create(&servers[1], "/kept").await;
    shut_down(servers).await;
    service.members.pop();
    assert_eq!(children(&service.serving(1).await).await, ["kept"]);
}

#[tokio::test]
async fn sole_member_listens_only_on_its_address_and_keeps_its_data() {
    let service = Service::new(1);
    let server = service.serving(1).await;
    let address = server.client_addr().unwrap();
    assert_eq!(server.role(), Some(Role::Leader));
    assert_eq!(server.connect_string(), address.to_string());
    assert!(TcpStream::connect(SocketAddr::from(([127, 0, 0, 2], address.port()))).is_err());
    assert_eq!((server.admin_addr(), server.metrics_addr()), (None, None));

    create(&server, "/kept").await;
    let client = connect(&server).await;
    let _guard = Lock::new(&client, "/kept").acquire().await.unwrap();
    let closed = server.shutdown_after(client.close()).await.unwrap();
    closed.unwrap();
    let server = service.serving(1).await;
    let client = connect(&server).await;
    assert!(client.get_children("/kept").await.unwrap().is_empty());
}

#[tokio::test]
async fn invalid_arguments_are_rejected_with_their_cause() {
    let home = Home::temporary();
    let valid = ["127.0.0.1:1:2;3", "127.0.0.1:4:5;6", "127.0.0.1:7:8;9"];
    Config::embedded(1, valid, home.dir()).await.unwrap();
    let written = home.read("embedded.cfg");
    for (id, members, cause) in [
        (0, &valid[..], "the id 0 is not between 1 and 3"),
        (4, &valid, "the id 4 is not between 1 and 3"),
        (1, &valid[..1], "has 3 members, but the list has only 1"),
        (
            1,
            &[valid[0]; 3],
            "member 2: an earlier member has the same",
        ),
        (2, &valid, "belongs to member \"1\", not to 2"),
        (1, &["127.0.0.1:2181"], "the address of member 1"),
        (1, &[valid[0], "b:1:2"], "member 2: it has no client port"),
    ] {
        let error = Config::embedded(id, members, home.dir()).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    assert_eq!(home.read("embedded.cfg"), written);
}

#[tokio::test]
async fn rejected_list_writes_nothing_so_that_the_deploy_can_be_rolled_back() {
    let Service { home, members, .. } = Service::new(5);
    let dir = home.path("data");
    Config::embedded(1, ["127.0.0.1:1:2;2"], &dir)
        .await
        .unwrap_err();
    assert!(!dir.exists());
    Config::embedded(1, &members[..3], &dir).await.unwrap();
    let error = Config::embedded(1, &members, &dir).await.unwrap_err();
    assert!(error.to_string().contains("could each elect"), "{error}");
    Config::embedded(1, &members[..3], &dir).await.unwrap();
}

#[tokio::test]
async fn new_member_names_the_running_one_that_has_another_list() {
    let mut service = Service::new(3);
    let added = service.members.split_off(1);
    let _first = service.serving(1).await;
    service.members.extend(added);
    let second = service.start(2).await;
    until("the report", async || {
        let error = second
            .serving(Duration::ZERO)
            .await
            .unwrap_err()
            .to_string();
        assert!(!error.contains("initialize"), "{error}");
        error.contains("server 1 runs with another list")
    })
    .await;
}

#[tokio::test]
async fn moved_member_has_a_role_only_once_the_others_know_its_address() {
    let mut service = Service::new(3);
    let mut servers = service.start_all().await;
    servers.pop().unwrap().shutdown().await.unwrap();
    create(&servers[0], "/kept").await;
    service.members[2] = Service::new(1).members.remove(0);
    let moved = service.start(3).await;
    let address = moved.client_addr().unwrap().to_string();
    Client::connect(&address).await.unwrap();
    assert_eq!(moved.role(), None);
    shut_down(servers).await;
    let _servers = [service.start(1).await, service.start(2).await];
    moved.serving(TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn list_is_rejected_while_one_member_runs_at_two_addresses() {
    let mut service = Service::new(3);
    service.start(1).await.shutdown().await.unwrap();
    let _old = service.start(3).await;
    service.members[2] = Service::new(1).members.remove(0);
    let embedded = |id, dir| Config::embedded(id, &service.members, service.home.path(dir));
    let _new = Server::start(embedded(3, "new").await.unwrap())
        .await
        .unwrap();
    let error = embedded(1, "1").await.unwrap_err().to_string();
    assert!(error.contains("member 3 is running at both"), "{error}");
}

#[tokio::test]
async fn new_ensemble_waits_for_all_members_and_names_the_missing_one() {
    let service = Service::new(3);
    let (first, second) = (service.start(1).await, service.start(2).await);
    until("the report", async || {
        let error = first.serving(Duration::ZERO).await.unwrap_err().to_string();
        error.contains("server 3 does not respond") && !error.contains("server 2 does not")
    })
    .await;
    assert_eq!((first.role(), second.role()), (None, None));
    let third = service.serving(3).await;
    let addresses = [&third, &first, &second].map(|it| it.client_addr().unwrap().to_string());
    assert_eq!(third.connect_string(), addresses.join(","));
}

#[test]
fn members_serve_while_the_runtime_of_the_application_is_blocked() {
    let service = Service::new(3);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    // Nothing drives the runtime after this call.
    let servers = runtime.block_on(service.start_all());
    for (index, server) in servers.iter().enumerate() {
        let mut client = RawClient::connect(server.client_addr().unwrap(), 30_000);
        assert_eq!(client.create(&format!("/{index}"), b"", 0), ErrorCode::OK);
    }
}

#[tokio::test]
async fn full_disk_is_reported_to_the_application() {
    let service = Service::new(1);
    fs::create_dir(service.home.path("1")).unwrap();
    let Some(disk) = SmallDisk::mount(service.home.path("1"), "80m") else {
        return;
    };
    let server = service.serving(1).await;
    let client = connect(&server).await;
    disk.fill();
    let write = async {
        while client
            .set_data("/", &[0_u8; 500_000][..], None)
            .await
            .is_ok()
        {}
    };
    let cause = tokio::select! {
        cause = server.stopped() => cause,
        () = write => soon("the stop", server.stopped()).await,
    };
    let cause = cause.unwrap_err();
    assert_matches!(&*cause, ServerError::Storage(_));
    assert_eq!(server.role(), None);
    assert!(server.serving(TIMEOUT).await.is_err() && server.shutdown().await.is_err());
}

#[tokio::test]
async fn member_with_a_wiped_or_tried_out_directory_gets_the_data_of_its_ensemble() {
    let service = Service::new(3);
    let laptop = Service::new(1);
    let foreign_servers = laptop.start_all().await;
    for name in ["/foreign", "/longer", "/history"] {
        create(&foreign_servers[0], name).await;
    }
    shut_down(foreign_servers).await;

    let mut servers = service.start_all().await;
    create(&servers[0], "/own").await;
    for is_foreign in [false, true] {
        servers.pop().unwrap().shutdown().await.unwrap();
        fs::remove_dir_all(service.home.path("3")).unwrap();
        if is_foreign {
            fs::create_dir(service.home.path("3")).unwrap();
            let data = laptop.home.path("1/version-2");
            fs::rename(data, service.home.path("3/version-2")).unwrap();
        }
        servers.push(service.serving(3).await);
        for server in &servers {
            assert_eq!(children(server).await, ["own"]);
        }
    }
}

#[tokio::test]
async fn tools_diagnose_back_up_and_restore_the_ensemble() {
    let service = Service::new(3);
    let servers = service.start_all().await;
    create(&servers[0], "/saved").await;
    let shell = format!("quorate-cli --server {}", servers[0].connect_string());
    run(&service.home, &format!("{shell} doctor")).has("0 errors and 0 warnings");
    service.tool("status", 1).ends_with(0).has("Mode: ");
    service.tool("backup backups", 1).ends_with(0);
    create(&servers[0], "/later").await;

    let mut backups = fs::read_dir(service.home.path("backups")).unwrap();
    let backup = backups.next().unwrap().unwrap().path();
    let restore = format!("restore --epoch 100 {}", backup.display());
    service.tool(&restore, 1).ends_with(1).has("is running");
    shut_down(servers).await;
    for id in 1..=3 {
        service.tool(&restore, id).ends_with(0);
    }
    assert_eq!(children(&service.start_all().await[0]).await, ["saved"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn move_to_separate_servers_keeps_a_session_and_its_lock() {
    let service = Service::new(3);
    let servers = service.start_all().await;
    let client = connect(&servers[0]).await;
    let guard = Lock::new(&client, "/lock").acquire().await.unwrap();
    let mut processes = Vec::new();
    for (id, server) in (1..).zip(servers) {
        server.shutdown().await.unwrap();
        let settings = service.home.read(&format!("{id}/embedded.cfg"));
        let file = format!("zoo-{id}.cfg");
        service.home.write(&file, &settings);
        let command = Quorate::from_env().command(file.as_ref(), &Settings::default());
        let log = fs::File::create(service.home.path(&format!("{id}.log"))).unwrap();
        processes.push(Running::spawn(&command, service.home.dir(), log));
        until("the server", async || {
            service.tool("status", id).out.contains("Mode: ")
        })
        .await;
        client.connected().await.unwrap();
        let write = guard.transaction().set_data("/lock", "moved", None);
        write.commit().await.unwrap();
    }
    guard.release().await.unwrap();
}

/// Checks that a replica without the credentials can neither join nor write.
async fn assert_requires_credentials(mut service: Service, client: ClientBuilder) {
    let mut servers = service.start_all().await;
    let addresses = servers[0].connect_string();
    let client = client.connect(&addresses).await.unwrap();
    client.set_data("/", "member", None).await.unwrap();
    let outsider = async {
        let client = Client::connect(&addresses).await?;
        client.set_data("/", "outsider", None).await
    };
    outsider.await.unwrap_err();

    servers.pop().unwrap().shutdown().await.unwrap();
    service.configure = Box::new(|_| {});
    let outsider = service.start(3).await;
    let error = outsider.serving(Duration::from_secs(1)).await.unwrap_err();
    assert_matches!(&*error, ServerError::NotServing { .. });
}

#[tokio::test]
async fn password_protects_all_ports() {
    let mut service = Service::new(3);
    service.configure = Box::new(|config| {
        config.server_logins = ServerLogins::shared("app", "secret");
        config.quorum_sasl = true;
        config.quorum_learner_requires_sasl = true;
        config.quorum_server_requires_sasl = true;
        config.sasl_users.add("app", "secret");
        config.require_sasl = true;
    });
    let client = Client::builder().sasl_digest_md5("app", "secret");
    assert_requires_credentials(service, client).await;
}

#[tokio::test]
async fn tls_protects_all_ports() {
    let (mut service, authority) = (Service::new(3), Authority::new());
    let own = authority.issue("127.0.0.1");
    let ca = authority.file.clone();
    let tls = TlsOptions::ca_file(&ca).client_certificate(&own.chain, &own.key);
    service.configure = Box::new(move |config| {
        for tls in [&mut config.quorum_tls, &mut config.client_tls] {
            tls.key_store = Some(own.chain.clone());
            tls.key_file = Some(own.key.clone());
            tls.trust_store = Some(ca.clone());
        }
        config.ssl_quorum = true;
        config.client_port_unification = true;
        config.enforce_auth_enabled = true;
        config.enforce_auth_schemes = vec!["x509".into()];
    });
    assert_requires_credentials(service, Client::builder().tls(tls)).await;
}
