# Run with `promtool test rules alerts.test.yml`. Each instance is named after its situation, and each test lists all
# instances for which any alert fires. The operators' story fires every alert on real hosts as well.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a replica that is down or keeps crashing
    interval: 1m
    input_series:
      - { series: 'up{instance="down",job="quorate"}', values: 1 1 0x60 }
      - { series: 'up{instance="one-missed-scrape",job="quorate"}', values: 1x5 0 1x60 }
      - { series: 'up{instance="crashes-until-10m"}', values: 1x60 }
      - { series: 'up{instance="crashes-every-12m"}', values: 1x60 }
      - { series: 'up{instance="upgraded-and-rolled-back"}', values: 1x60 }
      - { series: 'quorate_start_time_seconds{instance="crashes-until-10m"}', values: 0+1x10 10x50 }
      - { series: 'quorate_start_time_seconds{instance="crashes-every-12m"}', values: 0x11 1x11 2x11 3x11 4x12 }
      - { series: 'quorate_start_time_seconds{instance="upgraded-and-rolled-back"}', values: 0+1x10 10x50 }
      - { series: 'quorate_start_after_crash_time_seconds{instance="crashes-until-10m"}', values: 0+1x10 10x50 }
      - { series: 'quorate_start_after_crash_time_seconds{instance="crashes-every-12m"}', values: 0x11 1x11 2x11 3x11 4x12 }
      - { series: 'quorate_start_after_crash_time_seconds{instance="upgraded-and-rolled-back"}', values: 0 1 0 3 0x60 }
    promql_expr_test:
      - expr: &firing count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuorateReplicaDown",severity="critical",instance="down"}', value: 1 }
          - { labels: '{alertname="QuorateReplicaDown",severity="critical",instance="crashes-until-10m"}', value: 1 }
      - expr: *firing
        eval_time: 55m
        exp_samples:
          - { labels: '{alertname="QuorateReplicaDown",severity="critical",instance="down"}', value: 1 }
          - { labels: '{alertname="QuorateReplicaDown",severity="critical",instance="crashes-every-12m"}', value: 1 }
  - name: a replica that is not ready blames no peer
    interval: 1m
    input_series:
      - { series: 'quorate_is_ready{instance="full-disk"}', values: 0x30 }
      - { series: 'quorate_peer_connected{instance="full-disk",name="bolt"}', values: 0x30 }
      - { series: 'quorate_is_ready{instance="sees-outage"}', values: 1x30 }
      - { series: 'quorate_peer_connected{instance="sees-outage",name="cora"}', values: 0x30 }
      - { series: 'quorate_peer_connected{instance="sees-outage",name="bolt"}', values: 1x30 }
      - { series: 'quorate_peer_connected{instance="sees-outage",name="dune"}', values: 1x30 }
      - { series: 'quorate_peer_connected{instance="sees-two-outages",name="bolt"}', values: 1x30 }
      - { series: 'quorate_peer_connected{instance="sees-two-outages",name="cora"}', values: 0x30 }
      - { series: 'quorate_peer_connected{instance="sees-two-outages",name="dune"}', values: 0x30 }
      - { series: 'quorate_is_ready{instance="hiccup"}', values: 1x19 0 1x10 }
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuorateReplicaNotReady",severity="critical",instance="full-disk"}', value: 1 }
          - { labels: '{alertname="QuoratePeerMissing",severity="warning",instance="sees-outage"}', value: 1 }
          - { labels: '{alertname="QuoratePeerMissing",severity="warning",instance="sees-two-outages"}', value: 2 }
  - name: what the health check sees
    interval: 1m
    input_series:
      - { series: 'quorate_cluster_failures_tolerated{instance="no-spare"}', values: 0x30 }
      - { series: 'quorate_cluster_is_healthy{instance="no-spare"}', values: 0x30 }
      - { series: 'quorate_cluster_failures_tolerated{instance="one-of-seven-down"}', values: 1x30 }
      - { series: 'quorate_cluster_is_healthy{instance="one-of-seven-down"}', values: 0x30 }
      - { series: 'quorate_cluster_failures_tolerated{instance="restart"}', values: 1x15 0x5 1x10 }
      - { series: 'quorate_cluster_is_healthy{instance="restart"}', values: 1x15 0x5 1x10 }
      - { series: 'up{instance="check-down",job="quorate-monitor"}', values: 0x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuorateNoReplicaToSpare",severity="critical",instance="no-spare"}', value: 1 }
          - { labels: '{alertname="QuorateHealthCheckFails",severity="warning",instance="one-of-seven-down"}', value: 1 }
          - { labels: '{alertname="QuorateHealthCheckFails",severity="warning",instance="check-down"}', value: 1 }
  - name: a slow cluster
    interval: 1m
    input_series:
      - { series: 'quorate_long_waits_total{instance="long-waits"}', values: 0x3 0+5x30 }
      - { series: 'quorate_long_waits_total{instance="one-long-wait"}', values: 0x8 9x30 }
      - { series: 'quorate_view_changes_requested_total{instance="timeouts",cause="deadline"}', values: 0x9 1+1x30 }
      - { series: 'quorate_view_changes_requested_total{instance="one-timeout",cause="deadline"}', values: 0 1x30 }
      - { series: 'quorate_view_changes_requested_total{instance="hand-overs",cause="end_of_term"}', values: 0+1x30 }
      - { series: 'quorate_execution_lag{instance="behind"}', values: 0x9 1001x30 }
      - { series: 'quorate_execution_lag{instance="nearly-behind"}', values: 1000x30 }
      - { series: 'quorate_execution_lag{instance="caught-up"}', values: 0x12 5000 0x5 5000 0x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuorateSlowCluster",severity="warning",instance="long-waits"}', value: 1 }
          - { labels: '{alertname="QuorateSlowCluster",severity="warning",instance="timeouts"}', value: 1 }
          - { labels: '{alertname="QuorateSlowCluster",severity="warning",instance="behind"}', value: 1 }
  - name: a wrong clock
    interval: 1m
    input_series:
      - { series: 'quorate_clock_seconds{instance="3s-behind"}', values: -3+60x30 }
      - { series: 'quorate_time_tolerance_seconds{instance="3s-behind"}', values: 10x30 }
      - { series: 'quorate_clock_seconds{instance="2s-ahead"}', values: 2+60x30 }
      - { series: 'quorate_time_tolerance_seconds{instance="2s-ahead"}', values: 10x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuorateClockSkew",severity="warning",instance="3s-behind"}', value: 1 }
  - name: changes that wait
    interval: 1m
    input_series:
      - { series: 'quorate_change_in_progress{instance="stuck"}', values: 1x30 }
      - { series: 'quorate_change_in_progress{instance="recent"}', values: 0x9 1x20 }
      - { series: 'quorate_proposal_waiting{instance="overlooked"}', values: 1x30 }
      - { series: 'quorate_proposal_waiting{instance="answered"}', values: 1x10 stale }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuorateChangeUnfinished",severity="warning",instance="stuck"}', value: 1 }
          - { labels: '{alertname="QuorateProposalWaiting",severity="warning",instance="overlooked"}', value: 1 }
  - name: a store or a quota that fills up
    interval: 1m
    input_series:
      - { series: 'quorate_service{instance="store-91",name="data_bytes"}', values: 91x30 }
      - { series: 'quorate_data_limit_bytes{instance="store-91"}', values: 100x30 }
      - { series: 'quorate_service{instance="store-90",name="data_bytes"}', values: 90x30 }
      - { series: 'quorate_service{instance="store-90",name="revision"}', values: 500x30 }
      - { series: 'quorate_data_limit_bytes{instance="store-90"}', values: 100x30 }
      - { series: 'quorate_party_bytes{instance="quota-92"}', values: 23x30 }
      - { series: 'quorate_party_limit_bytes{instance="quota-92"}', values: 25x30 }
      - { series: 'quorate_party_bytes{instance="quota-88"}', values: 22x30 }
      - { series: 'quorate_party_limit_bytes{instance="quota-88"}', values: 25x30 }
      - { series: 'quorate_is_data_full{instance="full"}', values: 0 1x30 }
      - { series: 'quorate_disk_free_bytes{instance="small-disk"}', values: 1e9x30 }
      - { series: 'quorate_disk_free_bytes{instance="large-disk"}', values: 2e9x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuorateOutOfSpace",severity="warning",instance="store-91"}', value: 1 }
          - { labels: '{alertname="QuorateOutOfSpace",severity="warning",instance="quota-92"}', value: 1 }
          - { labels: '{alertname="QuorateOutOfSpace",severity="critical",instance="full"}', value: 1 }
          - { labels: '{alertname="QuorateDiskNearlyFull",severity="warning",instance="small-disk"}', value: 1 }
  - name: damaged files
    interval: 1m
    input_series:
      - { series: 'quorate_disk_unrepaired{instance="unrepaired"}', values: 0x39 1x80 }
      - { series: 'quorate_disk_unrepaired{instance="brief"}', values: 1x5 0x120 }
      - { series: 'quorate_disk_repairs_total{instance="repaired"}', values: 0x39 1x80 }
      - { series: 'quorate_disk_repairs_total{instance="repaired-at-start"}', values: _x45 1x80 }
      - { series: 'quorate_start_time_seconds{instance="repaired-at-start"}', values: _x45 2700x80 }
      - { series: 'quorate_disk_archive_gaps{instance="gap-and-restart"}', values: 0x39 1x39 0x4 1x40 }
      - { series: 'quorate_disk_archive_gaps{instance="second-gap"}', values: 0x39 1x59 2x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="QuorateDiskDamage",severity="critical",instance="unrepaired"}', value: 1 }
          - { labels: '{alertname="QuorateDiskDamage",severity="warning",instance="repaired"}', value: 1 }
          - { labels: '{alertname="QuorateDiskDamage",severity="warning",instance="repaired-at-start"}', value: 1 }
          - { labels: '{alertname="QuorateDiskDamage",severity="warning",instance="gap-and-restart"}', value: 1 }
          - { labels: '{alertname="QuorateDiskDamage",severity="warning",instance="second-gap"}', value: 1 }
      - expr: *firing
        eval_time: 110m
        exp_samples:
          - { labels: '{alertname="QuorateDiskDamage",severity="critical",instance="unrepaired"}', value: 1 }
          - { labels: '{alertname="QuorateDiskDamage",severity="warning",instance="second-gap"}', value: 1 }
  - name: files that are no longer checked
    interval: 5m
    input_series:
      - { series: 'quorate_disk_scrubs_total{instance="stuck"}', values: 3x400 }
      - { series: 'quorate_disk_scrubs_total{instance="working"}', values: 0+1x400 }
    promql_expr_test:
      - expr: *firing
        eval_time: 26h
        exp_samples:
          - { labels: '{alertname="QuorateDiskDamage",severity="warning",instance="stuck"}', value: 1 }
  - name: a faulty replica
    interval: 1m
    input_series:
      - { series: 'quorate_evidence_against{instance="evidence"}', values: _ 1x30 }
      - { series: 'quorate_evidence_against{instance="dismissed"}', values: 1x10 stale }
      - { series: 'quorate_gateway_wrong_answers_total{instance="lie-to-gateway"}', values: _x15 1x15 }
      - { series: 'quorate_ledger_wrong_answers_total{instance="lie-to-ledger"}', values: _x15 1x15 }
      - { series: 'quorate_snapshot_wrong_answers_total{instance="lie-to-snapshot"}', values: _x15 1x15 }
      - { series: 'quorate_gateway_wrong_answers_total{instance="no-lie"}', values: 0x30 }
      - { series: 'quorate_gateway_replica_offences_total{instance="abuse-of-gateway"}', values: 0x15 1+1x15 }
      - { series: 'quorate_ledger_replica_offences_total{instance="abuse-of-ledger"}', values: 0x15 1+1x15 }
      - { series: 'quorate_snapshot_replica_offences_total{instance="abuse-of-snapshot"}', values: 0x15 1+1x15 }
      - { series: 'quorate_gateway_replica_offences_total{instance="one-offence"}', values: 0x15 1x15 }
      - { series: 'quorate_rejected_messages_total{instance="hostile-message",kind="hostile"}', values: _x15 1x15 }
      - { series: 'quorate_rejected_messages_total{instance="old-message",kind="hostile"}', values: 1x30 }
      - { series: 'quorate_rejected_messages_total{instance="normal-messages",kind="normal"}', values: 0+5x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="QuorateFaultyReplica",severity="critical",instance="evidence"}', value: 1 }
          - { labels: '{alertname="QuorateFaultyReplica",severity="critical",instance="lie-to-gateway"}', value: 1 }
          - { labels: '{alertname="QuorateFaultyReplica",severity="critical",instance="lie-to-ledger"}', value: 1 }
          - { labels: '{alertname="QuorateFaultyReplica",severity="critical",instance="lie-to-snapshot"}', value: 1 }
          - { labels: '{alertname="QuorateFaultyReplica",severity="critical",instance="abuse-of-gateway"}', value: 1 }
          - { labels: '{alertname="QuorateFaultyReplica",severity="critical",instance="abuse-of-ledger"}', value: 1 }
          - { labels: '{alertname="QuorateFaultyReplica",severity="critical",instance="abuse-of-snapshot"}', value: 1 }
          - { labels: '{alertname="QuorateFaultyReplica",severity="warning",instance="hostile-message"}', value: 1 }
  - name: wrong states and copied keys
    interval: 1m
    input_series:
      - { series: 'quorate_has_diverged{instance="diverged"}', values: 1x30 }
      - { series: 'quorate_is_split{instance="split"}', values: 1x30 }
      - { series: 'quorate_is_split{instance="split-ended"}', values: 1x10 0x20 }
      - { series: 'quorate_is_impersonated{instance="impersonated"}', values: 1x30 }
      - { series: 'quorate_peers_with_shared_key{instance="sees-two-peers"}', values: 1x30 }
      - { series: 'quorate_peers_with_shared_key{instance="sees-one-peer"}', values: 0x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuorateDivergedReplica",severity="critical",instance="diverged"}', value: 1 }
          - { labels: '{alertname="QuorateSplitCluster",severity="critical",instance="split"}', value: 1 }
          - { labels: '{alertname="QuorateImpersonatedReplica",severity="critical",instance="impersonated"}', value: 1 }
          - { labels: '{alertname="QuorateImpersonatedReplica",severity="critical",instance="sees-two-peers"}', value: 1 }
  - name: a gateway that cannot serve
    interval: 1m
    input_series:
      - { series: 'up{instance="down",job="quorate-gateway"}', values: 1 0x30 }
      - { series: 'up{instance="unused-port",job="quorate-gateway"}', values: 0x30 }
      - { series: 'quorate_gateway_has_quorum{instance="cut-off"}', values: 0x30 }
      - { series: 'quorate_gateway_watches_stalled{instance="stalled"}', values: 1x30 }
      - { series: 'quorate_gateway_has_quorum{instance="working"}', values: 1x30 }
      - { series: 'quorate_gateway_watches_stalled{instance="working"}', values: 0x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuorateGatewayCannotServe",severity="critical",instance="down"}', value: 1 }
          - { labels: '{alertname="QuorateGatewayCannotServe",severity="critical",instance="cut-off"}', value: 1 }
          - { labels: '{alertname="QuorateGatewayCannotServe",severity="critical",instance="stalled"}', value: 1 }
  - name: backups that fall behind
    interval: 1m
    input_series:
      - { series: 'up{instance="follower-down",job="quorate-ledger"}', values: 0x130 }
      - { series: 'up{instance="snapshots-down",job="quorate-snapshots"}', values: 0x130 }
      - { series: 'quorate_ledger_time_seconds{instance="old-ledger"}', values: 0x130 }
      - { series: 'quorate_ledger_time_seconds{instance="current-ledger"}', values: 0+60x130 }
      - { series: 'quorate_snapshot_time_seconds{instance="old-snapshot"}', values: 0x130 }
      - { series: 'quorate_snapshot_interval_seconds{instance="old-snapshot"}', values: 3600x130 }
      - { series: 'quorate_snapshot_time_seconds{instance="current-snapshot"}', values: 0x70 3600x60 }
      - { series: 'quorate_snapshot_interval_seconds{instance="current-snapshot"}', values: 3600x130 }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 125m
        exp_samples:
          - { labels: '{alertname="QuorateBackupBehind",severity="warning",instance="follower-down"}', value: 1 }
          - { labels: '{alertname="QuorateBackupBehind",severity="warning",instance="snapshots-down"}', value: 1 }
          - { labels: '{alertname="QuorateBackupBehind",severity="warning",instance="old-ledger"}', value: 1 }
          - { labels: '{alertname="QuorateBackupBehind",severity="warning",instance="old-snapshot"}', value: 1 }
