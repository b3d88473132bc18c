//! The manual's procedures on its three-server ensemble, with hosts that each have their own network
//! and directories.
//!
//! The first line of a block of commands says where it runs. `properties` blocks are appended to
//! the workstation's `zoo.cfg`. Only `scp` and the commands of systemd are stand-ins.

use std::env;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use quorate_testkit::network::Network;
use quorate_testkit::process::Home;
use quorate_testkit::program::CommandOutput;
use quorate_testkit::{manual, or_skip, ours, wait_until};

use super::missing;

const SERVERS: [usize; 3] = [1, 2, 3];
/// The host that the procedures add.
const SPARE: usize = 4;
const WORKSTATION: usize = 5;

const STATUS: &str = "quorate-server status /etc/quorate/zoo.cfg";
const AWAIT_MODE: &str = "until quorate-server status /etc/quorate/zoo.cfg; do sleep 1; done";

/// Creates what the Debian package would install on each host. The directory `etc` has the files
/// that all hosts share, and `zk5` is the workstation.
const PACKAGE: &str = r"
mkdir -p etc/quorate
echo 'quorate:x:64181:64181::/var/lib/quorate:/bin/false' | cat - /etc/passwd > etc/passwd
echo 'quorate:x:64181:' | cat - /etc/group > etc/group
for host in zk1 zk2 zk3 zk4 zk5; do
    mkdir -p $host/{home,etc,lib/programs}
    install --directory --owner 64181 --group 64181 --mode 700 $host/lib/quorate
done
chmod -R a+rX etc zk?/etc zk?/lib/programs
chmod a+rx zk?/lib
";

/// Enters the host `$HOST`. `ip netns exec` has made the mounts private to this shell.
const LOGIN: &str = r#"
mount --types overlay overlay --options "lowerdir=$HOME/etc:/etc" /etc
mount --bind "$HOME/$HOST/etc" /etc/quorate
mount --bind "$PROGRAMS" "$HOME/$HOST/lib/programs"
mount --rbind "$HOME/$HOST/lib" /var/lib
cd "$HOME/$HOST/home"
scp() {
    local target=${*: -1}
    cp "${@:1:$#-1}" "$HOME/${target%:*}/home/${target#*:}"
}
systemctl() {
    case $* in
    'enable --now quorate' | 'start quorate')
        setpriv --reuid quorate --regid quorate --clear-groups env --chdir / \
            quorate-server start /etc/quorate/zoo.cfg ;;
    'disable --now quorate' | 'stop quorate') quorate-server stop --data-dir /var/lib/quorate ;;
    'restart quorate') systemctl stop quorate && systemctl start quorate ;;
    *) false ;;
    esac
}
journalctl() { cat /var/lib/quorate/quorate-server.log; }
# A loop that waits for a state fails after a minute.
sleep() { ((SECONDS < 60)); command sleep 0.1; }
[ ! -f env.sh ] || . ./env.sh
"#;

/// Enters the superuser's password where a procedure asks for it.
const TYPE_PASSWORD: &str = r#"
read() {
    if [ "$1" = -rsp ]; then password=$(cat ~/zk5/home/super.password); else builtin read "$@"; fi
}
"#;

/// The hosts that a block's first line means, by the words after "On".
type Places<'a> = &'a [(&'a str, &'a [usize])];

/// Returns the blocks of a page from one heading to another, as commands.
fn blocks(page: &str, from: &str, to: &str) -> Vec<String> {
    let page = manual::page(page);
    let (_, rest) = page.split_once(from).expect(from);
    let (steps, _) = rest.split_once(to).expect(to);
    let commands = |block: &str| match block.split_once('\n').unwrap() {
        ("properties", text) => format!("# On the workstation\ncat >> zoo.cfg <<'END'\n{text}END"),
        (_, text) => text.to_owned(),
    };
    steps
        .split("```")
        .skip(1)
        .step_by(2)
        .map(commands)
        .collect()
}

/// Three servers, a spare host and a workstation.
struct Site {
    home: Home,
    network: Network,
}

impl Site {
    fn new() -> Option<Self> {
        or_skip("openssl", Command::new("openssl").arg("version").output())?;
        let network = or_skip("netns", Network::new(WORKSTATION))?;
        let home = Home::temporary();
        let names = (1..=SPARE).map(|id| format!("{} zk{id}\n", network.address(id)));
        let hosts = format!("127.0.0.1 localhost\n{}", String::from_iter(names));
        home.write("etc/hosts", &hosts);
        CommandOutput::succeed(home.command("bash", "-ec").arg(PACKAGE));
        // A busy machine must not cause an election, nor a busy disk a warning of `doctor`.
        home.write("zk5/home/zoo.cfg", "leaderSilenceLimit=0\nforceSync=no\n");
        Some(Site { home, network })
    }

    /// Returns a site whose ensemble serves, and has the znode `/before` on every server.
    fn installed() -> Option<Self> {
        let site = Site::new()?;
        site.install();
        site.on(WORKSTATION, "quorate-cli create /before");
        site.assert_have(&SERVERS, "/before");
        Some(site)
    }

    /// Follows the installation. Returns the last block's output.
    fn install(&self) -> String {
        let steps = blocks("installation", "## Three-server ensemble", "### Renewing");
        self.follow(&steps, &[("each host", &SERVERS)])
    }

    fn shell(&self, host: usize, commands: &str) -> Command {
        let script = format!("set -euo pipefail\n{LOGIN}{commands}");
        let path = format!("/var/lib/programs:{}", env::var("PATH").unwrap());
        let mut shell = self.network.inside(host, &Command::new("bash"));
        shell.args(["-c", &script]).env_clear();
        shell.env("PATH", path).env("PROGRAMS", ours::programs());
        shell.env("HOME", self.home.dir());
        shell.env("HOST", format!("zk{host}"));
        shell
    }

    fn run(&self, host: usize, commands: &str) -> CommandOutput {
        CommandOutput::by(&mut self.shell(host, commands))
    }

    /// Runs commands that have to succeed, and returns their output.
    #[track_caller]
    fn on(&self, host: usize, commands: &str) -> String {
        let CommandOutput { code, out, err } = self.run(host, commands);
        assert_eq!(code, Some(0), "host {host}:\n{commands}\n{out}{err}");
        out
    }

    /// Runs each block on the hosts that its first line names. Returns the last block's output.
    #[track_caller]
    fn follow(&self, blocks: &[String], places: Places<'_>) -> String {
        assert!(!blocks.is_empty());
        let places = [places, &[("the workstation", &[WORKSTATION])]].concat();
        let mut printed = String::new();
        for block in blocks {
            let is_named = |(place, _): &&(&str, _)| block.starts_with(&format!("# On {place}"));
            let (_, hosts) = places.iter().find(is_named).expect(block);
            printed.clear();
            for host in *hosts {
                printed += &self.on(*host, &block.replace("\nid=1 ", &format!("\nid={host} ")));
            }
        }
        printed
    }

    /// Follows "Adding a server", after which these hosts are the members.
    fn add_spare(&self, members: &[usize]) {
        let steps = blocks("membership", "## Adding a server\n", "\n## ");
        self.follow(&steps, &[("the new host", &[SPARE])]);
        self.update_settings(members);
    }

    fn update_settings(&self, hosts: &[usize]) {
        let steps = blocks("maintenance", "## Updating zoo.cfg", "\n## ");
        self.follow(&steps, &[("each host", hosts)]);
    }

    /// Follows the steps of a rolling restart on one host, apart from `doctor`.
    fn restart(&self, host: usize) {
        let steps = blocks("maintenance", "## Rolling restart", "\n### ");
        self.follow(&steps[1..], &[("that host", &[host])]);
    }

    /// Stops a server, and removes its data and settings.
    fn lose(&self, host: usize) {
        self.on(host, "systemctl stop quorate");
        self.on(host, "rm -r /var/lib/quorate/* /etc/quorate/*");
    }

    /// Checks that another client's lock lasts through `procedure`.
    fn without_downtime(&self, procedure: impl FnOnce()) {
        let hold = "exec quorate-cli lock /held -- sh -c 'echo held; cat'";
        let mut shell = self.shell(WORKSTATION, hold);
        let holder = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut holder = holder.unwrap();
        let mut lines = BufReader::new(holder.stdout.take().unwrap()).lines();
        assert_eq!(lines.next().unwrap().unwrap(), "held");
        procedure();
        // This closes the input of `cat`.
        assert_eq!(holder.wait().unwrap().code(), Some(0));
    }

    #[track_caller]
    fn assert_have(&self, hosts: &[usize], path: &str) {
        for host in hosts {
            self.on(*host, AWAIT_MODE);
            self.on(
                *host,
                &format!("quorate-cli sync / && quorate-cli stat {path}"),
            );
        }
    }

    /// Checks the voters, and that their lines have no client address, which Curator would adopt.
    #[track_caller]
    fn assert_members(&self, ids: &[usize]) {
        let line = |id| format!("server.{id}=zk{id}:2888:3888:participant\n");
        let config = self.on(WORKSTATION, "quorate-cli config | grep ^server");
        assert_eq!(config, String::from_iter(ids.iter().map(line)));
        // A busy machine can cause warnings, but no errors.
        self.run(WORKSTATION, "quorate-cli doctor").has("0 errors");
    }

    /// Returns the serial number of the certificate that a server presents to clients.
    fn serial_number(&self, id: usize) -> String {
        let connect = format!("openssl s_client -connect zk{id}:2281 -cert app.pem");
        self.on(
            WORKSTATION,
            &format!("{connect} | openssl x509 -noout -serial"),
        )
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for id in 1..=SPARE {
            self.run(id, "quorate-server stop --data-dir /var/lib/quorate");
        }
    }
}

#[test]
fn three_hosts_serve_a_lock_over_tls_and_renew_their_certificates() {
    let Some(site) = Site::new() else { return };
    let printed = site.install();
    let token = printed.lines().last().unwrap();
    assert!(token.parse::<u64>().is_ok(), "{printed}");

    let plaintext = site.run(WORKSTATION, "exec 3<>/dev/tcp/zk1/2181");
    plaintext.ends_with(1).has("Connection refused");

    let checked = site.run(1, "quorate-server check /etc/quorate/zoo.cfg");
    checked
        .ends_with(0)
        .has("/etc/quorate is not writable by the server");

    let old = SERVERS.map(|id| site.serial_number(id));
    let renewal = blocks("installation", "### Renewing", "### Without TLS");
    site.follow(&renewal, &[("each host", &SERVERS)]);
    for (id, old) in SERVERS.into_iter().zip(old) {
        assert_ne!(site.serial_number(id), old, "server {id}");
    }

    let shell = "quorate-cli --server zk1:2281 --tls-ca ca.pem --tls-cert app.pem";
    let anonymous = site.run(WORKSTATION, &format!("{shell} reconfig -remove 3"));
    anonymous.ends_with(1).has("Insufficient permission");
    let script = "addauth digest super:$(cat super.password)\nreconfig -remove 3";
    let superuser = site.run(WORKSTATION, &format!("{shell} <<END\n{script}\nEND"));
    superuser.ends_with(0).has("Committed new configuration");
}

#[test]
fn plaintext_port_is_closed() {
    let Some(site) = Site::installed() else {
        return;
    };
    let steps = blocks("security", "### Closing the plaintext port", "\n### ");
    site.follow(&steps[..1], &[]);
    site.update_settings(&SERVERS);
    SERVERS.into_iter().for_each(|host| site.restart(host));
    let listening = site.follow(&steps[1..], &[("each host", &SERVERS)]);
    assert!(!listening.contains(":2181 "), "{listening}");
    let tls = "--tls-ca /etc/quorate/ca.pem --tls-cert /etc/quorate/server.pem";
    site.on(
        1,
        &format!("quorate-cli --server zk1:2281 {tls} stat /before"),
    );
}

#[test]
fn client_addresses_are_removed() {
    let Some(site) = Site::new() else { return };
    let steps = blocks("installation", "## Three-server ensemble", "### Renewing");
    let with_address = |block: &String| {
        let block = block.replace("clientPort=2181\n", "");
        let block = block.replace("clientPortAddress=127.0.0.1\n", "");
        block.replace(":3888\n", ":3888;2181\n")
    };
    let steps = Vec::from_iter(steps.iter().map(with_address));
    site.follow(&steps, &[("each host", &SERVERS)]);
    let connect = "exec 3<>/dev/tcp/zk1/2181";
    site.on(WORKSTATION, connect);

    site.without_downtime(|| {
        let steps = blocks("membership", "## Removing client addresses", "\n## ");
        site.follow(&steps[..1], &[]);
        site.on(WORKSTATION, "echo clientPortAddress=127.0.0.1 >> zoo.cfg");
        site.update_settings(&SERVERS);
        site.follow(&steps[1..], &[]);
        SERVERS.into_iter().for_each(|host| site.restart(host));
    });
    site.assert_members(&SERVERS);
    let plaintext = site.run(WORKSTATION, connect);
    plaintext.ends_with(1).has("Connection refused");
}

#[test]
fn tree_is_protected_and_admits_another_host() {
    let Some(site) = Site::installed() else {
        return;
    };
    let as_other = |command: &str| {
        let shell = "quorate-cli --tls-ca ca.pem --tls-cert app2.pem";
        site.run(WORKSTATION, &format!("{shell} {command}"))
    };
    let steps = blocks("security", "## Protecting an application", "\n### ");
    let printed = site.follow(&steps, &[]);
    assert!(printed.contains("'x509,'CN=app\n"), "{printed}");
    site.on(WORKSTATION, "./issue app2 clientAuth");
    let denied = as_other("ls /billing/locks");
    denied.ends_with(1).has("Insufficient permission");

    site.follow(&blocks("security", "### Adding a host", "\n### "), &[]);
    as_other("lock /billing/locks/report -- true").ends_with(0);

    site.on(WORKSTATION, "quorate-cli create /billing/open secret");
    as_other("get /billing/open").ends_with(0);
    let steps = blocks("security", "### Protecting existing paths", "\n## ");
    site.follow(&steps, &[]);
    let denied = as_other("get /billing/open");
    denied.ends_with(1).has("Insufficient permission");
}

#[test]
fn server_is_added_and_removed() {
    let Some(site) = Site::installed() else {
        return;
    };
    site.without_downtime(|| {
        site.add_spare(&[1, 2, 3, SPARE]);
        site.assert_members(&[1, 2, 3, SPARE]);
        site.assert_have(&[SPARE], "/before");

        let removal = blocks("membership", "## Removing a server", "\n## ");
        site.follow(&removal, &[("the removed host", &[SPARE])]);
        site.update_settings(&SERVERS);
        SERVERS.into_iter().for_each(|host| site.restart(host));
        site.assert_members(&SERVERS);
    });
}

#[test]
fn failed_server_is_replaced_under_its_address_and_under_another() {
    let Some(site) = Site::installed() else {
        return;
    };
    site.without_downtime(|| {
        site.lose(3);
        let steps = blocks("membership", "### Under the same address", "\n## ");
        site.follow(&steps, &[("the new host", &[3])]);
        site.assert_have(&SERVERS, "/before");

        site.lose(3);
        site.assert_have(&[1, 2], "/before");
        let steps = blocks("membership", "### Under another address", "\n### ");
        site.follow(&steps, &[]);
        site.add_spare(&[1, 2, SPARE]);
        site.assert_members(&[1, 2, SPARE]);
        // Server 2 now needs the vote of the replacement.
        site.on(1, "systemctl stop quorate");
        site.assert_have(&[2, SPARE], "/before");
    });
}

#[test]
fn backup_is_restored_host_by_host() {
    let Some(site) = Site::installed() else {
        return;
    };
    let backup = blocks("backup", "## Backup\n", "\n### ");
    site.follow(&backup, &[("one host", &[2])]);
    site.on(WORKSTATION, "quorate-cli create /since");
    for host in SERVERS {
        site.on(2, &format!("scp backups/snapshot.* zk{host}:backup"));
    }

    let steps = blocks("backup", "## Restoring host by host", "\n### ");
    let places: Places<'_> = &[
        ("each host", &SERVERS),
        ("one host", &[1]),
        ("each of the other hosts", &[2, 3]),
    ];
    let printed = site.follow(&steps[..2], places);
    let (_, rest) = printed.split_once("--epoch ").unwrap();
    let (epoch, _) = rest.split_once(',').unwrap();
    let remaining = steps[2..]
        .iter()
        .map(|it| it.replace("499231:2d6a1c03f5", epoch));
    site.follow(&Vec::from_iter(remaining), places);
    site.assert_have(&SERVERS, "/before");
    let since = site.run(WORKSTATION, "quorate-cli stat /since");
    since.ends_with(1).has("does not exist");
    site.assert_members(&SERVERS);
}

#[test]
fn backup_is_downloaded() {
    let curl = or_skip("curl", Command::new("curl").arg("--version").output());
    let Some(site) = curl.and_then(|_| Site::new()) else {
        return;
    };
    site.on(WORKSTATION, "echo admin.snapshot.enabled=true >> zoo.cfg");
    site.install();
    let steps = blocks("backup", "### Backup over HTTP", "\n## ").concat();
    site.on(1, &format!("{TYPE_PASSWORD}{steps}"));
}

#[test]
fn subtree_is_copied_and_its_deletion_is_undone() {
    let Some(site) = Site::installed() else {
        return;
    };
    let script = |lines: &str| site.on(1, &format!("quorate-cli <<END\n{lines}\nEND"));
    script("create /app\ncreate /app/limit 10\ncreate /app/hosts db1,db2");
    site.assert_have(&SERVERS, "/app/hosts");
    let steps = blocks("backup", "## Exporting a subtree", "`quorate-cli copy`");
    site.follow(&steps, &[]);

    for mistake in ["deleteall /app", "create /app\ncreate /app/junk"] {
        script(mistake);
    }
    let steps = blocks("backup", "### Find the change", "### Export and import");
    let is_command = |block: &String| block.contains("quorate");
    let (commands, outputs): (Vec<_>, Vec<_>) = steps.into_iter().partition(is_command);
    let printed = site.on(1, &format!("exec 2>&1{TYPE_PASSWORD}{}", commands.concat()));
    assert_eq!(missing(&outputs.join("…"), &printed), None, "{printed}");
    let data = script("sync /\nget /app/hosts\nget /copy/limit\nls /app");
    assert!(data.ends_with("db1,db2\n10\n[hosts, limit]\n"), "{data}");
}

/// Server 1 returns with its data, and server 2 is replaced.
#[test]
fn lost_quorum_is_recovered_and_the_lost_servers_are_readmitted() {
    let Some(site) = Site::installed() else {
        return;
    };
    site.on(1, "systemctl stop quorate");
    site.lose(2);
    let recovery = blocks("recovery", "## Lost quorum", "\n## ");
    site.follow(&recovery, &[("each survivor", &[3])]);
    site.on(WORKSTATION, "quorate-cli create /after");

    site.without_downtime(|| {
        let replacement = blocks("membership", "### Under the same address", "\n## ");
        let for_second = |block: &String| block.replace("zk3", "zk2").replace("echo 3", "echo 2");
        let replacement = Vec::from_iter(replacement.iter().map(for_second));
        site.follow(&replacement, &[("the new host", &[2])]);
        let steps = blocks("recovery", "## Readmitting lost servers with", "\n## ");
        let (readmission, cleanup) = steps.split_at(steps.len() - 1);
        site.follow(readmission, &[("each repaired host", &[1])]);
        site.update_settings(&SERVERS);
        site.follow(cleanup, &[("each survivor", &[3])]);
        site.restart(3);
    });
    site.assert_members(&SERVERS);
    site.on(3, "systemctl stop quorate");
    site.assert_have(&[1, 2], "/before");
    site.assert_have(&[1, 2], "/after");
}

/// The server was removed while it was down, so it still takes itself for a member.
#[test]
fn rejected_server_names_the_cause_and_cannot_be_recovered_or_restored() {
    let Some(site) = Site::installed() else {
        return;
    };
    site.on(3, "systemctl stop quorate");
    site.assert_have(&[1, 2], "/before");
    let script = "addauth digest super:$(cat super.password)\nreconfig -remove 3";
    site.on(WORKSTATION, &format!("quorate-cli <<END\n{script}\nEND"));
    site.assert_have(&[1, 2], "/before");

    site.on(3, "quorate-server backup backups /etc/quorate/zoo.cfg");
    for command in ["recover --survivors 3", "restore backups/snapshot.*"] {
        let said = site.run(3, &format!("quorate-server {command} /etc/quorate/zoo.cfg"));
        said.ends_with(1).has("server 1 is running");
    }

    site.on(3, "systemctl start quorate");
    wait_until("the server names the cause", || {
        site.run(3, STATUS).out.contains("its host is not a member")
    });
    wait_until("a member logs the cause", || {
        let log = site.on(1, "journalctl");
        log.contains("valid for zk3") && log.contains("that host is not a member")
    });

    site.on(1, "systemctl stop quorate");
    site.on(2, "systemctl stop quorate");
    wait_until("the server reports an outage instead", || {
        let said = site.run(3, STATUS).out;
        said.contains("too few voters") && !said.contains("not a member")
    });
}

#[test]
fn server_whose_template_lists_only_itself_does_not_serve() {
    let Some(site) = Site::installed() else {
        return;
    };
    site.on(1, "systemctl stop quorate");
    site.on(1, "sed -i '/^server.[23]/d' /etc/quorate/zoo.cfg");
    site.on(2, "systemctl stop quorate");
    site.on(3, "systemctl stop quorate");
    site.on(1, "systemctl start quorate");
    site.run(1, STATUS)
        .ends_with(1)
        .has("start servers 2, 3 too");
}
