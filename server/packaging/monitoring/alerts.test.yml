# Each case lists all alerts that fire. Run with `promtool test rules alerts.test.yml`.
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
- name: a leader within every threshold
  interval: 1m
  input_series:
  - {series: 'up{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'uptime{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'quorum_size{job="quorate", instance="a"}', values: '3+0x10'}
  - {series: 'leader_uptime{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'synced_followers{job="quorate", instance="a"}', values: '2+0x10'}
  - {series: 'looking_count{job="quorate", instance="a"}', values: '9+0x10'}
  - {series: 'fsynctime_count{job="quorate", instance="a"}', values: '0+100x10'}
  - {series: 'fsynctime_sum{job="quorate", instance="a"}', values: '0+4000x10'}
  - {series: 'updatelatency{job="quorate", instance="a", quantile="0.99"}', values: '400+0x10'}
  - {series: 'process_open_fds{job="quorate", instance="a"}', values: '700+0x10'}
  - {series: 'process_max_fds{job="quorate", instance="a"}', values: '1000+0x10'}
  - {series: 'process_resident_memory_bytes{job="quorate", instance="a"}', values: '800+0x10'}
  - {series: 'jvm_memory_max_bytes{job="quorate", instance="a", area="heap"}', values: '1000+0x10'}
  - {series: 'disk_free_bytes{job="quorate", instance="a"}', values: '2000000000+0x10'}
  - {series: 'certificate_seconds_left{job="quorate", instance="a"}', values: '1300000+0x10'}
  - {series: 'corrupt_log_files{job="quorate", instance="a"}', values: '0+0x10'}
  - {series: 'diverged_copies{job="quorate", instance="a"}', values: '0+0x10'}
  - {series: 'foreign_servers{job="quorate", instance="a"}', values: '0+0x10'}
  - {series: 'digest_mismatches_count{job="quorate", instance="a"}', values: '0+0x10'}
  - {series: 'audit_lines_lost{job="quorate", instance="a"}', values: '7+0x10'}
  promql_expr_test:
  - expr: count by (alertname, ensemble, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: []

- name: a leader beyond every threshold
  interval: 1m
  input_series:
  - {series: 'up{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'uptime{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'quorum_size{job="quorate", instance="a"}', values: '3+0x10'}
  - {series: 'leader_uptime{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'synced_followers{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'looking_count{job="quorate", instance="a"}', values: '0+1x10'}
  - {series: 'fsynctime_count{job="quorate", instance="a"}', values: '0+100x10'}
  - {series: 'fsynctime_sum{job="quorate", instance="a"}', values: '0+6000x10'}
  - {series: 'updatelatency{job="quorate", instance="a", quantile="0.99"}', values: '600+0x10'}
  - {series: 'process_open_fds{job="quorate", instance="a"}', values: '900+0x10'}
  - {series: 'process_max_fds{job="quorate", instance="a"}', values: '1000+0x10'}
  - {series: 'process_resident_memory_bytes{job="quorate", instance="a"}', values: '950+0x10'}
  - {series: 'jvm_memory_max_bytes{job="quorate", instance="a", area="heap"}', values: '1000+0x10'}
  - {series: 'disk_free_bytes{job="quorate", instance="a"}', values: '900000000+0x10'}
  - {series: 'certificate_seconds_left{job="quorate", instance="a"}', values: '1200000+0x10'}
  - {series: 'corrupt_log_files{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'diverged_copies{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'foreign_servers{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'digest_mismatches_count{job="quorate", instance="a"}', values: '0 0 1+0x8'}
  - {series: 'audit_lines_lost{job="quorate", instance="a"}', values: '0 0 7+0x8'}
  promql_expr_test:
  - expr: count by (alertname, ensemble, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="MemberMissing", instance="a"}', value: 1}
    - {labels: '{alertname="FrequentElections", instance="a"}', value: 1}
    - {labels: '{alertname="SlowDisk", instance="a"}', value: 1}
    - {labels: '{alertname="SlowWrites", instance="a"}', value: 1}
    - {labels: '{alertname="FileDescriptorsLow", instance="a"}', value: 1}
    - {labels: '{alertname="MemoryLow", instance="a"}', value: 1}
    - {labels: '{alertname="DiskNearlyFull", instance="a"}', value: 1}
    - {labels: '{alertname="CertificateExpiring", instance="a"}', value: 1}
    - {labels: '{alertname="CorruptLog", instance="a"}', value: 1}
    - {labels: '{alertname="AuditLinesLost", instance="a"}', value: 1}
    - {labels: '{alertname="HistoryDiverged", instance="a"}', value: 1}
    - {labels: '{alertname="ForeignServer", instance="a"}', value: 1}
    - {labels: '{alertname="DigestMismatch", instance="a"}', value: 1}

- name: a standalone server needs no leader
  interval: 1m
  input_series:
  - {series: 'up{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'uptime{job="quorate", instance="a"}', values: '1+0x10'}
  promql_expr_test:
  - expr: count by (alertname, ensemble, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: []

- name: servers that restart, or approach memoryLimit
  interval: 1m
  input_series:
  - {series: 'up{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'uptime{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'process_start_time_seconds{job="quorate", instance="a"}', values: '1 2 3+0x8'}
  - {series: 'process_start_time_seconds{job="quorate", instance="b"}', values: '1 2 3 4+0x7'}
  - {series: 'tree_memory_bytes{job="quorate", instance="a"}', values: '85+0x10'}
  - {series: 'tree_memory_limit_bytes{job="quorate", instance="a"}', values: '100+0x10'}
  - {series: 'tree_memory_bytes{job="quorate", instance="b"}', values: '95+0x10'}
  - {series: 'tree_memory_limit_bytes{job="quorate", instance="b"}', values: '100+0x10'}
  - {series: 'tree_memory_bytes{job="quorate", instance="c"}', values: '100+0x10'}
  - {series: 'tree_memory_limit_bytes{job="quorate", instance="c"}', values: '100+0x10'}
  promql_expr_test:
  - expr: count by (alertname, ensemble, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="FrequentRestarts", instance="b"}', value: 1}
    - {labels: '{alertname="MemoryLow", instance="b"}', value: 1}
    - {labels: '{alertname="MemoryLow", instance="c"}', value: 1}
    - {labels: '{alertname="MemoryLimitReached", instance="c"}', value: 1}

- name: a member without a role
  interval: 1m
  input_series:
  - {series: 'up{job="quorate", instance="a"}', values: '1+0x10'}
  promql_expr_test:
  - expr: count by (alertname, ensemble, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="NoLeader"}', value: 1}
    - {labels: '{alertname="ServerNotServing", instance="a"}', value: 1}

- name: a read-only member
  interval: 1m
  input_series:
  - {series: 'up{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'uptime{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'quorum_size{job="quorate", instance="a"}', values: '3+0x10'}
  promql_expr_test:
  - expr: count by (alertname, ensemble, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="NoLeader"}', value: 1}

- name: every server is down
  interval: 1m
  input_series:
  - {series: 'up{job="quorate", instance="a"}', values: '0+0x10'}
  promql_expr_test:
  - expr: count by (alertname, ensemble, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="NoLeader"}', value: 1}
    - {labels: '{alertname="ServerDown", instance="a"}', value: 1}

- name: one follower is down
  interval: 1m
  input_series:
  - {series: 'up{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'uptime{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'quorum_size{job="quorate", instance="a"}', values: '3+0x10'}
  - {series: 'leader_uptime{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'up{job="quorate", instance="b"}', values: '0+0x10'}
  promql_expr_test:
  - expr: count by (alertname, ensemble, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="ServerDown", instance="b"}', value: 1}

- name: another job's leader hides nothing
  interval: 1m
  input_series:
  - {series: 'up{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'leader_uptime{job="other", instance="b"}', values: '1+0x10'}
  promql_expr_test:
  - expr: count by (alertname, ensemble, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="NoLeader"}', value: 1}
    - {labels: '{alertname="ServerNotServing", instance="a"}', value: 1}

- name: another ensemble's leader hides nothing
  interval: 1m
  input_series:
  - {series: 'up{job="quorate", instance="a", ensemble="one"}', values: '0+0x10'}
  - {series: 'up{job="quorate", instance="b", ensemble="two"}', values: '1+0x10'}
  - {series: 'uptime{job="quorate", instance="b", ensemble="two"}', values: '1+0x10'}
  - {series: 'quorum_size{job="quorate", instance="b", ensemble="two"}', values: '3+0x10'}
  - {series: 'leader_uptime{job="quorate", instance="b", ensemble="two"}', values: '1+0x10'}
  promql_expr_test:
  - expr: count by (alertname, ensemble, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="NoLeader", ensemble="one"}', value: 1}
    - {labels: '{alertname="ServerDown", ensemble="one", instance="a"}', value: 1}

- name: an election that has just begun
  interval: 1m
  input_series:
  - {series: 'up{job="quorate", instance="a"}', values: '1+0x10'}
  - {series: 'uptime{job="quorate", instance="a"}', values: '1+0x9 stale'}
  - {series: 'quorum_size{job="quorate", instance="a"}', values: '3+0x9 stale'}
  - {series: 'leader_uptime{job="quorate", instance="a"}', values: '1+0x9 stale'}
  promql_expr_test:
  - expr: count by (alertname, ensemble, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: []

- name: two lasting leaders, and two that overlap during a leader change
  interval: 1m
  input_series:
  - {series: 'up{job="quorate", instance="a", ensemble="one"}', values: '1+0x10'}
  - {series: 'uptime{job="quorate", instance="a", ensemble="one"}', values: '1+0x10'}
  - {series: 'leader_uptime{job="quorate", instance="a", ensemble="one"}', values: '1+0x10'}
  - {series: 'leader_uptime{job="quorate", instance="b", ensemble="one"}', values: '1+0x10'}
  - {series: 'leader_uptime{job="quorate", instance="c", ensemble="two"}', values: '1+0x10'}
  - {series: 'leader_uptime{job="quorate", instance="d", ensemble="two"}', values: '_x10 1'}
  promql_expr_test:
  - expr: count by (alertname, ensemble, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="MultipleLeaders", ensemble="one"}', value: 1}

- name: the job is missing
  interval: 1m
  input_series:
  - {series: 'up{job="other", instance="b"}', values: '1+0x10'}
  promql_expr_test:
  - expr: count by (alertname, ensemble, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="NoTargets"}', value: 1}
