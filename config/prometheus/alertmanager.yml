# Sends all alerts to one webhook. 'quorate config prometheus --pager' writes this file with the webhook's address.
route:
  receiver: pager
  group_by: [alertname]
  group_wait: 30s
  group_interval: 1m

receivers:
  - name: pager
    webhook_configs:
      - url: PAGER_URL
