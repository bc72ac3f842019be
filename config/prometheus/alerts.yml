# Alerts for the jobs of prometheus.yml. alerts.test.yml tests them.
# Each runbook_url is relative to the source repository: put the address of your copy in front of it.
groups:
  - name: quorate
    rules:
      - alert: QuorateReplicaDown
        expr: up{job="quorate"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Replica {{ $labels.instance }} does not answer."
          runbook_url: docs/guides/runbooks.md#replica-down
      - alert: QuorateReplicaNotVoting
        expr: quorate_is_voting == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Replica {{ $labels.instance }} runs, but does not vote."
          runbook_url: docs/guides/runbooks.md#replica-down
      # A party may scrape only its own replica, so this is how it learns of the others' outages.
      - alert: QuoratePeerMissing
        expr: quorate_peer_connected == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The replica of {{ $labels.name }} is not connected to {{ $labels.instance }}."
          runbook_url: docs/guides/runbooks.md#replica-down
      - alert: QuorateNoProgress
        expr: quorate_is_ready == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Replica {{ $labels.instance }} does not serve clients."
          runbook_url: docs/guides/runbooks.md#no-progress
      - alert: QuorateReplicaBehind
        expr: quorate_execution_lag > 1000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Replica {{ $labels.instance }} is more than 1000 batches behind."
          runbook_url: docs/guides/runbooks.md#replica-behind
      # Planned hand-overs have other causes.
      - alert: QuorateFrequentViewChanges
        expr: sum without (cause) (increase(quorate_view_changes_requested_total{cause=~"silence|deadline"}[1h])) > 5
        labels: { severity: warning }
        annotations:
          summary: "Timeouts at {{ $labels.instance }} keep replacing the primary."
          runbook_url: docs/guides/runbooks.md#frequent-view-changes
      # The metric remembers a wait for ten minutes, so a single one raises no alert.
      # A wait does not show who has caused it, so the alert names neither the primary nor the party.
      - alert: QuorateLongWaits
        expr: max without (primary, party) (quorate_longest_wait_seconds) > 2 * quorate_view_change_timeout_seconds
        for: 12m
        labels: { severity: warning }
        annotations:
          summary: "Requests keep waiting long at {{ $labels.instance }}."
          runbook_url: docs/guides/runbooks.md#long-waits
      - alert: QuorateClockSkew
        expr: abs(quorate_clock_seconds - timestamp(quorate_clock_seconds)) > quorate_time_tolerance_seconds / 4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from that of Prometheus."
          runbook_url: docs/guides/runbooks.md#clock-skew
      - alert: QuorateChangeUnfinished
        expr: quorate_change_in_progress == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A change of the members or parameters is stuck at {{ $labels.instance }}."
          runbook_url: docs/guides/runbooks.md#unfinished-change
      - alert: QuorateProposalWaiting
        expr: quorate_proposal_waiting == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The proposal {{ $labels.proposal }} waits for the party of {{ $labels.instance }}."
          runbook_url: docs/guides/runbooks.md#waiting-proposal
      - alert: QuorateStoreNearlyFull
        expr: quorate_service{name="data_bytes"} > ignoring (name) 0.9 * quorate_data_limit_bytes
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The data at {{ $labels.instance }} is above 90% of data_bytes."
          runbook_url: docs/guides/runbooks.md#full-store
      - alert: QuorateStoreFull
        expr: quorate_is_data_full == 1
        labels: { severity: critical }
        annotations:
          summary: "The store at {{ $labels.instance }} refuses writes."
          runbook_url: docs/guides/runbooks.md#full-store
      - alert: QuorateDiskNearlyFull
        expr: quorate_disk_free_bytes < 2 ^ 30
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Replica {{ $labels.instance }} has less than 1 GiB of free disk space."
          runbook_url: docs/guides/runbooks.md#full-or-read-only-disk
      - alert: QuorateDiskUnwritable
        expr: quorate_is_running == 0 or quorate_can_write_checkpoints == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Replica {{ $labels.instance }} cannot write to its disk."
          runbook_url: docs/guides/runbooks.md#full-or-read-only-disk
      - alert: QuorateDiskDamageUnrepaired
        expr: quorate_disk_unrepaired > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has damaged files that it has not repaired."
          runbook_url: docs/guides/runbooks.md#damaged-files
      - alert: QuorateDiskDamageFound
        expr: quorate_disk_repairs_total + quorate_disk_archive_gaps > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found damaged files, so its disk may be failing."
          runbook_url: docs/guides/runbooks.md#damaged-files
      - alert: QuorateDiskScrubOverdue
        expr: changes(quorate_disk_scrubs_total[1d]) == 0 and quorate_disk_scrubs_total offset 1d
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not completed a check of its files for a day."
          runbook_url: docs/guides/runbooks.md#damaged-files
      - alert: QuorateFaultyReplica
        expr: quorate_evidence_against > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has proof that {{ $labels.accused }} signed conflicting messages."
          runbook_url: docs/guides/runbooks.md#faulty-replica
      - alert: QuorateDivergedReplica
        expr: quorate_has_diverged == 1
        labels: { severity: critical }
        annotations:
          summary: "The state of {{ $labels.instance }} has differed from the certified one."
          runbook_url: docs/guides/runbooks.md#diverged-replica
      - alert: QuorateSplitCluster
        expr: quorate_is_split == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} sees replicas with different states, and none has a quorum. 'quorate status' lists them."
          runbook_url: docs/guides/runbooks.md#split-cluster
      # The counter appears with its first message, which `increase` would miss.
      - alert: QuorateHostileMessages
        expr: |
          increase(quorate_rejected_messages_total{kind="hostile"}[15m]) > 0
          or (quorate_rejected_messages_total{kind="hostile"} unless quorate_rejected_messages_total offset 15m)
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has rejected messages from {{ $labels.from }} that no correct sender creates."
          runbook_url: docs/guides/runbooks.md#faulty-replica
      - alert: QuorateImpersonatedReplica
        expr: quorate_is_impersonated == 1
        labels: { severity: critical }
        annotations:
          summary: "Someone else has announced a voting key in the name of {{ $labels.instance }}."
          runbook_url: docs/guides/runbooks.md#impersonated-replica
      - alert: QuorateSharedKey
        expr: quorate_peers_with_shared_key > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} sees two processes with the TLS key of one peer."
          runbook_url: docs/guides/runbooks.md#impersonated-replica
      - alert: QuorateWrongAnswers
        expr: |
          quorate_gateway_wrong_answers_total > 0
          or quorate_ledger_wrong_answers_total > 0
          or quorate_snapshot_wrong_answers_total > 0
        labels: { severity: critical }
        annotations:
          summary: "Replica {{ $labels.name }} has contradicted answers that {{ $labels.instance }} accepted."
          runbook_url: docs/guides/runbooks.md#wrong-answers
      - alert: QuorateReplicaSuspended
        expr: |
          increase(quorate_gateway_replica_offences_total[15m]) > 2
          or increase(quorate_ledger_replica_offences_total[15m]) > 2
          or increase(quorate_snapshot_replica_offences_total[15m]) > 2
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} keeps disconnecting replica {{ $labels.name }}: {{ $labels.cause }}."
          runbook_url: docs/guides/runbooks.md#suspended-replica
      - alert: QuorateGatewayDown
        expr: up{job="quorate-gateway"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The gateway {{ $labels.instance }} does not answer."
          runbook_url: docs/guides/runbooks.md#gateway-down
      - alert: QuorateGatewayCannotServe
        expr: quorate_gateway_has_quorum == 0 or quorate_gateway_watches_stalled == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The gateway {{ $labels.instance }} has no quorum, or its watches have stalled."
          runbook_url: docs/guides/runbooks.md#gateway-cannot-serve
      # The follower orders a request each minute, so the time also advances in an idle cluster.
      - alert: QuorateLedgerBehind
        expr: time() - quorate_ledger_time_seconds > 300 or up{job="quorate-ledger"} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The ledger at {{ $labels.instance }} lacks the latest batches."
          runbook_url: docs/guides/runbooks.md#ledger-behind
      - alert: QuorateSnapshotOverdue
        expr: time() - quorate_snapshot_time_seconds > quorate_snapshot_interval_seconds or up{job="quorate-snapshots"} == 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The next snapshot at {{ $labels.instance }} is an hour late."
          runbook_url: docs/guides/runbooks.md#snapshot-overdue
