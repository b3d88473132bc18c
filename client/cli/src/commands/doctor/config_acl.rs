//! Checks that the ACL of `/zookeeper/config` does not let every client reconfigure the ensemble.

use quorate_client::{Acl, Client, Perms};

use super::findings::{Findings, Severity};
use super::inspect::{Inspection, names};

const PATH: &str = "/zookeeper/config";

/// Returns the ACL on the server of `client`, which has no chroot.
pub(super) async fn read(client: &Client) -> Option<Vec<Acl<'static>>> {
    // ZooKeeper 3.4 has no such znode, and an operator may have made it unreadable.
    let (acl, _) = client.get_acl(PATH).await.ok()?;
    Some(acl)
}

/// Reports the servers whose ACL lets everyone write or administer the znode.
pub(super) fn check(acls: &[(&Inspection, Vec<Acl<'_>>)], findings: &mut Findings) {
    let open = acls
        .iter()
        .filter(|(_, acl)| is_granted_to_all(acl, Perms::WRITE | Perms::ADMIN));
    let open = Vec::from_iter(open.map(|(server, _)| *server));
    let Some(first) = open.first() else {
        return;
    };
    let place = if open.len() == acls.len() {
        String::new()
    } else {
        format!(" on {}", names(&open))
    };
    // The leader checks the permission, and it may be any of these servers.
    let actor = if acls
        .iter()
        .all(|(_, acl)| is_granted_to_all(acl, Perms::ADMIN))
    {
        ""
    } else {
        " as the superuser"
    };
    // The command names the server, because the shell's connect string may have a chroot.
    findings.add(
        Severity::Error,
        format!("the ACL of {PATH} lets every client change it{place}"),
        format!(
            "With reconfigEnabled, any client can add and remove members. Restore the default \
             ACL{actor}: `quorate-cli --server {} setAcl {PATH} world:anyone:r`",
            first.name()
        ),
    );
}

/// Returns whether every client has one of `perms`. An empty ACL grants everything.
fn is_granted_to_all(acl: &[Acl<'_>], perms: Perms) -> bool {
    let everyone = Acl::world(perms).id;
    let grants = |entry: &Acl<'_>| entry.id == everyone && entry.perms.intersects(perms);
    acl.is_empty() || acl.iter().any(grants)
}
