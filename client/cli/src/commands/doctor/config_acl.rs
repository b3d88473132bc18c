//! Checks that the ACL of `/zookeeper/config` does not let every client reconfigure the ensemble.

use quorate_client::{Acl, Client, Perms};

use super::findings::{Findings, Severity};

const PATH: &str = "/zookeeper/config";

/// Reports an ACL that lets everyone write or administer the znode. `client` is connected to
/// `server` without a chroot.
pub(super) async fn check(client: &Client, server: &str, findings: &mut Findings) {
    // ZooKeeper 3.4 has no such znode, and an operator may have made it unreadable.
    let Ok((acl, _)) = client.get_acl(PATH).await else {
        return;
    };
    if !is_granted_to_all(&acl, Perms::WRITE | Perms::ADMIN) {
        return;
    }
    let actor = if is_granted_to_all(&acl, Perms::ADMIN) {
        ""
    } else {
        " as the superuser"
    };
    // The command names the server, because the shell's connect string may have a chroot.
    findings.add(
        Severity::Error,
        format!("the ACL of {PATH} lets every client change it"),
        format!(
            "With reconfigEnabled, any client can add and remove members. Restore the default \
             ACL{actor}: `quorate-cli --server {server} setAcl {PATH} world:anyone:r`"
        ),
    );
}

/// Returns whether every client has one of `perms`. An empty ACL grants everything.
fn is_granted_to_all(acl: &[Acl<'_>], perms: Perms) -> bool {
    let everyone = Acl::world(perms).id;
    let grants = |entry: &Acl<'_>| entry.id == everyone && entry.perms.intersects(perms);
    acl.is_empty() || acl.iter().any(grants)
}
