# Prometheus alert rules for nightly backups; see docs/operations/nightly-backups.md#alerts.
# Load this file only if you have such a job, because a missing metric fires an alert.
groups:
  - name: annulet-backup
    rules:
      # A backup counts from its start, so 36 hours allow a nightly one to take 12.
      # A time far ahead comes from a wrong clock, and proves nothing.
      - alert: AnnuletBackupOld
        expr: |
          abs(time() - max by (location, cluster) (annulet_backup_last_start_timestamp_seconds))
            > 36 * 3600
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.location }} has no complete backup from the last 36 hours.'
          runbook: docs/operations/nightly-backups.md#alerts

      # The metrics of kube-state-metrics. A CronJob that has never succeeded has only the second.
      - alert: AnnuletBackupCronJobFailing
        expr: |
          time() - max by (namespace, cronjob) (
            kube_cronjob_status_last_successful_time{cronjob=~".*annulet.*-backup"}
            or kube_cronjob_created{cronjob=~".*annulet.*-backup"}
          ) > 36 * 3600
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.namespace }}/{{ $labels.cronjob }} has not succeeded for 36 hours.'
          runbook: docs/operations/nightly-backups.md#alerts

      - alert: AnnuletBackupDamaged
        expr: max by (location) (annulet_backups_damaged) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.location }} has backups that are corrupt or unreadable.'
          runbook: docs/operations/nightly-backups.md#alerts

      # The systemd unit, or the chart's CronJob.
      - alert: AnnuletBackupPruneFailing
        expr: |
          max by (instance) (annulet_backup_prune_failed) > 0
          or time() - max by (namespace, cronjob) (
            kube_cronjob_status_last_successful_time{cronjob=~".*annulet.*-prune"}
            or kube_cronjob_created{cronjob=~".*annulet.*-prune"}
          ) > 36 * 3600
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Old backups are not being deleted, so their storage will fill up.
          runbook: docs/operations/nightly-backups.md#alerts

      # Either one of several jobs has disappeared within a week, or there is no job at all.
      - alert: AnnuletBackupMetricMissing
        expr: |
          (
            group by (location) (last_over_time(annulet_backup_last_start_timestamp_seconds[7d]))
            unless on (location) annulet_backup_last_start_timestamp_seconds
          ) or (
            group by (namespace, cronjob) (
              last_over_time(kube_cronjob_created{cronjob=~".*annulet.*-backup"}[7d])
            ) unless on (namespace, cronjob) kube_cronjob_created
          ) or on () (
            absent(annulet_backup_last_start_timestamp_seconds)
            and absent(kube_cronjob_created{cronjob=~".*annulet.*-backup"})
          )
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: A backup job reports no metric, so its failure would go unnoticed.
          runbook: docs/operations/nightly-backups.md#alerts
