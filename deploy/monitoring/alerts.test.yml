# Run with `promtool test rules alerts.test.yml`.
# Each alert fires for the listed series only, and only once its waiting time is over.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: up{job="annulet",instance="kv-1"}
        values: 1 0x9 1x9
      - series: up{job="annulet",instance="kv-2"}
        values: 1 0x3 1x15
      - series: up{job="other",instance="kv-3"}
        values: 0x20
    alert_rule_test:
      - { alertname: AnnuletNodeDown, eval_time: 5m, exp_alerts: [] }
      - alertname: AnnuletNodeDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 is down, or Prometheus cannot scrape it.
              runbook: docs/operations/troubleshooting.md#a-node-is-down
      - { alertname: AnnuletNodeDown, eval_time: 12m, exp_alerts: [] }

  # The clock starts at 0, so the first hour is left out. kv-1 crashes twice, and kv-2 crashes and
  # is then restarted cleanly.
  - interval: 1m
    input_series:
      - series: annulet_unclean_start_timestamp_seconds{job="annulet",instance="kv-1"}
        values: _x60 0x9 4200x69 8400x159
      - series: annulet_unclean_start_timestamp_seconds{job="annulet",instance="kv-2"}
        values: _x60 0x149 12600x2 0x86
    alert_rule_test:
      - { alertname: AnnuletNodeCrashed, eval_time: 69m, exp_alerts: [] }
      - alertname: AnnuletNodeCrashed
        eval_time: 70m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 has restarted after a crash or a failure of its store.
              runbook: docs/operations/troubleshooting.md#the-node-exits
      - { alertname: AnnuletNodeCrashed, eval_time: 130m, exp_alerts: [] }
      - alertname: AnnuletNodeCrashed
        eval_time: 140m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 has restarted after a crash or a failure of its store.
              runbook: docs/operations/troubleshooting.md#the-node-exits
      - alertname: AnnuletNodeCrashed
        eval_time: 260m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-2 }
            exp_annotations:
              summary: kv-2 has restarted after a crash or a failure of its store.
              runbook: docs/operations/troubleshooting.md#the-node-exits
      - { alertname: AnnuletNodeCrashed, eval_time: 270m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: up{job="annulet",instance="kv-1"}
        values: 0x20
      - series: up{job="annulet",instance="kv-2"}
        values: 1x4 0x15
      - series: up{job="annulet",instance="kv-3"}
        values: 1x20
      - series: up{job="annulet-single",instance="kv-4"}
        values: 1x9 0x10
      - series: up{job="annulet-gateway",instance="app-1"}
        values: 0x20
    alert_rule_test:
      - { alertname: AnnuletQuorumAtRisk, eval_time: 6m, exp_alerts: [] }
      - alertname: AnnuletQuorumAtRisk
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: critical, job: annulet }
            exp_annotations:
              summary: Several or all nodes of annulet are down, so keys may be unavailable.
              runbook: docs/operations/troubleshooting.md#a-node-is-down
      - alertname: AnnuletQuorumAtRisk
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: critical, job: annulet }
            exp_annotations:
              summary: Several or all nodes of annulet are down, so keys may be unavailable.
              runbook: docs/operations/troubleshooting.md#a-node-is-down
          - exp_labels: { severity: critical, job: annulet-single }
            exp_annotations:
              summary: Several or all nodes of annulet-single are down, so keys may be unavailable.
              runbook: docs/operations/troubleshooting.md#a-node-is-down

  - interval: 1m
    input_series:
      - series: up{job="annulet",instance="kv-1"}
        values: 1x14 stale
      - series: up{job="other",instance="kv-3"}
        values: 1x30
    alert_rule_test:
      - { alertname: AnnuletNoTargets, eval_time: 14m, exp_alerts: [] }
      - { alertname: AnnuletNoTargets, eval_time: 24m, exp_alerts: [] }
      - alertname: AnnuletNoTargets
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Prometheus has no scrape job with "annulet" in its name.
              runbook: docs/operations/monitoring.md#prometheus-metrics

  - interval: 1m
    input_series:
      - series: annulet_epoch_unfinished{job="annulet",instance="kv-1"}
        values: 1x15
      - series: annulet_epoch_unfinished{job="annulet",instance="kv-2"}
        values: 1x4 0x10
    alert_rule_test:
      - { alertname: AnnuletMetadataVoteStuck, eval_time: 9m, exp_alerts: [] }
      - alertname: AnnuletMetadataVoteStuck
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 cannot reach a majority of the metadata voters.
              runbook: docs/operations/troubleshooting.md#metadata-quorum-is-lost

  - interval: 1m
    input_series:
      - series: annulet_clock_trusted{job="annulet",instance="kv-1"}
        values: 0x5
      - series: annulet_clock_trusted{job="annulet",instance="kv-2"}
        values: 0 1x4
    alert_rule_test:
      - { alertname: AnnuletClockSkew, eval_time: 1m, exp_alerts: [] }
      - alertname: AnnuletClockSkew
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 refuses writes because its clock differs from its peers.
              runbook: docs/operations/troubleshooting.md#clock-skew

  - interval: 1m
    input_series:
      - series: annulet_safe_time_lag_seconds{job="annulet",instance="kv-1"}
        values: 86400x5
      - series: annulet_safe_time_lag_seconds{job="annulet",instance="kv-2"}
        values: 120x5
    alert_rule_test:
      - { alertname: AnnuletClocksJumped, eval_time: 0m, exp_alerts: [] }
      - alertname: AnnuletClocksJumped
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 saw all clocks jump ahead, or the cluster was stopped.
              runbook: docs/operations/repair.md#safe-time

  - interval: 1m
    input_series:
      - series: annulet_refusals_total{job="annulet",instance="kv-1",kind="overloaded"}
        values: 0+60x20
      - series: annulet_refusals_total{job="annulet",instance="kv-2",kind="overloaded"}
        values: 0 500x19
      - series: annulet_refusals_total{job="annulet",instance="kv-3",kind="too_late"}
        values: 0+60x20
      - series: annulet_refusals_total{job="annulet",instance="kv-4",kind="closed"}
        values: 0+60x20
    alert_rule_test:
      - { alertname: AnnuletOverloaded, eval_time: 10m, exp_alerts: [] }
      - alertname: AnnuletOverloaded
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 keeps refusing requests because it is overloaded.
              runbook: docs/operations/troubleshooting.md#overload
          - exp_labels: { severity: warning, job: annulet, instance: kv-3 }
            exp_annotations:
              summary: kv-3 keeps refusing requests because it is overloaded.
              runbook: docs/operations/troubleshooting.md#overload

  - interval: 1m
    input_series:
      - series: annulet_rebuild_shortfall_bytes{job="annulet",instance="kv-1"}
        values: 4096x35
      - series: annulet_rebuild_shortfall_bytes{job="annulet",instance="kv-2"}
        values: 0x35
    alert_rule_test:
      - { alertname: AnnuletNoSpaceForRebuild, eval_time: 29m, exp_alerts: [] }
      - alertname: AnnuletNoSpaceForRebuild
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet }
            exp_annotations:
              summary: The disks of annulet could not take the data of its largest node.
              runbook: docs/operations/troubleshooting.md#keep-space-for-a-rebuild

  - interval: 1m
    input_series:
      - series: annulet_disk_free_bytes{job="annulet",instance="kv-1"}
        values: 19x15
      - series: annulet_disk_free_bytes{job="annulet",instance="kv-2"}
        values: 21x15
      - series: annulet_disk_total_bytes{job="annulet",instance="kv-1"}
        values: 100x15
      - series: annulet_disk_total_bytes{job="annulet",instance="kv-2"}
        values: 100x15
    alert_rule_test:
      - { alertname: AnnuletDiskFilling, eval_time: 9m, exp_alerts: [] }
      - alertname: AnnuletDiskFilling
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: The data disk of kv-1 is more than 80% full.
              runbook: docs/operations/troubleshooting.md#disk-full

  - interval: 1m
    input_series:
      - series: annulet_disk_free_bytes{job="annulet",instance="kv-1"}
        values: 1073741823x5
      - series: annulet_disk_free_bytes{job="annulet",instance="kv-2"}
        values: 1073741824x5
      - series: annulet_refusals_total{job="annulet",instance="kv-3",kind="full"}
        values: 0+5x5
    alert_rule_test:
      - { alertname: AnnuletDiskFull, eval_time: 0m, exp_alerts: [] }
      - alertname: AnnuletDiskFull
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 refuses new values because its disk is full.
              runbook: docs/operations/troubleshooting.md#disk-full
          - exp_labels: { severity: critical, job: annulet, instance: kv-3 }
            exp_annotations:
              summary: kv-3 refuses new values because its disk is full.
              runbook: docs/operations/troubleshooting.md#disk-full

  - interval: 1m
    input_series:
      - series: annulet_disk_slow{job="annulet",instance="kv-1"}
        values: 0x4 1x20
      - series: annulet_disk_slow{job="annulet",instance="kv-2"}
        values: 0x4 1 0x20
    alert_rule_test:
      - { alertname: AnnuletSlowDisk, eval_time: 9m, exp_alerts: [] }
      - alertname: AnnuletSlowDisk
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: The disk of kv-1 often takes over a second for a sync.
              runbook: docs/operations/troubleshooting.md#slow-disk

  - interval: 1m
    input_series:
      - series: annulet_region_lag_seconds{job="annulet",instance="kv-2",to_region="us"}
        values: 0 60 120 0x20
      - series: annulet_region_lag_seconds{job="annulet",instance="kv-3",to_region="us"}
        values: 0+60x20
      - series: annulet_region_lag_seconds{job="annulet",instance="kv-3",to_region="ap"}
        values: 0x20
    alert_rule_test:
      - { alertname: AnnuletForwardingLag, eval_time: 6m, exp_alerts: [] }
      - alertname: AnnuletForwardingLag
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-3, to_region: us }
            exp_annotations:
              summary: kv-3 is over a minute behind with writes for us.
              runbook: docs/operations/regions.md#forwarding

  - interval: 1m
    input_series:
      - series: annulet_store_write_stall_seconds_total{job="annulet",instance="kv-1"}
        values: 0+60x25
      - series: annulet_store_write_stall_seconds_total{job="annulet",instance="kv-2"}
        values: 0+5x25
    alert_rule_test:
      - { alertname: AnnuletWriteStalls, eval_time: 15m, exp_alerts: [] }
      - alertname: AnnuletWriteStalls
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 stalls writes for more than 10% of the time.
              runbook: docs/operations/troubleshooting.md#write-stalls

  - interval: 1m
    input_series:
      - series: annulet_store_background_errors_total{job="annulet",instance="kv-1"}
        values: 0x4 1x70
      - series: annulet_store_background_errors_total{job="annulet",instance="kv-2"}
        values: 3x2 0x70
    alert_rule_test:
      - { alertname: AnnuletCompactionFailed, eval_time: 4m, exp_alerts: [] }
      - alertname: AnnuletCompactionFailed
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: critical, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: A flush or compaction failed on kv-1.
              runbook: docs/operations/troubleshooting.md#write-stalls
      - { alertname: AnnuletCompactionFailed, eval_time: 70m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: annulet_damaged_total{job="annulet",instance="kv-1"}
        values: 0x4 1x70
      - series: annulet_damaged_total{job="annulet",instance="kv-2"}
        values: 3x75
      - series: annulet_hints_damaged_total{job="annulet",instance="kv-3"}
        values: 0x4 1x70
      - series: annulet_damaged_waiting{job="annulet",instance="kv-4"}
        values: 0x4 1x70
    alert_rule_test:
      - { alertname: AnnuletCorruptData, eval_time: 4m, exp_alerts: [] }
      - alertname: AnnuletCorruptData
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: critical, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 has found corrupt data.
              runbook: docs/operations/troubleshooting.md#corrupt-data
          - exp_labels: { severity: critical, job: annulet, instance: kv-3 }
            exp_annotations:
              summary: kv-3 has found corrupt data.
              runbook: docs/operations/troubleshooting.md#corrupt-data
          - exp_labels: { severity: critical, job: annulet, instance: kv-4 }
            exp_annotations:
              summary: kv-4 has found corrupt data.
              runbook: docs/operations/troubleshooting.md#corrupt-data
      - alertname: AnnuletCorruptData
        eval_time: 70m
        exp_alerts:
          - exp_labels: { severity: critical, job: annulet, instance: kv-4 }
            exp_annotations:
              summary: kv-4 has found corrupt data.
              runbook: docs/operations/troubleshooting.md#corrupt-data

  - interval: 1m
    input_series:
      - series: annulet_repair_lag_seconds{job="annulet",instance="kv-1"}
        values: 301x15
      - series: annulet_repair_lag_seconds{job="annulet",instance="kv-2"}
        values: 300x15
      - series: annulet_repair_lag_seconds{job="annulet",instance="kv-3"}
        values: 1200x15
      - series: annulet_repair_interval_seconds{job="annulet",instance="kv-1"}
        values: 0x15
      - series: annulet_repair_interval_seconds{job="annulet",instance="kv-2"}
        values: 0x15
      - series: annulet_repair_interval_seconds{job="annulet",instance="kv-3"}
        values: 900x15
    alert_rule_test:
      - { alertname: AnnuletRepairLag, eval_time: 9m, exp_alerts: [] }
      - alertname: AnnuletRepairLag
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 may be more than 5 minutes behind a peer.
              runbook: docs/operations/repair.md#repair-lag

  - interval: 1m
    input_series:
      - series: annulet_auto_remove_refused{job="annulet",instance="kv-1"}
        values: 2x15
      - series: annulet_auto_remove_refused{job="annulet",instance="kv-2"}
        values: 1x5 0x9
    alert_rule_test:
      - { alertname: AnnuletAutoRemoveRefused, eval_time: 9m, exp_alerts: [] }
      - alertname: AnnuletAutoRemoveRefused
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 refuses to remove unreachable nodes automatically.
              runbook: docs/operations/scaling.md#when-a-node-is-not-removed

  - interval: 1m
    input_series:
      - series: annulet_recovering_ranges{job="annulet",instance="kv-1"}
        values: 12x15
      - series: annulet_recovering_ranges{job="annulet",instance="kv-2"}
        values: 12-2x6 0x8
    alert_rule_test:
      - { alertname: AnnuletRecoveryStuck, eval_time: 9m, exp_alerts: [] }
      - alertname: AnnuletRecoveryStuck
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 has not finished recovering from a crash.
              runbook: docs/operations/crash-recovery.md#recovery-does-not-finish

  - interval: 1m
    input_series:
      - series: annulet_purge_delays{job="annulet",instance="kv-1"}
        values: 1x60
      - series: annulet_purge_delays{job="annulet",instance="kv-2"}
        values: 1x30 0x29
    alert_rule_test:
      - { alertname: AnnuletPurgeDelayed, eval_time: 59m, exp_alerts: [] }
      - alertname: AnnuletPurgeDelayed
        eval_time: 1h
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 cannot purge deleted and expired keys.
              runbook: docs/operations/purging.md#purging-is-delayed

  - interval: 1m
    input_series:
      - series: annulet_worker_backlog{job="annulet",instance="kv-1",worker="purge"}
        values: 600000x60
      - series: annulet_store_keys{job="annulet",instance="kv-1"}
        values: 1000000x60
      - series: annulet_worker_backlog{job="annulet",instance="kv-2",worker="purge"}
        values: 200000x60
      - series: annulet_store_keys{job="annulet",instance="kv-2"}
        values: 1000000x60
      - series: annulet_purge_write_delay_seconds_total{job="annulet",instance="kv-3"}
        values: 0+60x60
      - series: annulet_worker_failing{job="annulet",instance="kv-1",worker="drain"}
        values: 1x60
      - series: annulet_worker_failing{job="annulet",instance="kv-2",worker="drain"}
        values: 1x5 0x54
    alert_rule_test:
      - { alertname: AnnuletPurgeBehind, eval_time: 29m, exp_alerts: [] }
      - alertname: AnnuletPurgeBehind
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 does not remove dead keys as fast as they are written.
              runbook: docs/operations/purging.md#purging-falls-behind
          - exp_labels: { severity: warning, job: annulet, instance: kv-3 }
            exp_annotations:
              summary: kv-3 does not remove dead keys as fast as they are written.
              runbook: docs/operations/purging.md#purging-falls-behind
      - { alertname: AnnuletWorkerFailing, eval_time: 1m, exp_alerts: [] }
      - alertname: AnnuletWorkerFailing
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1, worker: drain }
            exp_annotations:
              summary: The drain worker of kv-1 keeps failing.
              runbook: docs/operations/status.md#a-worker-fails

  - interval: 1m
    input_series:
      - series: annulet_hints_aside{job="annulet",instance="kv-1"}
        values: 1x60
      - series: annulet_hints_aside{job="annulet",instance="kv-2"}
        values: 1x5 0x54
    alert_rule_test:
      - { alertname: AnnuletHintsQuarantined, eval_time: 9m, exp_alerts: [] }
      - alertname: AnnuletHintsQuarantined
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 holds quarantined hints, which may be writes that no replica has.
              runbook: docs/operations/repair.md#quarantined-hints

  - interval: 1m
    input_series:
      - series: annulet_hints_waiting{job="annulet",instance="kv-1"}
        values: 9x1440
      - series: annulet_hints_waiting{job="annulet",instance="kv-2"}
        values: 9x700 0 9x738
    alert_rule_test:
      - { alertname: AnnuletHintsUndelivered, eval_time: 23h, exp_alerts: [] }
      - alertname: AnnuletHintsUndelivered
        eval_time: 1d
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 has held undelivered hints for a day.
              runbook: docs/operations/troubleshooting.md#a-node-is-down

  - interval: 1m
    input_series:
      - series: annulet_certificate_expiry_timestamp_seconds{instance="kv-1",certificate="node"}
        values: 2505600x15
      - series: annulet_certificate_expiry_timestamp_seconds{instance="kv-2",certificate="node"}
        values: 2678400x15
      - series: annulet_certificate_expiry_timestamp_seconds{instance="kv-2",certificate="ca"}
        values: 2505600x15
    alert_rule_test:
      - { alertname: AnnuletCertificateExpiring, eval_time: 9m, exp_alerts: [] }
      - alertname: AnnuletCertificateExpiring
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, instance: kv-1, certificate: node }
            exp_annotations:
              summary: The certificate of kv-1 expires within 30 days.
              runbook: docs/operations/security.md#renew-a-certificate

  - interval: 1m
    input_series:
      - series: annulet_certificate_expiry_timestamp_seconds{instance="kv-1",certificate="node"}
        values: 518400x15
      - series: annulet_certificate_expiry_timestamp_seconds{instance="kv-2",certificate="node"}
        values: 691200x15
    alert_rule_test:
      - { alertname: AnnuletCertificateExpiryImminent, eval_time: 9m, exp_alerts: [] }
      - alertname: AnnuletCertificateExpiryImminent
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, instance: kv-1, certificate: node }
            exp_annotations:
              summary: The certificate of kv-1 expires within 7 days.
              runbook: docs/operations/security.md#renew-a-certificate

  - interval: 1m
    input_series:
      - series: annulet_certificate_expiry_timestamp_seconds{job="annulet",certificate="ca"}
        values: 7689600x15
      - series: annulet_certificate_expiry_timestamp_seconds{job="annulet-2",certificate="ca"}
        values: 7862400x15
      - series: annulet_certificate_expiry_timestamp_seconds{job="annulet-2",certificate="node"}
        values: 3456000x15
    alert_rule_test:
      - { alertname: AnnuletCaExpiring, eval_time: 9m, exp_alerts: [] }
      - alertname: AnnuletCaExpiring
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet }
            exp_annotations:
              summary: The CA certificate of annulet expires within 90 days.
              runbook: docs/operations/security.md#rotate-the-ca

  - interval: 1m
    input_series:
      - series: annulet_certificate_errors_total{job="annulet",instance="kv-1"}
        values: 0x4 1x70
      - series: annulet_certificate_errors_total{job="annulet",instance="kv-2"}
        values: 3x75
    alert_rule_test:
      - { alertname: AnnuletCertificateReloadFailed, eval_time: 4m, exp_alerts: [] }
      - alertname: AnnuletCertificateReloadFailed
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 could not load its changed certificate files.
              runbook: docs/operations/security.md#renew-a-certificate
      - { alertname: AnnuletCertificateReloadFailed, eval_time: 70m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: annulet_build_info{job="annulet",instance="kv-1",version="1"}
        values: 1x1440
      - series: annulet_build_info{job="annulet",instance="kv-2",version="2"}
        values: 1x1440
      - series: annulet_build_info{job="annulet-2",instance="kv-3",version="1"}
        values: 1x1440
      - series: annulet_build_info{job="annulet-2",instance="kv-4",version="1"}
        values: 1x1440
    alert_rule_test:
      - { alertname: AnnuletMixedVersions, eval_time: 23h, exp_alerts: [] }
      - alertname: AnnuletMixedVersions
        eval_time: 1d
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet }
            exp_annotations:
              summary: The nodes of annulet have run different versions for a day.
              runbook: docs/operations/upgrade.md#rolling-upgrade

  - interval: 1m
    input_series:
      - series: annulet_log_lines_dropped_total{job="annulet",instance="kv-1"}
        values: 0x4 9x25
      - series: annulet_log_lines_dropped_total{job="annulet",instance="kv-2"}
        values: 3x30
    alert_rule_test:
      - { alertname: AnnuletLogLinesDropped, eval_time: 4m, exp_alerts: [] }
      - alertname: AnnuletLogLinesDropped
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 drops log lines because its standard error is blocked.
              runbook: docs/operations/monitoring.md#logs
      - { alertname: AnnuletLogLinesDropped, eval_time: 25m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: annulet_bucket_used_bytes{job="annulet",instance="kv-1",bucket="full"}
        values: 95x40
      - series: annulet_bucket_limit_bytes{job="annulet",instance="kv-1",bucket="full"}
        values: 100x40
      - series: annulet_bucket_evicting{job="annulet",instance="kv-1",bucket="full"}
        values: 0x40
      - series: annulet_bucket_used_bytes{job="annulet",instance="kv-1",bucket="roomy"}
        values: 85x40
      - series: annulet_bucket_limit_bytes{job="annulet",instance="kv-1",bucket="roomy"}
        values: 100x40
      - series: annulet_bucket_evicting{job="annulet",instance="kv-1",bucket="roomy"}
        values: 0x40
      - series: annulet_bucket_used_bytes{job="annulet",instance="kv-1",bucket="cache"}
        values: 95x40
      - series: annulet_bucket_limit_bytes{job="annulet",instance="kv-1",bucket="cache"}
        values: 100x40
      - series: annulet_bucket_evicting{job="annulet",instance="kv-1",bucket="cache"}
        values: 1x40
    alert_rule_test:
      - { alertname: AnnuletQuotaNearlyReached, eval_time: 9m, exp_alerts: [] }
      - alertname: AnnuletQuotaNearlyReached
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, bucket: full }
            exp_annotations:
              summary: Bucket full uses more than 90% of its quota.
              runbook: docs/operations/troubleshooting.md#a-bucket-reaches-its-quota

  - interval: 1m
    input_series:
      - series: annulet_bucket_quota_refusals_total{job="annulet",instance="kv-1",bucket="full"}
        values: 0x4 1+1x20
      - series: annulet_bucket_quota_refusals_total{job="annulet",instance="kv-1",bucket="raised"}
        values: 7x25
    alert_rule_test:
      - { alertname: AnnuletQuotaReached, eval_time: 5m, exp_alerts: [] }
      - alertname: AnnuletQuotaReached
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, job: annulet, bucket: full }
            exp_annotations:
              summary: Bucket full refuses writes because of its quota.
              runbook: docs/operations/troubleshooting.md#a-bucket-reaches-its-quota

  - interval: 1m
    input_series:
      - series: annulet_bucket_used_bytes{job="annulet",instance="kv-1",bucket="over"}
        values: 120x40
      - series: annulet_bucket_limit_bytes{job="annulet",instance="kv-1",bucket="over"}
        values: 100x40
      - series: annulet_bucket_evicting{job="annulet",instance="kv-1",bucket="over"}
        values: 1x40
      - series: annulet_bucket_write_delay_seconds_total{job="annulet",instance="kv-1",bucket="slowed"}
        values: 0+60x40
      - series: annulet_bucket_used_bytes{job="annulet",instance="kv-1",bucket="steady"}
        values: 102x40
      - series: annulet_bucket_limit_bytes{job="annulet",instance="kv-1",bucket="steady"}
        values: 100x40
      - series: annulet_bucket_evicting{job="annulet",instance="kv-1",bucket="steady"}
        values: 1x40
      - series: annulet_bucket_write_delay_seconds_total{job="annulet",instance="kv-1",bucket="steady"}
        values: 0+1x40
      - series: annulet_bucket_used_bytes{job="annulet",instance="kv-1",bucket="quota"}
        values: 120x40
      - series: annulet_bucket_limit_bytes{job="annulet",instance="kv-1",bucket="quota"}
        values: 100x40
      - series: annulet_bucket_evicting{job="annulet",instance="kv-1",bucket="quota"}
        values: 0x40
    alert_rule_test:
      - { alertname: AnnuletEvictionBehind, eval_time: 14m, exp_alerts: [] }
      - alertname: AnnuletEvictionBehind
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, bucket: over }
            exp_annotations:
              summary: Eviction does not keep up in bucket over.
              runbook: docs/operations/troubleshooting.md#eviction-does-not-keep-up
          - exp_labels: { severity: warning, job: annulet, bucket: slowed }
            exp_annotations:
              summary: Eviction does not keep up in bucket slowed.
              runbook: docs/operations/troubleshooting.md#eviction-does-not-keep-up

  - interval: 1m
    input_series:
      - series: annulet_bucket_headers{job="annulet",instance="kv-1",bucket="stuck"}
        values: 0+900x40
      - series: annulet_bucket_purge_delayed{job="annulet",instance="kv-1",bucket="stuck"}
        values: 1x40
      - series: annulet_bucket_evicting{job="annulet",instance="kv-1",bucket="stuck"}
        values: 1x40
      - series: annulet_bucket_headers{job="annulet",instance="kv-1",bucket="idle"}
        values: 900x40
      - series: annulet_bucket_purge_delayed{job="annulet",instance="kv-1",bucket="idle"}
        values: 1x40
      - series: annulet_bucket_evicting{job="annulet",instance="kv-1",bucket="idle"}
        values: 1x40
      - series: annulet_bucket_headers{job="annulet",instance="kv-1",bucket="purging"}
        values: 0+900x40
      - series: annulet_bucket_purge_delayed{job="annulet",instance="kv-1",bucket="purging"}
        values: 0x40
      - series: annulet_bucket_evicting{job="annulet",instance="kv-1",bucket="purging"}
        values: 1x40
      - series: annulet_bucket_headers{job="annulet",instance="kv-1",bucket="quota"}
        values: 0+900x40
      - series: annulet_bucket_purge_delayed{job="annulet",instance="kv-1",bucket="quota"}
        values: 1x40
      - series: annulet_bucket_evicting{job="annulet",instance="kv-1",bucket="quota"}
        values: 0x40
    alert_rule_test:
      - { alertname: AnnuletCacheHeadersAccumulating, eval_time: 15m, exp_alerts: [] }
      - alertname: AnnuletCacheHeadersAccumulating
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, bucket: stuck }
            exp_annotations:
              summary: Bucket stuck accumulates headers while purging is delayed.
              runbook: docs/operations/troubleshooting.md#headers-accumulate-in-a-cache

  - name: one node is at its connection limit, and another closes idle connections
    interval: 1m
    input_series:
      - series: annulet_connections_closed_total{job="annulet",instance="kv-1",why="room"}
        values: 0x10 1+1x10
      - series: annulet_connections_closed_total{job="annulet",instance="kv-2",why="idle"}
        values: 0+60x20
    alert_rule_test:
      - { alertname: AnnuletConnectionLimit, eval_time: 12m, exp_alerts: [] }
      - alertname: AnnuletConnectionLimit
        eval_time: 18m
        exp_alerts:
          - exp_labels: { severity: warning, job: annulet, instance: kv-1 }
            exp_annotations:
              summary: kv-1 closes connections to stay within limits.connections.
              runbook: docs/operations/troubleshooting.md#connection-limit
