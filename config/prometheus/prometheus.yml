# Scrapes the services of one party. 'quorate config prometheus' writes this file for a machine that is not the replica's host.
# If you merge it into a configuration of your own, keep the names of the jobs, on which the alerts and the dashboard rely.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [ALERTS]

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["localhost:9093"]

scrape_configs:
  - job_name: quorate
    static_configs:
      - targets: ["REPLICA_HOST:7200"]
  # Each gateway takes the first free one of these ports. A port that has not been in use raises no alert.
  - job_name: quorate-gateway
    static_configs:
      - targets: ["REPLICA_HOST:742", "REPLICA_HOST:743", "REPLICA_HOST:744", "REPLICA_HOST:745"]
      - targets: ["REPLICA_HOST:746", "REPLICA_HOST:747", "REPLICA_HOST:748", "REPLICA_HOST:749"]
  # This machine keeps a second copy of both backups.
  - job_name: quorate-ledger
    static_configs:
      - targets: ["REPLICA_HOST:740", "127.0.0.1:740"]
  - job_name: quorate-snapshots
    static_configs:
      - targets: ["REPLICA_HOST:741", "127.0.0.1:741"]
  - job_name: quorate-monitor
    static_configs:
      - targets: ["127.0.0.1:739"]
