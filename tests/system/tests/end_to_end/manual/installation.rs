//! The manual's three-server ensemble, on hosts that each have their own network and directories.
//!
//! The first line of a block of commands says where it runs. `properties` blocks are appended to
//! the workstation's `zoo.cfg`. Only `scp` and the commands of systemd are stand-ins.

use std::env;
use std::process::Command;

use quorate_testkit::network::Network;
use quorate_testkit::process::Home;
use quorate_testkit::program::CommandOutput;
use quorate_testkit::{manual, or_skip, ours};

const SERVERS: [usize; 3] = [1, 2, 3];
const WORKSTATION: usize = 4;

/// Creates what the Debian package would install on each host. The directory `etc` has the files
/// that all hosts share, and `zk4` is the workstation.
const PACKAGE: &str = r"
mkdir -p etc/quorate
echo 'quorate:x:64181:64181::/var/lib/quorate:/bin/false' | cat - /etc/passwd > etc/passwd
echo 'quorate:x:64181:' | cat - /etc/group > etc/group
for host in zk1 zk2 zk3 zk4; do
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
    [ "$*" = "enable --now quorate" ]
    setpriv --reuid quorate --regid quorate --clear-groups env --chdir / \
        quorate-server start /etc/quorate/zoo.cfg
}
journalctl() { cat /var/lib/quorate/quorate-server.log; }
# A loop that waits for a state fails after a minute.
sleep() { ((SECONDS < 60)); command sleep 0.1; }
"#;

/// Three servers and a workstation.
struct Site {
    home: Home,
    network: Network,
}

impl Site {
    fn new() -> Option<Self> {
        or_skip("openssl", Command::new("openssl").arg("version").output())?;
        let network = or_skip("netns", Network::new(WORKSTATION))?;
        let home = Home::temporary();
        let names = SERVERS.map(|id| format!("{} zk{id}\n", network.address(id)));
        let hosts = format!("127.0.0.1 localhost\n{}", names.concat());
        home.write("etc/hosts", &hosts);
        CommandOutput::succeed(home.command("bash", "-ec").arg(PACKAGE));
        Some(Site { home, network })
    }

    fn run(&self, host: usize, commands: &str) -> CommandOutput {
        let script = format!("set -euo pipefail\n{LOGIN}{commands}");
        let path = format!("/var/lib/programs:{}", env::var("PATH").unwrap());
        let mut shell = self.network.inside(host, &Command::new("bash"));
        shell.args(["-c", &script]).env_clear();
        shell.env("PATH", path).env("PROGRAMS", ours::programs());
        shell.env("HOME", self.home.dir());
        CommandOutput::by(shell.env("HOST", format!("zk{host}")))
    }

    /// Follows the installation page from one heading to another. Returns the last block's output.
    fn follow(&self, from: &str, to: &str) -> String {
        let page = manual::page("installation");
        let (_, rest) = page.split_once(from).expect(from);
        let (steps, _) = rest.split_once(to).expect(to);
        let mut printed = String::new();
        for block in steps.split("```").skip(1).step_by(2) {
            let (language, text) = block.split_once('\n').unwrap();
            printed = match language {
                "properties" => self.paste(&format!(
                    "# On the workstation\ncat >> zoo.cfg <<'END'\n{text}END"
                )),
                _ => self.paste(text),
            };
        }
        printed
    }

    /// Runs commands on the hosts that their first line names, and returns their output.
    fn paste(&self, commands: &str) -> String {
        let hosts: &[usize] = if commands.starts_with("# On the workstation") {
            &[WORKSTATION]
        } else {
            assert!(commands.starts_with("# On each host"), "{commands}");
            &SERVERS
        };
        let mut printed = String::new();
        for host in hosts {
            let commands = commands.replace("\nid=1 ", &format!("\nid={host} "));
            let CommandOutput { code, out, err } = self.run(*host, &commands);
            assert_eq!(code, Some(0), "host {host}:\n{commands}\n{out}{err}");
            printed += &out;
        }
        printed
    }

    /// Returns the serial number of the certificate that a server presents to clients.
    fn serial_number(&self, id: usize) -> String {
        self.paste(&format!(
            "# On the workstation\n\
             openssl s_client -connect zk{id}:2281 -cert app.pem | openssl x509 -noout -serial"
        ))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for id in SERVERS {
            self.run(id, "quorate-server stop --data-dir /var/lib/quorate");
        }
    }
}

#[test]
fn three_hosts_serve_a_lock_over_tls_and_renew_their_certificates() {
    let Some(site) = Site::new() else { return };
    let printed = site.follow("## Three-server ensemble", "### Renewing");
    let token = printed.lines().last().unwrap();
    assert!(token.parse::<u64>().is_ok(), "{printed}");

    let plaintext = site.run(WORKSTATION, "exec 3<>/dev/tcp/zk1/2181");
    plaintext.ends_with(1).has("Connection refused");

    let old = SERVERS.map(|id| site.serial_number(id));
    site.follow("### Renewing", "### Without TLS");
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
