//! The shell's `import` on Apache ZooKeeper, which cannot tell a client the outcome of a lost write.

use quorate_client::{Acl, Client, CreateMode, Perms};
use quorate_proto::OpCode;
use quorate_testkit::apache::Apache;
use quorate_testkit::ours;
use quorate_testkit::process::{Home, ServerProcess, Settings};
use quorate_testkit::relay::{Fault, Relay};
use tokio::runtime::Runtime;

const EXPORT: &str = r#"{"quorate_export":1,"path":"/app"}
{"path":"/app","data":"same","acl":[{"scheme":"world","id":"anyone","perms":"r"}]}
{"complete":true}
"#;

/// Imports a read-only `/app` despite `fault`, and checks its ACL.
fn import_sets_the_acl(exists: bool, fault: Fault) {
    let server = ServerProcess::start(Apache::from_env(), Settings::default());
    let runtime = Runtime::new().unwrap();
    let _entered = runtime.enter();
    let address = server.address().to_string();
    let client = runtime.block_on(Client::connect(&address)).unwrap();
    if exists {
        let created = client.create("/app", "same", CreateMode::Persistent);
        runtime.block_on(created).unwrap();
    }
    let relay = Relay::to(server.address());
    relay.inject(fault);
    let home = Home::temporary();
    home.write("export", EXPORT);
    let shell = format!("quorate-cli --server {}", relay.address());
    ours::run(&home, &format!("{shell} import -overwrite export")).ends_with(0);
    assert!(relay.traffic().is_through_with_faults());
    let (acl, _) = runtime.block_on(client.get_acl("/app")).unwrap();
    assert_eq!(acl, [Acl::world(Perms::READ)]);
}

#[test]
fn overwrite_sets_the_acl_of_equal_data_after_a_lost_create() {
    import_sets_the_acl(true, Fault::LoseRequest(OpCode::Create2));
}

#[test]
fn overwrite_recognizes_its_own_read_only_znode_after_a_lost_reply() {
    import_sets_the_acl(false, Fault::LoseReply(OpCode::Create2));
}
