# Run with `promtool test rules gateway-alerts.test.yml`.
rule_files: [gateway-alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: up{job="annulet-gateway",instance="app-1"}
        values: 1 0x9
      - series: up{job="annulet",instance="kv-1"}
        values: 0x10
      - series: annulet_gateway_redis_refusals_total{instance="app-1",command="lpush"}
        values: _x5 1x90
    alert_rule_test:
      - { alertname: AnnuletGatewayDown, eval_time: 5m, exp_alerts: [] }
      - alertname: AnnuletGatewayDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet-gateway, instance: app-1 }
            exp_annotations:
              summary: app-1 is down, or Prometheus cannot scrape it.
              runbook: docs/operations/gateway.md#monitoring
      - alertname: AnnuletGatewayRefusesCommands
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, instance: app-1, command: lpush }
            exp_annotations:
              summary: app-1 has refused lpush.
              runbook: docs/reference/redis.md#errors
      - { alertname: AnnuletGatewayRefusesCommands, eval_time: 70m, exp_alerts: [] }
