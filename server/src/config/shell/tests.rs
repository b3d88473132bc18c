//! Tests of evaluating scripts.

use quorate_testkit::damage::damaged;
use std::fs;

use super::*;

/// Returns the value of `F` after a script, with `?` for unknown parts.
fn after(script: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("java.env");
    fs::write(&path, script).unwrap();
    fs::write(directory.path().join("other"), "F=\"$F -Dother=1\"").unwrap();
    let environment = [("F", "-Da=1"), ("HOME", "/root"), ("DIR", "/conf")];
    let mut variables = Variables::new(environment.map(|(k, v)| (k.to_owned(), v.to_owned())));
    variables.set("HERE", directory.path().to_str().unwrap());
    variables.source(&path);
    elide(&variables.get("F").value).replace('…', "?")
}

#[test]
fn assignments_are_read_as_a_shell_reads_them() {
    for (script, expected) in [
        ("", "-Da=1"),
        ("export F=\"-Db=2 $F\"  # ours", "-Db=2 -Da=1"),
        ("F='-Db=$F'", "-Db=$F"),
        ("F=-Db=${DIR}/jaas; export F", "-Db=/conf/jaas"),
        ("F+=' -Db=2'\r\n", "-Da=1 -Db=2"),
        ("F=\"-Db=1\n-Dc=2\"", "-Db=1\n-Dc=2"),
        ("F=\"-Db=1 \\\n  -Dc=2\"", "-Db=1   -Dc=2"),
        ("export A=x F=\"\\\"$A\\\" \\$A\"", "\"x\" $A"),
        ("F=${A:-none}${F:+,some}${A:+never}", "none,some"),
        (": ${A:=/d}\nF=$A", "/d"),
        ("# ours\rA=1\rF=-Db=$A\r", "-Db=1"),
        ("F=~/zk", "/root/zk"),
        ("F=x java -version", "-Da=1"),
        ("# F=x\nJAVA=$(readlink -f x) ; ulimit -n 9", "-Da=1"),
        ("return\nF=x", "-Da=1"),
        (". $HERE/other", "-Da=1 -Dother=1"),
        (". $HERE/absent\n[ -f a ] && . $HERE/absent", "-Da=1"),
    ] {
        assert_eq!(after(script), expected, "{script}");
    }
}

#[test]
fn values_that_need_a_shell_are_unknown() {
    for (script, expected) in [
        ("F=\"-Db=$(cat secret) -Xmx1g\"", "-Db=? -Xmx1g"),
        ("F=`cat options`", "?"),
        ("F=$1", "?"),
        ("F=${F%x}", "?"),
        ("F=(-Db=1)", "?"),
        ("if [ \"$X\" ]; then F=\"$F -Db=1\"; fi", "-Da=1 -Db=?"),
        ("if [ \"$X\" ]; then F=\"$F -Xmx1g\"; fi", "-Da=1 -Xmx1g"),
        ("[ -f a ] && export F=-Db=1", "-Da=? -Db=?"),
        ("[ -f a ] && F=\"-Db=1 $F\"", "-Da=1 -Db=?"),
        ("if a; then F=-Da=2; else F=-Da=3; fi", "-Da=?"),
        ("[ -f a ] && F=@options", "?"),
        ("case $X in a) F=-Db=1;; esac", "-Da=? -Db=?"),
        ("for o in a b; do F=\"$F $o\"; done", "?"),
        ("while read o; do F=\"$F $o\"; done < options", "?"),
        ("add() { F=\"$F $1\"; }\nadd -Db=1", "?"),
        ("(F=-Db=1)", "-Da=? -Db=?"),
        ("[ -f a ] && . $HERE/other", "-Da=1 -Dother=?"),
        ("[ $X ] || return\nF=-Db=1", "?"),
        (". $(dirname $0)/other", "?"),
        ("eval $X", "?"),
        ("cat <<END\nF=x\nEND", "?"),
        ("F=\"-Db=1", "?"),
        ("if true; then\nF=-Db=1", "?"),
        (". $HERE/java.env", "?"),
        (&"F=$F$F\n".repeat(60), "?"),
        (&"F=${F}${F}\n".repeat(60), "?"),
        (&"F+=$F\n".repeat(60), "?"),
        ("eval $X\nF=-Db=1", "?"),
        ("if a; then X=1; else X=2; fi\nF=-Db=$X", "-Db=?"),
    ] {
        assert_eq!(after(script), expected, "{script}");
    }
}

#[test]
fn deeply_nested_expansion_is_unknown() {
    assert_eq!(after(&format!("F={}", "${A:-".repeat(200_000))), "?");
}

#[test]
fn script_parser_terminates_on_corrupt_input() {
    let script =
        "export F=\"-Da=${X:-$(a 'b')} \\\n c\"; if [ `x` ]; then . 'y'; fi\ncase a in b) ;; esac";
    damaged(&[script.into()], |_, bytes| {
        let mut variables = Variables::new([("X".to_owned(), "x".repeat(100))]);
        let text = String::from_utf8_lossy(bytes);
        variables.follow(Path::new("java.env"), &text).run();
    });
}
