//! Copies each Rust example of the pages to `OUT_DIR/PAGE/HEADING.rs`, for `include!`.
//!
//! The text is unchanged, except that it connects to the servers in the variable `SERVERS`. An
//! example that defines `run` is appended to the guide's `main`, as a reader would do.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

/// The name and the path of each page.
const PAGES: [(&str, &str); 19] = [
    ("tasks", "recipes/src/guide/tasks.md"),
    ("choosing", "recipes/src/guide/choosing.md"),
    ("client", "client/README.md"),
    ("comparison", "recipes/src/comparison.md"),
    ("embedding", "recipes/src/guide/embedding.md"),
    ("fencing", "recipes/src/guide/fencing.md"),
    ("kerberos", "docs/manual/kerberos.md"),
    ("own_recipe", "recipes/src/guide/own_recipe.md"),
    ("quick_start", "docs/manual/quick-start.md"),
    ("readme", "README.md"),
    ("recipes", "recipes/README.md"),
    ("security", "docs/manual/security.md"),
    ("server", "server/README.md"),
    ("service", "recipes/src/guide/service.md"),
    ("sessions", "recipes/src/guide/sessions.md"),
    ("simulation", "recipes/simulation/README.md"),
    ("testing", "recipes/src/guide/testing.md"),
    ("web_service", "recipes/src/guide/web_service.md"),
    ("workers", "recipes/src/guide/workers.md"),
];

/// Follows the shared `main`, in the first example of the first page.
const END_OF_MAIN: &str = "// Replace the rest of this file";

fn main() -> Result<(), Box<dyn Error>> {
    let mut shared_main = String::new();
    for (name, path) in PAGES {
        println!("cargo::rerun-if-changed=../../{path}");
        let folder = Path::new(&env::var("OUT_DIR")?).join(name);
        // The file of a renamed heading must not remain.
        if folder.exists() {
            fs::remove_dir_all(&folder)?;
        }
        fs::create_dir(&folder)?;
        for (heading, mut code) in examples(&fs::read_to_string(format!("../../{path}"))?) {
            if let Some((main, _)) = code.split_once(END_OF_MAIN) {
                shared_main = main.to_owned();
            } else if code.contains("async fn run(") {
                code.insert_str(0, &shared_main);
            }
            let file = folder.join(heading).with_extension("rs");
            if file.exists() {
                return Err(format!("{path} has two examples under one heading").into());
            }
            let code = with_test_servers(&code, "connect(");
            fs::write(file, with_test_servers(&code, "connect_lazy("))?;
        }
    }
    Ok(())
}

/// Returns the Rust blocks of a page, each with the words of its heading in snake case.
fn examples(page: &str) -> Vec<(String, String)> {
    let (mut examples, mut heading) = (Vec::new(), String::new());
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if line.starts_with('#') {
            let words = line.split(|c: char| !c.is_alphabetic());
            let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
            heading = words.join("_").to_lowercase();
        } else if let Some(language) = line.strip_prefix("```") {
            let code: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
            if language.starts_with("rust") {
                examples.push((heading.clone(), code.join("\n")));
            }
        }
    }
    examples
}

/// Replaces the literal argument after each occurrence of `call`.
fn with_test_servers(code: &str, call: &str) -> String {
    let with_literal = format!("{call}\"");
    let mut parts = code.split(&with_literal);
    let mut replaced = parts.next().unwrap_or_default().to_owned();
    for (_addresses, rest) in parts.filter_map(|part| part.split_once('"')) {
        replaced += call;
        replaced += "&std::env::var(\"SERVERS\").unwrap_or_default()";
        replaced += rest;
    }
    replaced
}
