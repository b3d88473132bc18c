//! Commands for quotas.

use std::iter::successors;

use quorate_client::__private::{inherited_acl, list_subtree};
use quorate_client::{Client, CreateMode, CreateOptions, Data, Error};
use quorate_proto::path;
use quorate_proto::quota::{
    self, HARD_BYTES, HARD_COUNT, QuotaNode, QuotaNumbers, ROOT, UNLIMITED,
};
use serde_json::{Value, json};

use super::command::Command;

use crate::output::result::{CommandOutput, Failure};
use crate::shell::Shell;
use crate::syntax::args::{Args, ArgsError, option, switch};
use crate::syntax::quote::suggest;
use crate::transfer::destination::full_path;

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "setquota",
        usage: "-n|-b|-N|-B val path",
        about: "Sets a quota on the znode count or the bytes of a subtree",
        flags: &[
            option("-n", "val", "soft limit on znodes: exceeding it is logged"),
            option("-b", "val", "soft limit on bytes: exceeding it is logged"),
            option(
                "-N",
                "val",
                "hard limit on znodes: writes beyond it are rejected",
            ),
            option(
                "-B",
                "val",
                "hard limit on bytes: writes beyond it are rejected",
            ),
        ],
        count: 1..=1,
        run: |shell, args| Box::pin(set_quota(shell, args)),
    },
    Command {
        name: "listquota",
        usage: "path",
        about: "Prints the quota and the usage of a subtree",
        flags: &[],
        count: 1..=1,
        run: |shell, args| Box::pin(list_quota(shell, args)),
    },
    Command {
        name: "delquota",
        usage: "[-n|-b|-N|-B] path",
        about: "Removes one limit of a quota, or the whole quota",
        flags: &[
            switch("-n", "the soft limit on znodes"),
            switch("-b", "the soft limit on bytes"),
            switch("-N", "the hard limit on znodes"),
            switch("-B", "the hard limit on bytes"),
        ],
        count: 1..=1,
        run: |shell, args| Box::pin(del_quota(shell, args)),
    },
];

async fn set_quota(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let (flag, value) = limit(args)?;
    let (client, path) = at_root(shell, args.word(0)).await?;
    let path = path.as_str();
    if path == "/" || path.starts_with(ROOT) {
        return Err(Failure::Refused(format!("{path} cannot have a quota")));
    }
    if client.exists(path).await?.is_none() {
        return Err(Error::NoNode {
            path: path.to_owned(),
            chroot: None,
        }
        .into());
    }
    refuse_overlap(&client, path).await?;
    let limits = repeat_after_conflict(async || store_limit(&client, path, flag, value).await);
    let limits = limits.await?;
    let (usage, _) = client.get_data(&quota::usage_path(path)).await?;
    let used = QuotaNumbers::parse(&usage);
    let output = CommandOutput::quiet(report(path, &limits, &used));
    let is_hard = matches!(flag, "-N" | "-B");
    Ok(if is_exceeded(&limits, &used) {
        output.with_note(&format!(
            "[Warning]: {path} already exceeds its quota: {used}"
        ))
    } else if is_hard {
        output.with_note("hard limits are enforced only by servers with enforceQuota=true")
    } else {
        output
    })
}

/// Returns the parent of the znodes that store the quota of `path`.
fn quota_path(path: &str) -> String {
    format!("{ROOT}{path}")
}

/// Returns whether the usage exceeds one of the limits, soft or hard.
fn is_exceeded(limits: &QuotaNumbers, used: &QuotaNumbers) -> bool {
    let exceeds = |used: i64, soft: i64, hard: Option<i64>| {
        (soft != UNLIMITED && used > soft) || hard.is_some_and(|hard| used > hard)
    };
    exceeds(used.count, limits.count, limits.hard(HARD_COUNT))
        || exceeds(used.bytes, limits.bytes, limits.hard(HARD_BYTES))
}

/// Returns the single limit that is given, and its value.
fn limit(args: &Args) -> Result<(&'static str, i64), ArgsError> {
    let mut given = ["-n", "-b", "-N", "-B"]
        .into_iter()
        .filter(|flag| args.has(flag));
    let flag = given
        .next()
        .ok_or_else(|| ArgsError::Invalid("one of -n, -b, -N or -B is required".into()))?;
    if let Some(other) = given.next() {
        return Err(ArgsError::Exclusive(flag, other));
    }
    let (lowest, expected) = match flag {
        "-n" | "-N" => (1, "a number of znodes above 0"),
        _ => (0, "a number of bytes"),
    };
    match args.number(flag, expected)? {
        Some(value) if value >= lowest => Ok((flag, value)),
        _ => Err(ArgsError::InvalidValue {
            flag,
            value: args.value(flag).unwrap_or_default().to_owned(),
            expected,
        }),
    }
}

fn set_limit(limits: &mut QuotaNumbers, flag: &str, value: i64) {
    match flag {
        "-n" => limits.count = value,
        "-b" => limits.bytes = value,
        "-N" => limits.set_hard(HARD_COUNT, value),
        _ => limits.set_hard(HARD_BYTES, value),
    }
}

/// Rejects a quota that is nested in another one or contains one, because only one quota can apply
/// to a znode.
async fn refuse_overlap(client: &Client, path: &str) -> Result<(), Failure> {
    let mut above = path::parent(path);
    while let Some(ancestor) = above.filter(|ancestor| *ancestor != "/") {
        let limits = quota::limits_path(ancestor);
        if client.exists(&limits).await?.is_some() {
            return Err(overlap(path, "parent", ancestor));
        }
        above = path::parent(ancestor);
    }
    let own = quota_path(path);
    let below = match list_subtree(client, &own).await {
        Err(Error::NoNode { .. }) => return Ok(()),
        result => result?,
    };
    if let Some((_, error)) = below.unlisted.into_iter().next() {
        return Err(error.into());
    }
    let other = below
        .paths
        .iter()
        .find_map(|found| match QuotaNode::of(found) {
            Some(QuotaNode::Limits(target)) if target != path => Some(target),
            _ => None,
        });
    match other {
        Some(descendant) => Err(overlap(path, "child", descendant)),
        None => Ok(()),
    }
}

fn overlap(path: &str, relation: &str, other: &str) -> Failure {
    // The paths include the chroot, so the command would reach another znode through it.
    let advice = suggest(other, |other| {
        format!("; `delquota {other}`, on a connection without a chroot, removes it")
    });
    Failure::Refused(format!(
        "{path} has a {relation} {other} which has a quota{advice}"
    ))
}

/// Repeats a read and its transaction while another client changes the znodes in between.
async fn repeat_after_conflict<T>(attempt: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    use Error::{BadVersion, NoNode, NodeExists, NotEmpty};
    const ATTEMPTS: usize = 10;

    let mut failures = 0;
    loop {
        let error = match attempt().await {
            Err(Error::Transaction { source, .. }) => *source,
            result => return result,
        };
        failures += 1;
        let is_conflict = matches!(
            error,
            BadVersion { .. } | NoNode { .. } | NodeExists { .. } | NotEmpty { .. }
        );
        if !is_conflict || failures == ATTEMPTS {
            return Err(error);
        }
    }
}

/// Returns the limits of a quota and the version of their znode, if that exists.
async fn read_limits(client: &Client, path: &str) -> Result<Option<(QuotaNumbers, i32)>, Error> {
    match client.get_data(&quota::limits_path(path)).await {
        Ok((data, stat)) => Ok(Some((QuotaNumbers::parse(&data), stat.version))),
        Err(Error::NoNode { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the parent of the znodes of a quota, and its ancestors below the root of all quotas.
fn directories(quota: &str) -> impl Iterator<Item = &str> {
    successors(Some(quota), |path| path::parent(path)).take_while(|path| *path != ROOT)
}

/// Sets one limit in one transaction, which also creates what the quota lacks. New znodes are
/// protected like their nearest ancestor.
async fn store_limit(
    client: &Client,
    path: &str,
    flag: &str,
    value: i64,
) -> Result<QuotaNumbers, Error> {
    let (limits_path, usage_path) = (quota::limits_path(path), quota::usage_path(path));
    let (stored, version) = read_limits(client, path).await?.unzip();
    let has_usage = client.exists(&usage_path).await?.is_some();
    let mut limits = stored.unwrap_or_else(QuotaNumbers::unlimited);
    set_limit(&mut limits, flag, value);
    let mut transaction = client.transaction();
    if version.is_some() {
        transaction = transaction.set_data(&limits_path, &limits.to_string(), version);
    }
    if version.is_none() || !has_usage {
        let acl = inherited_acl(client, &limits_path).await?;
        let options = CreateOptions::new(CreateMode::Persistent).acl(&acl);
        let own = quota_path(path);
        for directory in Vec::from_iter(directories(&own)).into_iter().rev() {
            if client.exists(directory).await?.is_none() {
                transaction = transaction.create(directory, Data::NULL, options);
            }
        }
        if version.is_none() {
            transaction = transaction.create(&limits_path, &limits.to_string(), options);
        }
        // The servers count the usage when this znode is created, and only while the limits exist.
        if has_usage {
            transaction = transaction.delete(&usage_path, None);
        }
        let usage = QuotaNumbers::usage(0, 0).to_string();
        transaction = transaction.create(&usage_path, &usage, options);
    }
    transaction.commit().await.map(|_| limits)
}

async fn list_quota(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let path = args.word(0);
    let (client, full_path) = at_root(shell, path).await?;
    let limits_path = quota::limits_path(&full_path);
    let (limits, _) = match client.get_data(&limits_path).await {
        Err(Error::NoNode { .. }) => return Err(Failure::NoQuota(path.to_owned())),
        result => result?,
    };
    let (used, _) = client.get_data(&quota::usage_path(&full_path)).await?;
    let limits = QuotaNumbers::parse(&limits);
    let used = QuotaNumbers::parse(&used);
    let text = format!("Output quota for {path} {limits}\nOutput stat for {path} {used}\n");
    let output = CommandOutput::new(text, report(path, &limits, &used));
    Ok(output.with_note(&format!("absolute path is {limits_path}")))
}

fn report(path: &str, limits: &QuotaNumbers, used: &QuotaNumbers) -> Value {
    let limit = |limit: i64| (limit != UNLIMITED).then_some(limit);
    json!({
        "path": path,
        "limits": {
            "count": limit(limits.count),
            "bytes": limit(limits.bytes),
            "hard_count": limits.hard(HARD_COUNT),
            "hard_bytes": limits.hard(HARD_BYTES),
        },
        "used": { "count": used.count, "bytes": used.bytes },
    })
}

async fn del_quota(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let path = args.word(0);
    let (client, full_path) = at_root(shell, path).await?;
    let chosen: Vec<&str> = ["-n", "-b", "-N", "-B"]
        .into_iter()
        .filter(|flag| args.has(flag))
        .collect();
    let deleted = repeat_after_conflict(async || match chosen[..] {
        [] => delete_quota(&client, &full_path).await,
        _ => lift_limits(&client, &full_path, &chosen).await,
    });
    let deleted = deleted.await?;
    let json = json!({ "path": path, "deleted": deleted });
    Ok(if deleted {
        CommandOutput::quiet(json)
    } else {
        CommandOutput::new(format!("Quota does not exist for {path}\n"), json)
    })
}

/// Removes some limits of a quota. Returns whether it exists.
async fn lift_limits(client: &Client, path: &str, flags: &[&str]) -> Result<bool, Error> {
    let Some((mut limits, version)) = read_limits(client, path).await? else {
        return Ok(false);
    };
    for flag in flags {
        set_limit(&mut limits, flag, UNLIMITED);
    }
    let (path, limits) = (quota::limits_path(path), limits.to_string());
    let transaction = client.transaction().set_data(&path, &limits, Some(version));
    transaction.commit().await.map(|_| true)
}

/// Deletes the znodes of a quota, and the directories that become empty, in one transaction. Returns
/// whether there were any.
async fn delete_quota(client: &Client, path: &str) -> Result<bool, Error> {
    let (mut transaction, mut deleted_children) = (client.transaction(), 0);
    for znode in [quota::limits_path(path), quota::usage_path(path)] {
        if client.exists(&znode).await?.is_some() {
            transaction = transaction.delete(&znode, None);
            deleted_children += 1;
        }
    }
    if deleted_children == 0 {
        return Ok(false);
    }
    for directory in directories(&quota_path(path)) {
        let stat = client.exists(directory).await?;
        if stat.is_none_or(|stat| stat.num_children != deleted_children) {
            break;
        }
        transaction = transaction.delete(directory, None);
        deleted_children = 1;
    }
    transaction.commit().await.map(|_| true)
}

/// Returns a client without a chroot, and the full path, since quotas are outside of every chroot.
async fn at_root(shell: &mut Shell, path: &str) -> Result<(Client, String), Failure> {
    path::validate(path).map_err(Error::from)?;
    let client = shell.client().await?;
    Ok((client.at_root(), full_path(client.chroot(), path)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_compared_with_usage() {
        let mut limits = QuotaNumbers::unlimited();
        let used = QuotaNumbers::usage(3, 11);
        assert!(!is_exceeded(&limits, &used));
        limits.count = 3;
        assert!(!is_exceeded(&limits, &used));
        limits.set_hard(HARD_BYTES, 10);
        assert!(is_exceeded(&limits, &used));
    }
}
