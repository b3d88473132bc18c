//! Apache ZooKeeper keys that this server recognizes but does not support, and the reason why each
//! has no effect or prevents startup.

use super::ProblemKind::{self, BadValue, Unsupported};

/// The reason why a key prevents startup.
#[derive(Debug, Clone, Copy)]
pub(super) struct Refused {
    /// The kind of problem.
    pub(super) kind: ProblemKind,
    /// Returns true if a value enables the unsupported feature.
    pub(super) is_enabled_by: fn(&str) -> bool,
    /// The description of the unsupported feature.
    pub(super) what: &'static str,
    /// The remedy.
    pub(super) advice: &'static str,
}

/// Returns the rule that rejects some values of `key` (without the prefix `zookeeper.`).
pub(super) fn refused(key: &str) -> Option<&'static Refused> {
    let mut rows = REFUSED.iter();
    let found = rows.find(|(keys, _)| keys.contains(&key));
    found.map(|(_, refused)| refused)
}

/// Returns why `key` (without the prefix `zookeeper.`) has no effect; `None` if it is not known. A
/// pattern that ends in `*` matches every key with that prefix.
pub(super) fn no_effect(key: &str) -> Option<&'static str> {
    let matches = |pattern: &str| match pattern.strip_suffix('*') {
        Some(prefix) => key.starts_with(prefix),
        None => key == pattern,
    };
    let mut reason = "";
    for line in NO_EFFECT.lines() {
        match line.strip_prefix("    ") {
            None => reason = line,
            Some(keys) if keys.split(' ').any(matches) => return Some(reason),
            Some(_) => {}
        }
    }
    None
}

/// Returns the scheme of an Apache authentication provider class that has a built-in equivalent.
pub(super) fn built_in_scheme(class: &str) -> Option<&'static str> {
    let class = class.strip_prefix("org.apache.zookeeper.server.auth.")?;
    match class.strip_suffix("AuthenticationProvider")? {
        "SASL" => Some("sasl"),
        "X509" => Some("x509"),
        "Digest" => Some("digest"),
        "IP" => Some("ip"),
        "Ensemble" => Some("ensemble"),
        _ => None,
    }
}

/// Returns the reasons for all ignored and rejected keys.
#[cfg(test)]
pub(super) fn reasons() -> impl Iterator<Item = &'static str> {
    let no_effect = NO_EFFECT.lines().filter(|line| !line.starts_with(' '));
    no_effect.chain(REFUSED.iter().map(|(_, refused)| refused.what))
}

/// Keys that prevent startup if their value enables an unsupported feature.
const REFUSED: &[(&[&str], Refused)] = &[
    (
        &["electionAlg"],
        Refused {
            kind: BadValue,
            is_enabled_by: |value| value != "3",
            what: "invalid electionAlg value: only 3 is supported",
            advice: "remove it; 3 is the default",
        },
    ),
    (
        &["ssl.ocsp", "ssl.quorum.ocsp"],
        Refused {
            kind: Unsupported,
            is_enabled_by: |value| !value.eq_ignore_ascii_case("false"),
            what: "OCSP is not supported",
            advice: "remove it, and set ssl.crl.location or ssl.quorum.crl.location to a CRL file",
        },
    ),
    (
        &[
            "ssl.context.supplier.class",
            "ssl.quorum.context.supplier.class",
        ],
        Refused {
            kind: Unsupported,
            is_enabled_by: |_| true,
            what: "Java classes cannot be loaded",
            advice: "configure the certificates with ssl.keyStore.location and ssl.trustStore.location",
        },
    ),
    (
        &[
            "authProvider.x509",
            "authProvider.sasl",
            "authProvider.digest",
            "authProvider.ip",
        ],
        Refused {
            kind: Unsupported,
            is_enabled_by: |class| !class.is_empty() && built_in_scheme(class).is_none(),
            what: "a Java class cannot replace a built-in scheme",
            advice: "remove it if the built-in scheme admits only the intended clients",
        },
    ),
    (
        &["ssl.authProvider"],
        Refused {
            kind: Unsupported,
            is_enabled_by: |value| value != "x509",
            what: "Java classes cannot be loaded; the identity is the certificate's subject",
            advice: "remove it",
        },
    ),
];

/// Each reason, followed by the indented keys that it applies to. The first match wins.
const NO_EFFECT: &str = "\
the server does not use Java NIO or Netty
    serverCnxnFactory nio.* netty.* advancedFlowControlEnabled outstandingHandshake.limit
    intBufferStartingSizeBytes
the server has no such thread pools or queues
    commitProcessor.* quorum.cnxn.threads.size learner.asyncSending
closing a socket never blocks
    leader.closeSocketAsync learner.closeSocketAsync
there are no JVM pauses to monitor
    jvm.pause.*
there is one watch manager, and it needs no cleanup
    watchManagerName watcherClean* maxInProcessingDeadWatchers bitHashCacheSize
there is no response cache
    maxResponseCacheSize maxGetChildrenResponseCacheSize
observers always write a log and snapshots
    syncEnabled
observers always connect to the leader
    observerMasterPort
SNAP is used only if the log does not reach back far enough
    snapshotSizeFactor
TCP_NODELAY is always set
    leader.nodelay follower.nodelay
snapshots always contain the last zxid
    serializeLastProcessedZxid.enabled
new sessions are throttled only by connection_throttle_tokens, fill_time and fill_count
    connection_throttle_* connectionMaxTokens connectionTokenFillTime connectionTokenFillCount
    connectionFreezeTime connectionDropIncrease connectionDropDecrease connectionDecreaseRatio
requests are throttled only by globalOutstandingLimit
    request_throttle_* request_stale_* throttled_op_wait_time requestThrottle* requestStale*
    throttledOpWaitTime
group commit fsyncs all pending writes without a delay
    flushDelay maxWriteQueuePollTime maxBatchSize
the store format is detected from the content
    ssl.keyStore.type ssl.trustStore.type ssl.quorum.keyStore.type ssl.quorum.trustStore.type
    ssl.client.keyStore.type ssl.server.trustStore.type
    ssl.quorum.client.keyStore.type ssl.quorum.server.trustStore.type
    metricsProvider.ssl.keyStore.type metricsProvider.ssl.trustStore.type
certificates always reload automatically
    client.certReload sslQuorumReloadCertFiles
there is one TLS implementation
    ssl.sslProvider ssl.quorum.sslProvider
Apache ZooKeeper ignores it too, and accepts anonymous clients; use sessionRequireClientSASLAuth
    requireClientAuthScheme
DIGEST-MD5 is allowed if passwords are configured, in which case true is rejected
    fips-mode
an idle connection does not block other handshakes
    ssl.handshakeDetectionTimeoutMillis ssl.quorum.handshakeDetectionTimeoutMillis
Kerberos tickets are renewed after half of their lifetime, without kinit
    kerberos.minReLoginTimeMs kerberos.shutdownTimeoutMs kinit
the principals of peers use the hosts of the server lines, without DNS
    kerberos.canonicalizeHostNames
it configures the Java client
    sasl.client* hostProvider.* shuffleDnsResponse
a sasl ACL entry matches only the named user
    letAnySaslUserDoX
Java classes cannot be loaded; world, auth, digest, ip, x509, sasl and ensemble are built in
    authProvider.*
the AdminServer always uses HTTP/1
    admin.httpVersion
X-Forwarded-For is ignored
    IPAuthenticationProvider.usexforwardedfor
client certificates are either required or not requested
    metricsProvider.ssl.want.client.auth
quantiles always cover the last few minutes
    metricsProvider.prometheusMetricsSummaryRotateIntervalSeconds
it tunes the Java metrics exporter
    metricsProvider.exportJvmInfo metricsProvider.maxQueueSize metricsProvider.numWorkerThreads
    metricsProvider.workerShutdownTimeoutMs
Java classes cannot be loaded; audit events go to the server log
    audit.*
requests are not traced by path or packet
    pathStats.* messageTracker.*
the oracle quorum is not supported
    oraclePath
address reachability checks are not configurable
    multiAddress.*
observer timing and buffering are not configurable
    observer.* observerMaster.*
it tunes the Java request pipeline of learners
    forward_learner_requests_to_commit_processor_disabled
    follower.skipLearnerRequestToNextProcessor
quorum connections and synchronization have no such option
    quorumCnxnTimeoutMs maxConcurrentSnapSyncs maxConcurrentDiffSyncs maxTimeToWaitForEpoch
    tcpKeepAlive leader.* leaderConnectDelayDuringRetryMs
the election port comes from the server.N line
    electionPort
";
