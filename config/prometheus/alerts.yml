# Alerts for the jobs of prometheus.yml. Faults that need the same action share one alert.
# Each runbook_url is relative to the source repository: put the address of your copy in front of it.
groups:
  - name: quorate
    rules:
      # systemd restarts a replica so quickly that a scrape may never find it down, so we also count its crashes.
      # `and up` leaves out a host that is no longer a target.
      - alert: QuorateReplicaDown
        expr: |
          up{job="quorate"} == 0
          or changes((quorate_start_after_crash_time_seconds > 0)[1h:]) > 2 and changes(quorate_start_time_seconds[15m]) > 0 and up
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Your replica {{ $labels.instance }} does not answer, or keeps crashing."
          runbook_url: docs/guides/runbooks.md#replica-down
      - alert: QuorateReplicaNotReady
        expr: quorate_is_ready == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Your replica {{ $labels.instance }} runs, but does not serve clients."
          runbook_url: docs/guides/runbooks.md#replica-not-ready
      # A party may scrape only its own replica, so this is how it learns of the others' outages. A replica that
      # hears no peer at all is probably at fault itself, so it blames nobody, and is "not ready" instead.
      - alert: QuoratePeerMissing
        expr: quorate_peer_connected == 0 and on (job, instance) quorate_peer_connected == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The replica of {{ $labels.name }} is not connected to {{ $labels.instance }}."
          runbook_url: docs/guides/runbooks.md#replica-down
      # The health check is a client, so it also sees another party's replica that is connected, but does not vote.
      - alert: QuorateNoReplicaToSpare
        expr: quorate_cluster_failures_tolerated == 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "The cluster cannot tolerate a further failure. 'quorate status' says why."
          runbook_url: docs/guides/runbooks.md#no-replica-to-spare
      - alert: QuorateHealthCheckFails
        expr: up{job="quorate-monitor"} == 0 or quorate_cluster_is_healthy == 0 and quorate_cluster_failures_tolerated > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The service quorate-monitor is down, or 'quorate status' reports a problem."
          runbook_url: docs/guides/runbooks.md#no-replica-to-spare
      # A single long wait raises no alert, and planned hand-overs of the primary have other causes. None of these
      # metrics shows who is at fault, so the alert names nobody.
      - alert: QuorateSlowCluster
        expr: |
          min_over_time(increase(quorate_long_waits_total[10m])[12m:]) > 0
          or sum without (cause) (increase(quorate_view_changes_requested_total{cause=~"silence|deadline"}[1h])) > 5
          or min_over_time(quorate_execution_lag[5m]) > 1000
        labels: { severity: warning }
        annotations:
          summary: "Requests keep waiting for seconds at {{ $labels.instance }}, or that replica is far behind."
          runbook_url: docs/guides/runbooks.md#slow-cluster
      # This compares two clocks, so Prometheus has to run on another machine than the replica.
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
      - alert: QuorateOutOfSpace
        expr: |
          quorate_party_bytes > 0.9 * quorate_party_limit_bytes
          or ignoring (name) quorate_service{name="data_bytes"} > ignoring (name) 0.9 * quorate_data_limit_bytes
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Your party's quota or the whole store is more than 90% full at {{ $labels.instance }}."
          runbook_url: docs/guides/runbooks.md#out-of-space
      - alert: QuorateOutOfSpace
        expr: quorate_is_data_full == 1
        labels: { severity: critical }
        annotations:
          summary: "Your party's quota or the whole store is full at {{ $labels.instance }}, so writes are refused."
          runbook_url: docs/guides/runbooks.md#out-of-space
      - alert: QuorateDiskNearlyFull
        expr: quorate_disk_free_bytes < 2 ^ 30
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Your replica {{ $labels.instance }} has less than 1 GiB of free disk space."
          runbook_url: docs/guides/runbooks.md#full-or-read-only-disk
      # A gap in the archive remains until its segment is dropped, and is found again after each restart. So only a
      # gap that is new counts. A repair at the start may come before the first scrape, where `increase` would miss it.
      - alert: QuorateDiskDamage
        expr: |
          increase(quorate_disk_repairs_total[30m]) > 0
          or quorate_disk_repairs_total > 0 and time() - quorate_start_time_seconds < 1800
          or quorate_disk_archive_gaps > 0 unless quorate_disk_archive_gaps <= max_over_time(quorate_disk_archive_gaps[1d] offset 30m)
          or changes(quorate_disk_scrubs_total[1d]) == 0 and quorate_disk_scrubs_total offset 1d
        labels: { severity: warning }
        annotations:
          summary: "Your replica {{ $labels.instance }} has found damaged files, or cannot check them. Its disk may be failing."
          runbook_url: docs/guides/runbooks.md#damaged-files
      - alert: QuorateDiskDamage
        expr: quorate_disk_unrepaired > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "Your replica {{ $labels.instance }} has damaged files that it has not repaired."
          runbook_url: docs/guides/runbooks.md#damaged-files
      - alert: QuorateFaultyReplica
        expr: |
          quorate_evidence_against > 0
          or quorate_gateway_wrong_answers_total > 0
          or quorate_ledger_wrong_answers_total > 0
          or quorate_snapshot_wrong_answers_total > 0
          or increase(quorate_gateway_replica_offences_total[15m]) > 2
          or increase(quorate_ledger_replica_offences_total[15m]) > 2
          or increase(quorate_snapshot_replica_offences_total[15m]) > 2
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has seen {{ or $labels.accused $labels.name }} misbehave."
          runbook_url: docs/guides/runbooks.md#faulty-replica
      # Any client can cause this, so it is only a warning. The counter appears with its first message, which `increase`
      # would miss.
      - alert: QuorateFaultyReplica
        expr: |
          increase(quorate_rejected_messages_total{kind="hostile"}[15m]) > 0
          or (quorate_rejected_messages_total{kind="hostile"} unless quorate_rejected_messages_total offset 15m)
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has rejected messages from {{ $labels.from }} that no correct sender creates."
          runbook_url: docs/guides/runbooks.md#faulty-replica
      - alert: QuorateDivergedReplica
        expr: quorate_has_diverged == 1
        labels: { severity: critical }
        annotations:
          summary: "The state of your replica {{ $labels.instance }} has differed from the certified one."
          runbook_url: docs/guides/runbooks.md#diverged-replica
      - alert: QuorateSplitCluster
        expr: quorate_is_split == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} sees replicas with different states, and none has a quorum. 'quorate status' lists them."
          runbook_url: docs/guides/runbooks.md#split-cluster
      - alert: QuorateImpersonatedReplica
        expr: quorate_is_impersonated == 1 or quorate_peers_with_shared_key > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has seen a second process with the TLS key of a replica. 'quorate status' names it."
          runbook_url: docs/guides/runbooks.md#impersonated-replica
      # Prometheus scrapes more ports than most hosts have gateways, so a port counts only if it was in use lately.
      - alert: QuorateGatewayCannotServe
        expr: |
          up{job="quorate-gateway"} == 0 and max_over_time(up[1d]) == 1
          or quorate_gateway_has_quorum == 0
          or quorate_gateway_watches_stalled == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The gateway {{ $labels.instance }} is down or has no quorum, or its watches have stalled."
          runbook_url: docs/guides/runbooks.md#gateway-cannot-serve
      # The follower orders a request each minute, so the ledger's time also advances in an idle cluster.
      - alert: QuorateBackupBehind
        expr: |
          up{job=~"quorate-ledger|quorate-snapshots"} == 0
          or time() - quorate_ledger_time_seconds > 300
          or time() - quorate_snapshot_interval_seconds - quorate_snapshot_time_seconds > 3000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The service {{ $labels.job }} at {{ $labels.instance }} is down, or its backup is overdue."
          runbook_url: docs/guides/runbooks.md#backup-behind
