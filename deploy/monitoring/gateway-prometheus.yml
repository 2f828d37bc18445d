# What to add to prometheus.yml for gateways; see docs/operations/gateway.md#monitoring.
rule_files:
  - gateway-alerts.yml

scrape_configs:
  # The rules for nodes ignore a job with "gateway" in its name.
  - job_name: annulet-gateway
    scheme: https
    # The CA of the gateways' server certificate, and one of their tokens.
    tls_config:
      ca_file: web-ca.pem
    authorization:
      credentials_file: gateway-token
    static_configs:
      - targets: ["gateway-1.example.net:7480", "gateway-2.example.net:7480"]
