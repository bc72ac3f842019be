# Scrapes the services on this host; delete the jobs of those that you do not run.
# The alerts and the dashboard rely on the names of these jobs.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: quorate
    static_configs:
      - targets: ["127.0.0.1:7200"]
  - job_name: quorate-gateway
    static_configs:
      - targets: ["127.0.0.1:742"]
  - job_name: quorate-ledger
    static_configs:
      - targets: ["127.0.0.1:740"]
  - job_name: quorate-snapshots
    static_configs:
      - targets: ["127.0.0.1:741"]
