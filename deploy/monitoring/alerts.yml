# Prometheus alert rules for Annulet; see docs/operations/monitoring.md#alerts.
# They expect one scrape job per cluster, with "annulet" but not "gateway" in its name.
groups:
  - name: annulet-availability
    rules:
      - alert: AnnuletNodeDown
        expr: up{job=~".*annulet.*",job!~".*gateway.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} is down, or Prometheus cannot scrape it.'
          runbook: docs/operations/troubleshooting.md#a-node-is-down

      # A node that restarts at once is never down for long, and its counters start again at 0.
      - alert: AnnuletNodeCrashed
        expr: time() - max_over_time(annulet_unclean_start_timestamp_seconds[1h]) < 3600
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has restarted after a crash or a failure of its store.'
          runbook: docs/operations/troubleshooting.md#the-node-exits

      # With three replicas, two nodes that are down can leave a partition without a quorum.
      - alert: AnnuletQuorumAtRisk
        expr: |
          count by (job) (up{job=~".*annulet.*",job!~".*gateway.*"} == 0) > 1
          or max by (job) (up{job=~".*annulet.*",job!~".*gateway.*"}) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: 'Several or all nodes of {{ $labels.job }} are down, so keys may be unavailable.'
          runbook: docs/operations/troubleshooting.md#a-node-is-down

      - alert: AnnuletNoTargets
        expr: absent(up{job=~".*annulet.*",job!~".*gateway.*"})
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'Prometheus has no scrape job with "annulet" in its name.'
          runbook: docs/operations/monitoring.md#prometheus-metrics

      - alert: AnnuletMetadataVoteStuck
        expr: annulet_epoch_unfinished == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} cannot reach a majority of the metadata voters.'
          runbook: docs/operations/troubleshooting.md#metadata-quorum-is-lost

      - alert: AnnuletClockSkew
        expr: annulet_clock_trusted == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} refuses writes because its clock differs from its peers.'
          runbook: docs/operations/troubleshooting.md#clock-skew

      - alert: AnnuletClocksJumped
        expr: annulet_safe_time_lag_seconds > 3600
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} saw all clocks jump ahead, or the cluster was stopped.'
          runbook: docs/operations/repair.md#safe-time

      - alert: AnnuletOverloaded
        expr: |
          sum without (kind) (rate(annulet_refusals_total{kind=~"overloaded|too_late"}[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} keeps refusing requests because it is overloaded.'
          runbook: docs/operations/troubleshooting.md#overload

      - alert: AnnuletConnectionLimit
        expr: |
          sum without (why) (rate(annulet_connections_closed_total{why=~"room|limit"}[15m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} closes connections to stay within limits.connections.'
          runbook: docs/operations/troubleshooting.md#connection-limit

  - name: annulet-storage
    rules:
      # The default of limits.disk_soft_percent.
      - alert: AnnuletDiskFilling
        expr: annulet_disk_free_bytes / annulet_disk_total_bytes < 0.2
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'The data disk of {{ $labels.instance }} is more than 80% full.'
          runbook: docs/operations/troubleshooting.md#disk-full

      # The default of limits.disk_reserve_bytes. The refusals cover a node with a larger reserve.
      - alert: AnnuletDiskFull
        expr: |
          annulet_disk_free_bytes < 2 ^ 30
          or sum without (kind) (rate(annulet_refusals_total{kind="full"}[5m])) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} refuses new values because its disk is full.'
          runbook: docs/operations/troubleshooting.md#disk-full

      # Only the controller reports it, and that role can move to another node.
      - alert: AnnuletNoSpaceForRebuild
        expr: max by (job) (annulet_rebuild_shortfall_bytes) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: 'The disks of {{ $labels.job }} could not take the data of its largest node.'
          runbook: docs/operations/troubleshooting.md#keep-space-for-a-rebuild

      - alert: AnnuletSlowDisk
        expr: avg_over_time(annulet_disk_slow[5m]) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'The disk of {{ $labels.instance }} often takes over a second for a sync.'
          runbook: docs/operations/troubleshooting.md#slow-disk

      - alert: AnnuletForwardingLag
        expr: annulet_region_lag_seconds > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} is over a minute behind with writes for
            {{ $labels.to_region }}.
          runbook: docs/operations/regions.md#forwarding

      - alert: AnnuletWriteStalls
        expr: rate(annulet_store_write_stall_seconds_total[5m]) > 0.1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} stalls writes for more than 10% of the time.'
          runbook: docs/operations/troubleshooting.md#write-stalls

      - alert: AnnuletCompactionFailed
        expr: increase(annulet_store_background_errors_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: 'A flush or compaction failed on {{ $labels.instance }}.'
          runbook: docs/operations/troubleshooting.md#write-stalls

      - alert: AnnuletCorruptData
        expr: |
          increase(annulet_damaged_total[1h]) > 0
          or increase(annulet_hints_damaged_total[1h]) > 0
          or annulet_damaged_waiting > 0
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} has found corrupt data.'
          runbook: docs/operations/troubleshooting.md#corrupt-data

  - name: annulet-buckets
    rules:
      # Each node enforces its own share of a quota, so the fullest node counts.
      - alert: AnnuletQuotaNearlyReached
        expr: |
          max by (job, bucket) (
            annulet_bucket_used_bytes / annulet_bucket_limit_bytes > 0.9
            and annulet_bucket_evicting == 0
          )
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'Bucket {{ $labels.bucket }} uses more than 90% of its quota.'
          runbook: docs/operations/troubleshooting.md#a-bucket-reaches-its-quota

      - alert: AnnuletQuotaReached
        expr: max by (job, bucket) (rate(annulet_bucket_quota_refusals_total[5m]) > 0)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'Bucket {{ $labels.bucket }} refuses writes because of its quota.'
          runbook: docs/operations/troubleshooting.md#a-bucket-reaches-its-quota

      # Delaying writes can keep a bucket near its limit, so the delay counts too.
      - alert: AnnuletEvictionBehind
        expr: |
          max by (job, bucket) (
            (annulet_bucket_used_bytes / annulet_bucket_limit_bytes > 1.1 and annulet_bucket_evicting == 1)
            or rate(annulet_bucket_write_delay_seconds_total[5m]) > 0.1
          )
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'Eviction does not keep up in bucket {{ $labels.bucket }}.'
          runbook: docs/operations/troubleshooting.md#eviction-does-not-keep-up

      # Earlier than AnnuletPurgeDelayed, because the size limit does not bound headers.
      - alert: AnnuletCacheHeadersAccumulating
        expr: |
          max by (job, bucket) (
            delta(annulet_bucket_headers[10m]) > 0
            and annulet_bucket_purge_delayed == 1
            and annulet_bucket_evicting == 1
          )
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'Bucket {{ $labels.bucket }} accumulates headers while purging is delayed.'
          runbook: docs/operations/troubleshooting.md#headers-accumulate-in-a-cache

  - name: annulet-repair
    rules:
      - alert: AnnuletRepairLag
        expr: annulet_repair_lag_seconds > 300 + 2 * annulet_repair_interval_seconds
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} may be more than 5 minutes behind a peer.'
          runbook: docs/operations/repair.md#repair-lag

      - alert: AnnuletAutoRemoveRefused
        expr: annulet_auto_remove_refused > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} refuses to remove unreachable nodes automatically.'
          runbook: docs/operations/scaling.md#when-a-node-is-not-removed

      - alert: AnnuletRecoveryStuck
        expr: annulet_recovering_ranges > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has not finished recovering from a crash.'
          runbook: docs/operations/crash-recovery.md#recovery-does-not-finish

      - alert: AnnuletPurgeDelayed
        expr: annulet_purge_delays > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} cannot purge deleted and expired keys.'
          runbook: docs/operations/purging.md#purging-is-delayed

      # Delaying writes keeps the backlog small, so the delay counts too.
      - alert: AnnuletPurgeBehind
        expr: |
          max by (job, instance) (
            (annulet_worker_backlog{worker="purge"} > 100000)
              > on (job, instance) annulet_store_keys / 2
            or rate(annulet_purge_write_delay_seconds_total[5m]) > 0.1
          )
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} does not remove dead keys as fast as they are written.'
          runbook: docs/operations/purging.md#purging-falls-behind

      - alert: AnnuletWorkerFailing
        expr: annulet_worker_failing == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'The {{ $labels.worker }} worker of {{ $labels.instance }} keeps failing.'
          runbook: docs/operations/status.md#a-worker-fails

      - alert: AnnuletHintsQuarantined
        expr: annulet_hints_aside > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} holds quarantined hints, which may be writes that no replica has.'
          runbook: docs/operations/repair.md#quarantined-hints

      - alert: AnnuletHintsUndelivered
        expr: annulet_hints_waiting > 0
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has held undelivered hints for a day.'
          runbook: docs/operations/troubleshooting.md#a-node-is-down

  - name: annulet-maintenance
    rules:
      # Lower both thresholds for node certificates if your issuer renews short-lived ones.
      - alert: AnnuletCertificateExpiring
        expr: |
          annulet_certificate_expiry_timestamp_seconds{certificate="node"} - time() < 30 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'The certificate of {{ $labels.instance }} expires within 30 days.'
          runbook: docs/operations/security.md#renew-a-certificate

      - alert: AnnuletCertificateExpiryImminent
        expr: annulet_certificate_expiry_timestamp_seconds{certificate="node"} - time() < 7 * 86400
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: 'The certificate of {{ $labels.instance }} expires within 7 days.'
          runbook: docs/operations/security.md#renew-a-certificate

      - alert: AnnuletCaExpiring
        expr: |
          min by (job) (annulet_certificate_expiry_timestamp_seconds{certificate="ca"})
          - time() < 90 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'The CA certificate of {{ $labels.job }} expires within 90 days.'
          runbook: docs/operations/security.md#rotate-the-ca

      - alert: AnnuletCertificateReloadFailed
        expr: increase(annulet_certificate_errors_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} could not load its changed certificate files.'
          runbook: docs/operations/security.md#renew-a-certificate

      - alert: AnnuletMixedVersions
        expr: count by (job) (count by (job, version) (annulet_build_info)) > 1
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: 'The nodes of {{ $labels.job }} have run different versions for a day.'
          runbook: docs/operations/upgrade.md#rolling-upgrade

      - alert: AnnuletLogLinesDropped
        expr: increase(annulet_log_lines_dropped_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} drops log lines because its standard error is blocked.'
          runbook: docs/operations/monitoring.md#logs
