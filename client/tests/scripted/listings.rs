//! The negotiation of abridged listings.

use quorate_client::__private::Listing;
use quorate_proto::abridgement::{ABRIDGED, Abridgement};
use quorate_proto::jute::Encode;
use quorate_proto::{Extensions, GetChildrenResponse, OpCode};
use quorate_testkit::raw::read;

use super::server::connected_to_app;

#[tokio::test(start_paused = true)]
async fn abridgement_is_sent_until_the_server_reports_that_it_lacks_the_feature() {
    let wanted = Abridgement {
        kinds: vec!["n-"],
        stems: vec![],
        count: 1,
    };
    let plain = read("/app/queue").to_vec();
    let abridged = [plain.clone(), wanted.to_vec()].concat();
    for (features, later) in [(ABRIDGED, &abridged), (Extensions::RECALL, &plain)] {
        let (_server, client, mut peer) = connected_to_app().await;
        let first = Listing::read(&client, "/queue", &wanted);
        let query = peer.query().await;
        peer.offer(&query, features, 1).await;
        let request = peer.expect(OpCode::GetChildren).await;
        assert_eq!(request.body, abridged);
        let children = vec!["a", "bé", "c"];
        peer.ok(&request, &GetChildrenResponse { children }).await;
        assert!(first.await.unwrap().names().eq(["a", "bé", "c"]));

        let _second = Listing::read(&client, "/queue", &wanted);
        assert_eq!(peer.expect(OpCode::GetChildren).await.body, *later);
    }
}
