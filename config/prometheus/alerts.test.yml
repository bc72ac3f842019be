# Run with `promtool test rules alerts.test.yml`. In each test, the alert must fire for "bad", and not for "good".
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="quorate",instance="bad"}', values: 1 1 0x30 }
      - { series: 'up{job="quorate",instance="good"}', values: 1x5 0 1x30 }
    alert_rule_test:
      - { alertname: QuorateReplicaDown, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateReplicaDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: bad }
            exp_annotations:
              summary: Replica bad does not answer.
              runbook_url: docs/guides/runbooks.md#replica-down
  - interval: 1m
    input_series:
      - { series: 'quorate_is_voting{job="quorate",instance="bad"}', values: 0x30 }
      - { series: 'quorate_is_voting{job="quorate",instance="good"}', values: 0 0 1x30 }
    alert_rule_test:
      - { alertname: QuorateReplicaNotVoting, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateReplicaNotVoting
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: bad }
            exp_annotations:
              summary: Replica bad runs, but does not vote.
              runbook_url: docs/guides/runbooks.md#replica-down
  - interval: 1m
    input_series:
      - { series: 'quorate_peer_connected{job="quorate",instance="ours",peer="1",name="bolt"}', values: 1x30 }
      - { series: 'quorate_peer_connected{job="quorate",instance="ours",peer="2",name="cora"}', values: 0x30 }
    alert_rule_test:
      - { alertname: QuoratePeerMissing, eval_time: 0m, exp_alerts: [] }
      - alertname: QuoratePeerMissing
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: ours, peer: "2", name: cora }
            exp_annotations:
              summary: The replica of cora is not connected to ours.
              runbook_url: docs/guides/runbooks.md#replica-down
  - interval: 1m
    input_series:
      - { series: 'quorate_is_ready{job="quorate",instance="bad"}', values: 0x30 }
      - { series: 'quorate_is_ready{job="quorate",instance="good"}', values: 1x9 0 1x20 }
    alert_rule_test:
      - { alertname: QuorateNoProgress, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateNoProgress
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: bad }
            exp_annotations:
              summary: Replica bad does not serve clients.
              runbook_url: docs/guides/runbooks.md#no-progress
  - interval: 1m
    input_series:
      - { series: 'quorate_execution_lag{job="quorate",instance="bad"}', values: 1001x30 }
      - { series: 'quorate_execution_lag{job="quorate",instance="good"}', values: 1000x30 }
    alert_rule_test:
      - { alertname: QuorateReplicaBehind, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateReplicaBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: bad }
            exp_annotations:
              summary: Replica bad is more than 1000 batches behind.
              runbook_url: docs/guides/runbooks.md#replica-behind
  - interval: 1m
    input_series:
      - { series: 'quorate_view_changes_requested_total{job="quorate",instance="bad",cause="deadline"}', values: 0+1x30 }
      - { series: 'quorate_view_changes_requested_total{job="quorate",instance="good",cause="deadline"}', values: 0 1x30 }
      - { series: 'quorate_view_changes_requested_total{job="quorate",instance="bad",cause="end_of_term"}', values: 0x30 }
      - { series: 'quorate_view_changes_requested_total{job="quorate",instance="good",cause="end_of_term"}', values: 0+1x30 }
    alert_rule_test:
      - alertname: QuorateFrequentViewChanges
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: bad }
            exp_annotations:
              summary: Timeouts at bad keep replacing the primary.
              runbook_url: docs/guides/runbooks.md#frequent-view-changes
  - interval: 1m
    input_series:
      - { series: 'quorate_longest_wait_seconds{job="quorate",instance="bad",primary="3",party="acme"}', values: 3.6x30 }
      - { series: 'quorate_longest_wait_seconds{job="quorate",instance="bad",primary="2",party="acme"}', values: 1x30 }
      - { series: 'quorate_view_change_timeout_seconds{job="quorate",instance="bad"}', values: 1x30 }
    alert_rule_test:
      - { alertname: QuorateLongWaits, eval_time: 10m, exp_alerts: [] }
      - alertname: QuorateLongWaits
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: bad }
            exp_annotations:
              summary: Requests keep waiting long at bad.
              runbook_url: docs/guides/runbooks.md#long-waits
  - interval: 1m
    input_series:
      - { series: 'quorate_clock_seconds{job="quorate",instance="bad"}', values: -3+60x30 }
      - { series: 'quorate_clock_seconds{job="quorate",instance="good"}', values: 2+60x30 }
      - { series: 'quorate_time_tolerance_seconds{job="quorate",instance="bad"}', values: 10x30 }
      - { series: 'quorate_time_tolerance_seconds{job="quorate",instance="good"}', values: 10x30 }
    alert_rule_test:
      - { alertname: QuorateClockSkew, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateClockSkew
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: bad }
            exp_annotations:
              summary: The clock of bad differs from that of Prometheus.
              runbook_url: docs/guides/runbooks.md#clock-skew
  - interval: 1m
    input_series:
      - { series: 'quorate_change_in_progress{job="quorate",instance="bad"}', values: 1x30 }
      - { series: 'quorate_change_in_progress{job="quorate",instance="good"}', values: 0x9 1x20 }
    alert_rule_test:
      - { alertname: QuorateChangeUnfinished, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateChangeUnfinished
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: bad }
            exp_annotations:
              summary: A change of the members or parameters is stuck at bad.
              runbook_url: docs/guides/runbooks.md#unfinished-change
  - interval: 1m
    input_series:
      - { series: 'quorate_service{job="quorate",instance="bad",name="data_bytes"}', values: 91x30 }
      - { series: 'quorate_service{job="quorate",instance="good",name="data_bytes"}', values: 90x30 }
      - { series: 'quorate_service{job="quorate",instance="bad",name="revision"}', values: 500x30 }
      - { series: 'quorate_service{job="quorate",instance="good",name="revision"}', values: 500x30 }
      - { series: 'quorate_data_limit_bytes{job="quorate",instance="bad"}', values: 100x30 }
      - { series: 'quorate_data_limit_bytes{job="quorate",instance="good"}', values: 100x30 }
    alert_rule_test:
      - { alertname: QuorateStoreNearlyFull, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateStoreNearlyFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: bad }
            exp_annotations:
              summary: The data at bad is above 90% of data_bytes.
              runbook_url: docs/guides/runbooks.md#full-store
  - interval: 1m
    input_series:
      - { series: 'quorate_is_data_full{job="quorate",instance="bad"}', values: 1x30 }
      - { series: 'quorate_is_data_full{job="quorate",instance="good"}', values: 0x30 }
    alert_rule_test:
      - alertname: QuorateStoreFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: bad }
            exp_annotations:
              summary: The store at bad refuses writes.
              runbook_url: docs/guides/runbooks.md#full-store
  - interval: 1m
    input_series:
      - { series: 'quorate_disk_free_bytes{job="quorate",instance="bad"}', values: 1000000000x30 }
      - { series: 'quorate_disk_free_bytes{job="quorate",instance="good"}', values: 2000000000x30 }
    alert_rule_test:
      - { alertname: QuorateDiskNearlyFull, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateDiskNearlyFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: bad }
            exp_annotations:
              summary: Replica bad has less than 1 GiB of free disk space.
              runbook_url: docs/guides/runbooks.md#full-or-read-only-disk
  - interval: 1m
    input_series:
      - { series: 'quorate_is_running{job="quorate",instance="bad"}', values: 1x30 }
      - { series: 'quorate_is_running{job="quorate",instance="good"}', values: 1x30 }
      - { series: 'quorate_can_write_checkpoints{job="quorate",instance="bad"}', values: 0x30 }
      - { series: 'quorate_can_write_checkpoints{job="quorate",instance="good"}', values: 1x30 }
    alert_rule_test:
      - { alertname: QuorateDiskUnwritable, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateDiskUnwritable
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: bad }
            exp_annotations:
              summary: Replica bad cannot write to its disk.
              runbook_url: docs/guides/runbooks.md#full-or-read-only-disk
  - interval: 1m
    input_series:
      - { series: 'quorate_evidence_against{job="quorate",instance="bad",accused="replica 1 (bolt)"}', values: _ 1x30 }
      - { series: 'quorate_evidence_against{job="quorate",instance="good",accused="replica 1 (bolt)"}', values: 1x10 stale }
    alert_rule_test:
      - alertname: QuorateFaultyReplica
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: bad, accused: replica 1 (bolt) }
            exp_annotations:
              summary: bad has proof that replica 1 (bolt) signed conflicting messages.
              runbook_url: docs/guides/runbooks.md#faulty-replica
  - interval: 1m
    input_series:
      - { series: 'quorate_rejected_messages_total{job="quorate",instance="bad",kind="hostile",from="replica 1 (bolt)"}', values: _x15 1x15 }
      - { series: 'quorate_rejected_messages_total{job="quorate",instance="good",kind="hostile"}', values: 1x30 }
      - { series: 'quorate_rejected_messages_total{job="quorate",instance="bad",kind="normal"}', values: 0+5x30 }
      - { series: 'quorate_rejected_messages_total{job="quorate",instance="good",kind="normal"}', values: 0+5x30 }
    alert_rule_test:
      - alertname: QuorateHostileMessages
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: bad, kind: hostile, from: replica 1 (bolt) }
            exp_annotations:
              summary: bad has rejected messages from replica 1 (bolt) that no correct sender creates.
              runbook_url: docs/guides/runbooks.md#faulty-replica
  - interval: 1m
    input_series:
      - { series: 'quorate_is_impersonated{job="quorate",instance="bad"}', values: 1x30 }
      - { series: 'quorate_is_impersonated{job="quorate",instance="good"}', values: 0x30 }
    alert_rule_test:
      - alertname: QuorateImpersonatedReplica
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: bad }
            exp_annotations:
              summary: Someone else has announced a voting key in the name of bad.
              runbook_url: docs/guides/runbooks.md#impersonated-replica
  - interval: 1m
    input_series:
      - { series: 'quorate_peers_with_shared_key{job="quorate",instance="bad"}', values: 1x30 }
      - { series: 'quorate_peers_with_shared_key{job="quorate",instance="good"}', values: 0x30 }
    alert_rule_test:
      - alertname: QuorateSharedKey
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: bad }
            exp_annotations:
              summary: bad sees two processes with the TLS key of one peer.
              runbook_url: docs/guides/runbooks.md#impersonated-replica
  - interval: 1m
    input_series:
      - { series: 'quorate_has_diverged{job="quorate",instance="bad"}', values: 1x30 }
      - { series: 'quorate_has_diverged{job="quorate",instance="good"}', values: 0x30 }
    alert_rule_test:
      - alertname: QuorateDivergedReplica
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: bad }
            exp_annotations:
              summary: The state of bad has differed from the certified one.
              runbook_url: docs/guides/runbooks.md#diverged-replica
  - interval: 1m
    input_series:
      - { series: 'quorate_is_split{job="quorate",instance="bad"}', values: 1x30 }
      - { series: 'quorate_is_split{job="quorate",instance="good"}', values: 1x10 0x20 }
    alert_rule_test:
      - alertname: QuorateSplitCluster
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: bad }
            exp_annotations:
              summary: bad sees replicas with different states, and none has a quorum. 'quorate status' lists them.
              runbook_url: docs/guides/runbooks.md#split-cluster
  - interval: 1m
    input_series:
      - { series: 'quorate_gateway_wrong_answers_total{job="quorate-gateway",instance="bad",name="cora"}', values: _x15 1x15 }
      - { series: 'quorate_gateway_wrong_answers_total{job="quorate-gateway",instance="good",name="cora"}', values: 0x30 }
      - { series: 'quorate_ledger_wrong_answers_total{job="quorate-ledger",instance="follower",name="bolt"}', values: 5x30 }
      - { series: 'quorate_snapshot_wrong_answers_total{job="quorate-snapshots",instance="backups",name="dune"}', values: 1x30 }
    alert_rule_test:
      - alertname: QuorateWrongAnswers
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate-gateway, instance: bad, name: cora }
            exp_annotations:
              summary: Replica cora has contradicted answers that bad accepted.
              runbook_url: docs/guides/runbooks.md#wrong-answers
          - exp_labels: { severity: critical, job: quorate-ledger, instance: follower, name: bolt }
            exp_annotations:
              summary: Replica bolt has contradicted answers that follower accepted.
              runbook_url: docs/guides/runbooks.md#wrong-answers
          - exp_labels: { severity: critical, job: quorate-snapshots, instance: backups, name: dune }
            exp_annotations:
              summary: Replica dune has contradicted answers that backups accepted.
              runbook_url: docs/guides/runbooks.md#wrong-answers
  - interval: 1m
    input_series:
      - { series: 'quorate_gateway_replica_offences_total{job="quorate-gateway",instance="bad",name="cora",cause="flood"}', values: 0x15 1+1x15 }
      - { series: 'quorate_gateway_replica_offences_total{job="quorate-gateway",instance="good",name="cora",cause="oversized"}', values: 0x15 1x15 }
    alert_rule_test:
      - alertname: QuorateReplicaSuspended
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate-gateway, instance: bad, name: cora, cause: flood }
            exp_annotations:
              summary: "bad keeps disconnecting replica cora: flood."
              runbook_url: docs/guides/runbooks.md#suspended-replica
  - interval: 1m
    input_series:
      - { series: 'up{job="quorate-gateway",instance="bad"}', values: 0x30 }
      - { series: 'up{job="quorate-gateway",instance="good"}', values: 1x30 }
    alert_rule_test:
      - { alertname: QuorateGatewayDown, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateGatewayDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate-gateway, instance: bad }
            exp_annotations:
              summary: The gateway bad does not answer.
              runbook_url: docs/guides/runbooks.md#gateway-down
  - interval: 1m
    input_series:
      - { series: 'quorate_gateway_has_quorum{job="quorate-gateway",instance="cut-off"}', values: 0x30 }
      - { series: 'quorate_gateway_has_quorum{job="quorate-gateway",instance="good"}', values: 1x30 }
      - { series: 'quorate_gateway_watches_stalled{job="quorate-gateway",instance="stalled"}', values: 1x30 }
      - { series: 'quorate_gateway_watches_stalled{job="quorate-gateway",instance="good"}', values: 0x30 }
    alert_rule_test:
      - { alertname: QuorateGatewayCannotServe, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateGatewayCannotServe
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate-gateway, instance: cut-off }
            exp_annotations:
              summary: The gateway cut-off has no quorum, or its watches have stalled.
              runbook_url: docs/guides/runbooks.md#gateway-cannot-serve
          - exp_labels: { severity: critical, job: quorate-gateway, instance: stalled }
            exp_annotations:
              summary: The gateway stalled has no quorum, or its watches have stalled.
              runbook_url: docs/guides/runbooks.md#gateway-cannot-serve
  - interval: 1m
    input_series:
      - { series: 'quorate_ledger_time_seconds{job="quorate-ledger",instance="bad"}', values: 0x30 }
      - { series: 'quorate_ledger_time_seconds{job="quorate-ledger",instance="good"}', values: 0+60x30 }
      - { series: 'up{job="quorate-ledger",instance="down"}', values: 0x30 }
      - { series: 'up{job="quorate-ledger",instance="good"}', values: 1x30 }
    alert_rule_test:
      - { alertname: QuorateLedgerBehind, eval_time: 9m, exp_alerts: [] }
      - alertname: QuorateLedgerBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate-ledger, instance: bad }
            exp_annotations:
              summary: The ledger at bad lacks the latest batches.
              runbook_url: docs/guides/runbooks.md#ledger-behind
          - exp_labels: { severity: warning, job: quorate-ledger, instance: down }
            exp_annotations:
              summary: The ledger at down lacks the latest batches.
              runbook_url: docs/guides/runbooks.md#ledger-behind
  - interval: 1m
    input_series:
      - { series: 'quorate_snapshot_time_seconds{job="quorate-snapshots",instance="bad"}', values: 0x130 }
      - { series: 'quorate_snapshot_interval_seconds{job="quorate-snapshots",instance="bad"}', values: 3600x130 }
      - { series: 'quorate_snapshot_time_seconds{job="quorate-snapshots",instance="good"}', values: 0x70 3600x60 }
      - { series: 'quorate_snapshot_interval_seconds{job="quorate-snapshots",instance="good"}', values: 3600x130 }
      - { series: 'up{job="quorate-snapshots",instance="down"}', values: 0x130 }
    alert_rule_test:
      - { alertname: QuorateSnapshotOverdue, eval_time: 9m, exp_alerts: [] }
      - alertname: QuorateSnapshotOverdue
        eval_time: 125m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate-snapshots, instance: bad }
            exp_annotations:
              summary: The next snapshot at bad is an hour late.
              runbook_url: docs/guides/runbooks.md#snapshot-overdue
          - exp_labels: { severity: warning, job: quorate-snapshots, instance: down }
            exp_annotations:
              summary: The next snapshot at down is an hour late.
              runbook_url: docs/guides/runbooks.md#snapshot-overdue
  - interval: 1m
    input_series:
      - { series: 'quorate_disk_unrepaired{job="quorate",instance="bad"}', values: 1x30 }
      - { series: 'quorate_disk_unrepaired{job="quorate",instance="good"}', values: 1x5 0x25 }
    alert_rule_test:
      - alertname: QuorateDiskDamageUnrepaired
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: bad }
            exp_annotations:
              summary: bad has damaged files that it has not repaired.
              runbook_url: docs/guides/runbooks.md#damaged-files
  - interval: 1m
    input_series:
      - { series: 'quorate_disk_repairs_total{job="quorate",instance="bad"}', values: 1x30 }
      - { series: 'quorate_disk_repairs_total{job="quorate",instance="good"}', values: 0x30 }
      - { series: 'quorate_disk_archive_gaps{job="quorate",instance="bad"}', values: 0x30 }
      - { series: 'quorate_disk_archive_gaps{job="quorate",instance="good"}', values: 0x30 }
    alert_rule_test:
      - alertname: QuorateDiskDamageFound
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: bad }
            exp_annotations:
              summary: bad has found damaged files, so its disk may be failing.
              runbook_url: docs/guides/runbooks.md#damaged-files
  - interval: 5m
    input_series:
      - { series: 'quorate_disk_scrubs_total{job="quorate",instance="bad"}', values: 3x400 }
      - { series: 'quorate_disk_scrubs_total{job="quorate",instance="good"}', values: 0+1x400 }
    alert_rule_test:
      - alertname: QuorateDiskScrubOverdue
        eval_time: 26h
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: bad }
            exp_annotations:
              summary: bad has not completed a check of its files for a day.
              runbook_url: docs/guides/runbooks.md#damaged-files
  - interval: 1m
    input_series:
      - { series: 'quorate_proposal_waiting{job="quorate",instance="ours",proposal="acme/7"}', values: 1x30 }
      - { series: 'quorate_proposal_waiting{job="quorate",instance="ours",proposal="acme/6"}', values: 1x10 stale }
    alert_rule_test:
      - { alertname: QuorateProposalWaiting, eval_time: 10m, exp_alerts: [] }
      - alertname: QuorateProposalWaiting
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: ours, proposal: acme/7 }
            exp_annotations:
              summary: The proposal acme/7 waits for the party of ours.
              runbook_url: docs/guides/runbooks.md#waiting-proposal
