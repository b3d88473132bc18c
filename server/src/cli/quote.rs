//! Quotes the arguments of shell commands, which run on other hosts or are suggested to the user.

use std::ffi::OsStr;

/// Quotes `text` as one word for the shell.
pub(super) fn quote(text: impl AsRef<OsStr>) -> String {
    let text = text.as_ref().to_string_lossy();
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-=:,@%+".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        text.into_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn quoted_words_pass_through_a_shell_unchanged() {
        for word in ["/srv/zk-1", "two words", "it's", "", "$HOME", "a;b"] {
            let said = Command::new("sh")
                .arg("-c")
                .arg(format!("printf %s {}", quote(word)))
                .output()
                .unwrap();
            assert_eq!(String::from_utf8_lossy(&said.stdout), word);
        }
    }
}
