# Scrapes the services of one party. Run Prometheus on another machine than the replica, put the private address of the
# replica's host in place of REPLICA_HOST, and delete the jobs of the services that you do not run.
# The alerts and the dashboard rely on the names of these jobs.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: quorate
    static_configs:
      - targets: ["REPLICA_HOST:7200"]
  - job_name: quorate-gateway
    static_configs:
      - targets: ["REPLICA_HOST:742"]
  - job_name: quorate-ledger
    static_configs:
      - targets: ["REPLICA_HOST:740"]
  - job_name: quorate-snapshots
    static_configs:
      - targets: ["REPLICA_HOST:741"]
