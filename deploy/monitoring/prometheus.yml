# An example Prometheus configuration; see docs/operations/monitoring.md#prometheus-metrics.
# Paths are relative to this file.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # Use one job per cluster. The rules and the dashboard look for "annulet" in its name.
  - job_name: annulet
    scheme: https
    # From `annulet cert client prometheus --read none`.
    tls_config:
      ca_file: ca.pem
      cert_file: prometheus.pem
      key_file: prometheus.key
    static_configs:
      # Every node, by a host name or address that its certificate has.
      - targets: ["kv-1.example.net:7400", "kv-2.example.net:7400", "kv-3.example.net:7400"]
