# Prometheus alert rules for a scrape job named `quorate`. If the job covers several ensembles, give
# the targets of each its own `ensemble` label. Test changes with `promtool test rules alerts.test.yml`.
groups:
- name: quorate
  rules:
  - alert: NoLeader
    expr: |
      count by (job, ensemble) (up{job="quorate"})
      unless on (job, ensemble)
      (leader_uptime{job="quorate"} or (uptime{job="quorate"} unless quorum_size{job="quorate"}))
    for: 30s
    labels:
      severity: critical
    annotations:
      summary: The ensemble has no leader, so writes fail.
      description: Run `quorate-cli doctor`. A majority of the voters must be running and connected.
  - alert: MultipleLeaders
    expr: count by (job, ensemble) (leader_uptime{job="quorate"}) > 1
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: The ensemble has more than one leader, so its data diverges.
      description: Run `quorate-cli doctor`. Back up each leader, and stop the servers that have the wrong data.
  - alert: NoTargets
    expr: absent(up{job="quorate"})
    for: 5m
    labels:
      severity: critical
    annotations:
      summary: Prometheus scrapes no server, so no other alert can fire.
      description: Check the scrape job named quorate.
  - alert: ServerDown
    expr: up{job="quorate"} == 0
    for: 1m
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }} does not respond to scrapes."
      description: Check the process and its log.
  - alert: ServerNotServing
    expr: up{job="quorate"} == 1 unless on (job, instance) uptime{job="quorate"}
    for: 1m
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }} is running but not serving clients."
      description: Its /health/ready endpoint gives the reason.
  - alert: MemberMissing
    expr: synced_followers{job="quorate"} < quorum_size{job="quorate"} - 1
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: A voter is not synchronized with the leader {{ $labels.instance }}.
      description: The ensemble tolerates fewer failures. Run `quorate-cli doctor`.
  - alert: FrequentElections
    expr: increase(looking_count{job="quorate"}[15m]) > 3
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }} entered more than three elections in 15 minutes."
      description: Check the network, CPU and disks of the members.
  - alert: FrequentRestarts
    expr: changes(process_start_time_seconds{job="quorate"}[15m]) > 2
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }} restarted more than twice in 15 minutes."
      description: Check its log, and the system log for the OOM killer.
  - alert: SlowDisk
    expr: rate(fsynctime_sum{job="quorate"}[5m]) / rate(fsynctime_count{job="quorate"}[5m]) > 50
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: An fsync on {{ $labels.instance }} takes more than 50 ms on average.
      description: Put dataLogDir on a faster or dedicated disk.
  - alert: SlowWrites
    expr: updatelatency{job="quorate", quantile="0.99"} > 500
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: More than 1 % of the writes on {{ $labels.instance }} take over 500 ms.
      description: Run `quorate-cli top` to find the cause.
  - alert: FileDescriptorsLow
    expr: process_open_fds{job="quorate"} / process_max_fds{job="quorate"} > 0.8
    for: 1m
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }} uses more than 80 % of its file descriptors."
      description: Raise the limit of open files, or reduce the connections.
  - alert: MemoryLow
    expr: |
      process_resident_memory_bytes{job="quorate"}
      / on (job, instance) (jvm_memory_max_bytes{job="quorate"} > 0) > 0.9
      or on (job, instance) tree_memory_bytes{job="quorate"} / tree_memory_limit_bytes{job="quorate"} > 0.9
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }} uses more than 90 % of its memory or of its memoryLimit."
      description: Delete znodes or add memory. Set memoryLimit to reject writes before memory runs out.
  - alert: MemoryLimitReached
    expr: tree_memory_bytes{job="quorate"} >= tree_memory_limit_bytes{job="quorate"}
    labels:
      severity: critical
    annotations:
      summary: "{{ $labels.instance }} has reached its memoryLimit, so writes that add data fail."
      description: Delete znodes, or raise memoryLimit on all servers.
  - alert: DiskNearlyFull
    expr: disk_free_bytes{job="quorate"} < 1e9
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: "{{ $labels.instance }} has less than 1 GB of free disk space."
      description: Enable autopurge, or enlarge the disk.
  - alert: CertificateExpiring
    expr: certificate_seconds_left{job="quorate"} < 14 * 86400
    labels:
      severity: warning
    annotations:
      summary: A certificate of {{ $labels.instance }} expires within 14 days.
      description: Replace the files; the server reloads them.
  - alert: CorruptLog
    expr: corrupt_log_files{job="quorate"} > 0
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }} has found a corrupt transaction log."
      description: Its log names the file. Run `quorate-cli doctor`.
  - alert: AuditLinesLost
    expr: increase(audit_lines_lost{job="quorate"}[1h]) > 0
    labels:
      severity: warning
    annotations:
      summary: "{{ $labels.instance }} has dropped audit lines in the last hour."
      description: Its log destination is blocked or too slow.
  - alert: HistoryDiverged
    expr: diverged_copies{job="quorate"} > 0
    labels:
      severity: critical
    annotations:
      summary: "{{ $labels.instance }} had committed data that its leader lacked."
      description: It kept a copy in the directory `replaced`. Run `quorate-cli doctor`.
  - alert: ForeignServer
    expr: foreign_servers{job="quorate"} > 0
    labels:
      severity: warning
    annotations:
      summary: A server of another ensemble contacts {{ $labels.instance }}.
      description: Its log has the address and both ensemble ids. Run `quorate-cli doctor`.
  - alert: DigestMismatch
    expr: increase(digest_mismatches_count{job="quorate"}[1h]) > 0
    labels:
      severity: critical
    annotations:
      summary: The tree of {{ $labels.instance }} differs from the leader's.
      description: Run `quorate-cli doctor` to compare the members.
