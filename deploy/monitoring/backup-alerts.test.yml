# Run with `promtool test rules backup-alerts.test.yml`. Each test starts at time 0.
rule_files: [backup-alerts.yml]
evaluation_interval: 5m
tests:
  - name: the second backup of one cluster is missing
    interval: 5m
    input_series:
      - series: annulet_backup_last_start_timestamp_seconds{location="s3://b",cluster="a"}
        values: 3600x460
      - series: annulet_backup_last_start_timestamp_seconds{location="s3://b",cluster="b"}
        values: 3600x420 90000x40
    alert_rule_test:
      - { alertname: AnnuletBackupOld, eval_time: 37h, exp_alerts: [] }
      - { alertname: AnnuletBackupMetricMissing, eval_time: 38h, exp_alerts: [] }
      - alertname: AnnuletBackupOld
        eval_time: 38h
        exp_alerts:
          - exp_labels: { severity: critical, location: "s3://b", cluster: a }
            exp_annotations:
              summary: s3://b has no complete backup from the last 36 hours.
              runbook: docs/operations/nightly-backups.md#alerts

  - name: the first backup replaces the sample without a cluster
    interval: 5m
    input_series:
      - series: annulet_backup_last_start_timestamp_seconds{location="s3://b"}
        values: 0x456 stale
      - series: annulet_backup_last_start_timestamp_seconds{location="s3://b",cluster="a"}
        values: _x457 136000x30
    alert_rule_test:
      - alertname: AnnuletBackupOld
        eval_time: 37h
        exp_alerts:
          - exp_labels: { severity: critical, location: "s3://b" }
            exp_annotations:
              summary: s3://b has no complete backup from the last 36 hours.
              runbook: docs/operations/nightly-backups.md#alerts
      - { alertname: AnnuletBackupOld, eval_time: 40h, exp_alerts: [] }
      - { alertname: AnnuletBackupMetricMissing, eval_time: 40h, exp_alerts: [] }

  - name: one CronJob succeeds, and one never does
    interval: 5m
    input_series:
      - series: kube_cronjob_created{namespace="shop",cronjob="annulet-backup"}
        values: 0x460
      - series: kube_cronjob_status_last_successful_time{namespace="shop",cronjob="annulet-backup"}
        values: _x300 90000x160
      - series: kube_cronjob_created{namespace="test",cronjob="annulet-backup"}
        values: 0x460
      - series: kube_cronjob_created{namespace="shop",cronjob="postgres-backup"}
        values: 0x460
    alert_rule_test:
      - { alertname: AnnuletBackupCronJobFailing, eval_time: 36h, exp_alerts: [] }
      - { alertname: AnnuletBackupMetricMissing, eval_time: 37h, exp_alerts: [] }
      - alertname: AnnuletBackupCronJobFailing
        eval_time: 37h
        exp_alerts:
          - exp_labels: { severity: critical, namespace: test, cronjob: annulet-backup }
            exp_annotations:
              summary: test/annulet-backup has not succeeded for 36 hours.
              runbook: docs/operations/nightly-backups.md#alerts

  - name: no job has ever reported
    interval: 5m
    alert_rule_test:
      - { alertname: AnnuletBackupMetricMissing, eval_time: 55m, exp_alerts: [] }
      - alertname: AnnuletBackupMetricMissing
        eval_time: 65m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: &missing
              summary: A backup job reports no metric, so its failure would go unnoticed.
              runbook: docs/operations/nightly-backups.md#alerts

  - name: two of three jobs disappear
    interval: 5m
    input_series:
      - series: annulet_backup_last_start_timestamp_seconds{location="s3://a",cluster="a"}
        values: 1x40
      - series: annulet_backup_last_start_timestamp_seconds{location="s3://b",cluster="b"}
        values: 1x12 stale
      - series: kube_cronjob_created{namespace="shop",cronjob="annulet-backup"}
        values: 0x12 stale
    alert_rule_test:
      - { alertname: AnnuletBackupMetricMissing, eval_time: 2h, exp_alerts: [] }
      - alertname: AnnuletBackupMetricMissing
        eval_time: 3h
        exp_alerts:
          - exp_labels: { severity: warning, location: "s3://b" }
            exp_annotations: *missing
          - exp_labels: { severity: warning, namespace: shop, cronjob: annulet-backup }
            exp_annotations: *missing

  - name: the job's clock is 90 days ahead, and a backup is damaged
    interval: 5m
    input_series:
      - series: annulet_backup_last_start_timestamp_seconds{location="s3://b",cluster="a"}
        values: 7776000x24
      - series: annulet_backups_damaged{location="s3://b"}
        values: 0x12 2x12
    alert_rule_test:
      - { alertname: AnnuletBackupDamaged, eval_time: 1h, exp_alerts: [] }
      - alertname: AnnuletBackupDamaged
        eval_time: 2h
        exp_alerts:
          - exp_labels: { severity: warning, location: "s3://b" }
            exp_annotations:
              summary: s3://b has backups that are corrupt or unreadable.
              runbook: docs/operations/nightly-backups.md#alerts
      - alertname: AnnuletBackupOld
        eval_time: 1h
        exp_alerts:
          - exp_labels: { severity: critical, location: "s3://b", cluster: a }
            exp_annotations:
              summary: s3://b has no complete backup from the last 36 hours.
              runbook: docs/operations/nightly-backups.md#alerts

  - name: pruning fails under systemd and in one of two CronJobs
    interval: 5m
    input_series:
      - series: annulet_backup_prune_failed{instance="a:9100"}
        values: 0x432 1x30
      - series: kube_cronjob_created{namespace="shop",cronjob="annulet-prune"}
        values: 0x460
      - series: kube_cronjob_status_last_successful_time{namespace="shop",cronjob="annulet-prune"}
        values: _x300 90000x160
      - series: kube_cronjob_created{namespace="test",cronjob="annulet-prune"}
        values: 0x460
    alert_rule_test:
      - { alertname: AnnuletBackupPruneFailing, eval_time: 36h, exp_alerts: [] }
      - alertname: AnnuletBackupPruneFailing
        eval_time: 38h
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:9100" }
            exp_annotations: &unpruned
              summary: Old backups are not being deleted, so their storage will fill up.
              runbook: docs/operations/nightly-backups.md#alerts
          - exp_labels: { severity: warning, namespace: test, cronjob: annulet-prune }
            exp_annotations: *unpruned
