# Scrapes the processes of compose.yaml. Replace the targets by your hosts and ports.
# With TLS, run `tinykv-ctl user add prometheus --token` and add to each job:
#   scheme: https
#   tls_config: { ca_file: ca.crt }
#   authorization: { credentials_file: prometheus.token }
global:
  scrape_interval: 5s

scrape_configs:
  - job_name: tinykv-placement
    static_configs:
      - targets: ["placement-1:2379", "placement-2:2380", "placement-3:2381"]
  - job_name: tinykv-store
    static_configs:
      - targets: ["store-1:20160", "store-2:20161", "store-3:20162"]

rule_files:
  - tinykv.rules.yml
