//! The jobs continue from the files that release 0.12.0 left when it was killed.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use quorate_recipes::Job;
use quorate_testkit::soon;

use super::fixture::serve;

const DATA: &str = "../../server/tests/fixtures/quorate/0.12.0/data/version-2";

#[tokio::test]
async fn jobs_repeat_neither_a_finished_nor_an_interrupted_run() {
    let (_server, client) = serve(Path::new(DATA)).await;
    let stored = UNIX_EPOCH + Duration::from_secs(1_577_836_800);
    let next = stored + Duration::from_hours(24);
    for (path, is_marked) in [("/finished", false), ("/interrupted", true)] {
        let (record, _) = client.get_data(&format!("{path}/last_run")).await.unwrap();
        assert_eq!(record.ends_with(b"[run=unfinished]"), is_marked, "{path}");
        let job = Job::new(&client, path);
        assert_eq!(job.last_run().await.unwrap(), Some(stored), "{path}");
        for (moment, expected) in [(stored, None), (next, Some(()))] {
            let ran = soon(path, job.run_at(moment, async |_| ())).await;
            assert_eq!(ran.unwrap(), expected, "{path}");
        }
    }
}
