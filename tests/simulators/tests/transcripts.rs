//! The transcripts in `docs/spec/transcripts.md` match the members' actual behaviour.
//!
//! After a protocol change, regenerate them with
//! `QUORATE_UPDATE=1 cargo test --workspace --features long --test simulators transcripts` and review the diff.

use std::path::Path;
use std::{env, fs};

use quorate_simulators::ensemble_simulator::transcript::SCENES;

#[test]
fn transcripts_in_the_specification_are_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/spec/transcripts.md");
    let mut page = fs::read_to_string(&path).unwrap();
    let update = env::var_os("QUORATE_UPDATE").is_some();
    let is_ci = env::var_os("CI").is_some();
    assert!(!(update && is_ci), "QUORATE_UPDATE disables this test");
    for scene in SCENES {
        let heading = format!("\n## {}\n", scene.title);
        let section = page.find(&heading).expect(scene.title) + heading.len();
        let begin = section + page[section..].find("```text\n").unwrap() + "```text\n".len();
        let end = begin + page[begin..].find("```").unwrap();
        let played = scene.play();
        if update {
            page.replace_range(begin..end, &played);
        } else {
            assert_eq!(page[begin..end], played, "{}", scene.title);
        }
    }
    if update {
        fs::write(path, page).unwrap();
    }
}
