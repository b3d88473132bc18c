//! A service that uses several recipes on a `Replica` is deployed, scaled and killed under load.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::process::Child;
use std::thread;
use std::time::Duration;

use quorate_recipes::coordination::Cluster;
use quorate_recipes::{Client, Config};
use quorate_testkit::environment;
use quorate_testkit::ports::free_port;
use quorate_testkit::process::{Home, Signal, signal, word};
use quorate_testkit::until;

const LISTED: [usize; 3] = [0, 1, 2];
const UNLISTED: [usize; 3] = [3, 4, 5];
const TASKS: [&str; 6] = ["task-0", "task-1", "task-2", "task-3", "task-4", "task-5"];
/// What else must keep making progress.
const ACTIVITIES: [&str; 3] = ["leadership", "lock", "writes"];

#[tokio::test]
async fn service_is_deployed_scaled_and_killed_without_overlap_or_loss() {
    let mut service = Service::found().await;
    let settled = service.processes.events("step").len();
    for id in [LISTED, LISTED].concat() {
        service.processes.stop(id).await;
        service.processes.start(id);
        service.settle().await;
    }
    for id in UNLISTED {
        service.processes.start(id);
    }
    service.settle().await;
    for id in UNLISTED {
        service.processes.stop(id).await;
    }
    service.settle().await;
    assert_eq!(service.crashed().await, [""; 0]);
    let (millis, resource) = longest_pause(&service.processes.events("step")[settled..]);
    eprintln!("the longest pause of a planned step: {millis} ms, for {resource}");

    service.processes.kill(1);
    service.processes.start(1);
    service.settle().await;
    assert_eq!(service.crashed().await, ["1"]);

    assert_eq!(service.processes.events("overlap"), [""; 0]);
    let acknowledged = service.processes.events("wrote");
    let stored = service.children("/writes").await;
    for name in acknowledged {
        assert!(stored.contains(&name), "the write {name} was lost");
    }
}

/// Returns the longest time between two steps on one resource in milliseconds, and that resource.
fn longest_pause(steps: &[String]) -> (u64, String) {
    let mut ends = BTreeMap::new();
    let pauses = steps.iter().filter_map(|step| {
        let words = Vec::from_iter(step.split(' '));
        let [start, end] = [words[1], words[2]].map(|it| it.parse::<u64>().unwrap());
        let previous = ends.insert(words[0], end)?;
        Some((start.saturating_sub(previous), words[0].to_owned()))
    });
    pauses.max().unwrap()
}

/// The replicas, and an operator's client.
struct Service {
    processes: Processes,
    client: Client,
    version: u32,
}

impl Service {
    async fn found() -> Self {
        let mut processes = Processes::new();
        for id in LISTED {
            processes.start(id);
        }
        let servers = LISTED.map(|id| processes.client_address(id));
        let has_all_voters = |server: &String| {
            let conf = word(server.parse().unwrap(), "conf").unwrap_or_default();
            conf.matches(":participant").count() == LISTED.len()
        };
        until("the voters", async || servers.iter().all(has_all_voters)).await;
        let builder = Client::builder().session_timeout(Duration::from_secs(40));
        let client = builder.connect(&servers.join(",")).await.unwrap();
        Config::new(&client, "/writes").set(&0_u32).await.unwrap();
        for task in TASKS {
            Cluster::new(&client, "/store")
                .add_task(task)
                .await
                .unwrap();
        }
        let mut service = Service {
            processes,
            client,
            version: 0,
        };
        service.settle().await;
        service
    }

    /// Changes the config, and waits until all replicas have seen that and all work continues.
    async fn settle(&mut self) {
        self.version += 1;
        let config = Config::new(&self.client, "/version");
        config.set(&self.version).await.unwrap();
        let processes = &self.processes;
        for id in processes.running.keys() {
            let seen = format!("{id} {}", self.version);
            until("the config", async || {
                processes.events("config").contains(&seen)
            })
            .await;
        }
        let earlier = processes.events("step").len();
        for resource in TASKS.iter().chain(&ACTIVITIES) {
            until(resource, async || {
                let steps = processes.events("step");
                steps[earlier..].iter().any(|it| it.starts_with(resource))
            })
            .await;
        }
    }

    /// Returns the ids with a recorded crash, once the master has judged every former worker.
    async fn crashed(&self) -> Vec<String> {
        until("the master's verdicts", async || {
            self.children("/store/running").await.len() == self.processes.running.len()
        })
        .await;
        let cluster = Cluster::new(&self.client, "/store");
        let mut backoffs = cluster.overview().await.unwrap().backoffs;
        backoffs.retain(|_, backoff| backoff.crashes > 0);
        backoffs.into_keys().collect()
    }

    async fn children(&self, path: &str) -> BTreeSet<String> {
        let list = async || {
            self.client.sync("/").await?;
            self.client.get_children(path).await
        };
        BTreeSet::from_iter(self.client.retry_idempotent(list).await.unwrap())
    }
}

/// The processes of `test-service`, which all append their events to one file.
struct Processes {
    home: Home,
    addresses: [String; LISTED.len() + UNLISTED.len()],
    running: BTreeMap<usize, Child>,
}

impl Processes {
    fn new() -> Self {
        let address = |_| format!("127.0.0.1:{}:{};{}", free_port(), free_port(), free_port());
        Processes {
            home: Home::temporary(),
            addresses: std::array::from_fn(address),
            running: BTreeMap::new(),
        }
    }

    fn client_address(&self, id: usize) -> String {
        let (_, port) = self.addresses[id].split_once(';').unwrap();
        format!("127.0.0.1:{port}")
    }

    fn start(&mut self, id: usize) {
        let append = |name: &str| {
            let path = self.home.path(name);
            File::options()
                .create(true)
                .append(true)
                .open(path)
                .unwrap()
        };
        let mut command = environment::command(env!("CARGO_BIN_EXE_test-service"));
        command.arg(id.to_string()).arg(&self.addresses[id]);
        command.args(&self.addresses[..LISTED.len()]);
        command.current_dir(self.home.dir()).env("NO_COLOR", "1");
        command.stdout(append("events"));
        command.stderr(append(&format!("{id}.log")));
        self.running.insert(id, command.spawn().unwrap());
    }

    async fn stop(&mut self, id: usize) {
        let child = self.running.get_mut(&id).unwrap();
        signal(child.id(), Signal::TERM);
        until("the exit", async || child.try_wait().unwrap().is_some()).await;
        assert!(child.wait().unwrap().success(), "replica {id} has failed");
        assert!(!self.log(id).contains("guards timed out"));
        self.running.remove(&id);
    }

    fn kill(&mut self, id: usize) {
        let mut child = self.running.remove(&id).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Returns the details of the events of one kind, oldest first.
    fn events(&self, kind: &str) -> Vec<String> {
        let text = self.home.read("events");
        // The last line may be incomplete.
        let (lines, _) = text.rsplit_once('\n').unwrap_or_default();
        let details = lines.lines().filter_map(|line| line.strip_prefix(kind));
        details.map(|it| it.trim().to_owned()).collect()
    }

    fn log(&self, id: usize) -> String {
        self.home.read(&format!("{id}.log"))
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for id in Vec::from_iter(self.running.keys().copied()) {
            self.kill(id);
            if thread::panicking() {
                eprintln!("replica {id}:\n{}", self.log(id));
            }
        }
    }
}
