# Prometheus alert rules for Annulet's gateways; see docs/operations/gateway.md#monitoring.
groups:
  - name: annulet-gateway
    rules:
      - alert: AnnuletGatewayDown
        expr: up{job=~".*annulet.*",job=~".*gateway.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} is down, or Prometheus cannot scrape it.'
          runbook: docs/operations/gateway.md#monitoring

      # A series appears with its first refusal, which `increase` alone would miss.
      - alert: AnnuletGatewayRefusesCommands
        expr: |
          increase(annulet_gateway_redis_refusals_total[1h]) > 0
          or (annulet_gateway_redis_refusals_total
            unless annulet_gateway_redis_refusals_total offset 1h)
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has refused {{ $labels.command }}.'
          runbook: docs/reference/redis.md#errors
