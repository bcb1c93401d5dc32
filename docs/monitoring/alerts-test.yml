# Run by scripts/test: promtool test rules docs/monitoring/alerts-test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: bftfs_client_reply_mismatch_total{instance="a", job="bftfs-mount", replica="2"}
        values: 0x5 1x10
      - series: bftfs_client_reply_mismatch_total{instance="a", job="bftfs-mount", replica="1"}
        values: 0x15
      - series: bftfs_certificate_validity_seconds{instance="b", job="bftfs-node"}
        values: 2505600x15
      - series: bftfs_seen_certificate_validity_seconds{instance="b", owner="client 5"}
        values: 2505600x15
      - series: bftfs_seen_certificate_validity_seconds{instance="b", owner="CA"}
        values: 2592000x15
      - series: bftfs_ready{instance="b", job="bftfs-node"}
        values: 1x5 0x10
    alert_rule_test:
      - eval_time: 5m
        alertname: BftfsReplicaLies
      - eval_time: 7m
        alertname: BftfsReplicaLies
        exp_alerts:
          - exp_labels: {severity: critical, replica: "2"}
            exp_annotations:
              summary: Replica 2 gives answers that a quorum contradicts
      - eval_time: 9m
        alertname: BftfsReplicaNotReady
      - eval_time: 12m
        alertname: BftfsReplicaNotReady
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, job: bftfs-node}
            exp_annotations:
              summary: The replica at b does not take part in the agreement
      - eval_time: 1m
        alertname: BftfsCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, job: bftfs-node}
            exp_annotations:
              summary: The certificate at b expires in 29d 0h 0m 0s
      - eval_time: 1m
        alertname: BftfsSeenCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, owner: client 5}
            exp_annotations:
              summary: The certificate of client 5 expires in 29d 0h 0m 0s
  # A mount loses changes and dies. Another one misses a single scrape.
  - interval: 1m
    input_series:
      - series: bftfs_lost_changes_total{instance="a", job="bftfs-mount"}
        values: 0x4 7x2 stale
      - series: up{instance="a", job="bftfs-mount"}
        values: 1x7 0x10
      - series: up{instance="c", job="bftfs-mount"}
        values: 1x9 0 1x7
    alert_rule_test:
      - eval_time: 4m
        alertname: BftfsChangesLost
      - eval_time: 15m
        alertname: BftfsChangesLost
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, job: bftfs-mount}
            exp_annotations:
              summary: The mount at a has lost 7 changes
      - eval_time: 10m
        alertname: BftfsMountDown
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, job: bftfs-mount}
            exp_annotations:
              summary: The mount at a does not answer
  # Both mounts are connected, but the replicas order nothing for the first.
  - interval: 1m
    input_series:
      - series: bftfs_ready{instance="a", job="bftfs-mount"}
        values: 1x5
      - series: bftfs_quorum_wait_seconds{instance="a", job="bftfs-mount"}
        values: 0 10+60x4
      - series: bftfs_quorum_wait_seconds{instance="c", job="bftfs-mount"}
        values: 0x5
    alert_rule_test:
      - eval_time: 3m
        alertname: BftfsMountWithoutQuorum
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, job: bftfs-mount}
            exp_annotations:
              summary: The mount at a reaches no quorum, so its calls wait
  # Another organisation's replica dies. The cluster of c has one replica.
  - interval: 1m
    input_series:
      - series: bftfs_faults_tolerated{instance="b", job="bftfs-node"}
        values: 1x4 0x10
      - series: bftfs_peer_connected{instance="b", job="bftfs-node", peer="replica 1"}
        values: 1x15
      - series: bftfs_peer_connected{instance="b", job="bftfs-node", peer="replica 2"}
        values: 1x15
      - series: bftfs_peer_connected{instance="b", job="bftfs-node", peer="replica 3"}
        values: 1x4 0x10
      - series: bftfs_faults_tolerated{instance="c", job="bftfs-node"}
        values: 0x15
    alert_rule_test:
      - eval_time: 9m
        alertname: BftfsNoFaultTolerated
      - eval_time: 11m
        alertname: BftfsNoFaultTolerated
        exp_alerts:
          - exp_labels: {severity: critical, instance: b, job: bftfs-node}
            exp_annotations:
              summary: As the replica at b sees it, no other replica may fail
      - eval_time: 9m
        alertname: BftfsPeerDown
      - eval_time: 11m
        alertname: BftfsPeerDown
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, job: bftfs-node, peer: replica 3}
            exp_annotations:
              summary: The replica at b has no link to replica 3
  # The last backup will be two days old after ten minutes.
  - interval: 1m
    input_series:
      - series: bftfs_backup_timestamp_seconds{instance="b", job="node"}
        values: -172200+0x15
    alert_rule_test:
      - eval_time: 9m
        alertname: BftfsBackupOld
      - eval_time: 11m
        alertname: BftfsBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, job: node}
            exp_annotations:
              summary: The last backup at b is more than two days old
      # Its host still reports, and the site signs no receipts.
      - eval_time: 11m
        alertname: BftfsBackupGone
      - eval_time: 11m
        alertname: BftfsReceiptOld
  # Host b vanishes with both jobs. After 51 hours, more than the rules look back, c has them.
  - interval: 1h
    input_series:
      - series: bftfs_backup_timestamp_seconds{instance="b", job="node"}
        values: "0"
      - series: bftfs_receipt_timestamp_seconds{instance="b", job="node", path="/a", signer="east"}
        values: "0"
      - series: bftfs_backup_timestamp_seconds{instance="c", job="node"}
        values: _x51 183600
      - series: bftfs_receipt_timestamp_seconds{instance="c", job="node", path="/a", signer="east"}
        values: _x51 183600
    alert_rule_test:
      - eval_time: 47h
        alertname: BftfsBackupGone
      - eval_time: 47h
        alertname: BftfsReceiptOld
      - eval_time: 49h
        alertname: BftfsBackupGone
        exp_alerts:
          - exp_labels: {severity: warning, job: node}
            exp_annotations:
              summary: No host reports backups any more, and the last is more than two days old
      - eval_time: 49h
        alertname: BftfsReceiptOld
        exp_alerts:
          - exp_labels: {severity: warning, job: node, path: /a, signer: east}
            exp_annotations:
              summary: The receipts of /a have not succeeded for two days
      - eval_time: 50h
        alertname: BftfsBackupGone
        exp_alerts:
          - exp_labels: {severity: warning, job: node}
            exp_annotations:
              summary: No host reports backups any more, and the last is more than two days old
      - eval_time: 50h
        alertname: BftfsReceiptOld
        exp_alerts:
          - exp_labels: {severity: warning, job: node, path: /a, signer: east}
            exp_annotations:
              summary: The receipts of /a have not succeeded for two days
      - eval_time: 52h
        alertname: BftfsBackupGone
      - eval_time: 52h
        alertname: BftfsReceiptOld
  # /a stops, /b has moved and left its file behind, and /c is ended on purpose.
  - interval: 1m
    input_series:
      - series: bftfs_receipt_timestamp_seconds{instance="b", job="node", path="/a", signer="east"}
        values: -172200+0x15
      - series: bftfs_receipt_timestamp_seconds{instance="b", job="node", path="/b", signer="east"}
        values: -172200+0x15
      - series: bftfs_receipt_timestamp_seconds{instance="c", job="node", path="/b", signer="east"}
        values: 0x15
      - series: bftfs_receipt_timestamp_seconds{instance="b", job="node", path="/c", signer="east"}
        values: -172200 9e99 stale
    alert_rule_test:
      - eval_time: 9m
        alertname: BftfsReceiptOld
      - eval_time: 11m
        alertname: BftfsReceiptOld
        exp_alerts:
          - exp_labels: {severity: warning, job: node, path: /a, signer: east}
            exp_annotations:
              summary: The receipts of /a have not succeeded for two days
  # A schedule stops. Replica c only catches up after a restart.
  - interval: 1m
    input_series:
      - series: bftfs_snapshot_schedule_late{instance="b", job="bftfs-node", schedule="hourly"}
        values: 0x4 1x10
      - series: bftfs_snapshot_schedule_late{instance="b", job="bftfs-node", schedule="daily"}
        values: 0x15
      - series: bftfs_snapshot_schedule_late{instance="c", job="bftfs-node", schedule="daily"}
        values: 0x8 1x2 0x3
    alert_rule_test:
      - eval_time: 9m
        alertname: BftfsScheduleLate
      - eval_time: 11m
        alertname: BftfsScheduleLate
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, job: bftfs-node, schedule: hourly}
            exp_annotations:
              summary: The replica at b misses a snapshot of hourly
  # The clocks have jumped a day ahead and returned. That of c was only set late after a boot.
  - interval: 1m
    input_series:
      - series: bftfs_time_ahead_seconds{instance="a"}
        values: 2x15
      - series: bftfs_time_ahead_seconds{instance="b"}
        values: 0x4 86400-60x10
      - series: bftfs_time_ahead_seconds{instance="c"}
        values: 0x8 3600x2 0x3
    alert_rule_test:
      - eval_time: 9m
        alertname: BftfsTimeAhead
      - eval_time: 11m
        alertname: BftfsTimeAhead
        exp_alerts:
          - exp_labels: {severity: warning, instance: b}
            exp_annotations:
              summary: The cluster's time is 23h 54m 0s ahead of the clock at b
  # Holds add up.
  - interval: 1m
    input_series:
      - series: bftfs_holds{instance="a"}
        values: 766+1x3
    alert_rule_test:
      - eval_time: 1m
        alertname: BftfsHoldsNearLimit
      - eval_time: 2m
        alertname: BftfsHoldsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Of the 1024 holds, 768 are taken
  # A client spends its reservation. All others have none on purpose.
  - interval: 1m
    input_series:
      - series: bftfs_reservation_set{directory="/a", client="2", resource="bytes"}
        values: 100x20
      - series: bftfs_reservation_left{directory="/a", client="2", resource="bytes"}
        values: 20x9 19x10
      - series: bftfs_reservation_set{directory="/a", client="others", resource="bytes"}
        values: 0x20
      - series: bftfs_reservation_left{directory="/a", client="others", resource="bytes"}
        values: 0x20
      - series: bftfs_capacity_limit{resource="bytes"}
        values: 200x20
      - series: bftfs_capacity_used{resource="bytes"}
        values: 170x20
      - series: bftfs_capacity_reserved{resource="bytes"}
        values: 19x20
    alert_rule_test:
      - eval_time: 16m
        alertname: BftfsCapacityNearlyUsed
        exp_alerts:
          - exp_labels: {severity: warning, resource: bytes}
            exp_annotations:
              summary: The file system has nearly used up its quota of bytes
      - eval_time: 14m
        alertname: BftfsReservationLow
      - eval_time: 16m
        alertname: BftfsReservationLow
        exp_alerts:
          - exp_labels: {severity: warning, directory: /a, client: "2", resource: bytes}
            exp_annotations:
              summary: Client 2 runs out of bytes in /a
  # Views change at a because its cluster is slow, and at b for other reasons.
  - interval: 1m
    input_series:
      - series: bftfs_view_changes_total{instance="a", job="bftfs-node"}
        values: 0+2x10
      - series: bftfs_slow_views_total{instance="a", job="bftfs-node", primary="0"}
        values: 0+1x10
      - series: bftfs_slow_views_total{instance="a", job="bftfs-node", primary="1"}
        values: 0+1x10
      - series: bftfs_view_changes_total{instance="b", job="bftfs-node"}
        values: 0+1x10
      - series: bftfs_slow_views_total{instance="b", job="bftfs-node", primary="0"}
        values: 0x10
    alert_rule_test:
      - eval_time: 10m
        alertname: BftfsViewsChange
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, job: bftfs-node}
            exp_annotations:
              summary: The replica at b left several views within ten minutes
  # Client 7 keeps delaying others, in two ways. Client 8 has just been named.
  - interval: 1m
    input_series:
      - series: bftfs_delay_seconds{instance="a", job="bftfs-node", client="7", cause="recalls"}
        values: 9x5
      - series: bftfs_delay_seconds{instance="a", job="bftfs-node", client="7", cause="fetches"}
        values: 3x5
      - series: bftfs_delay_seconds{instance="a", job="bftfs-node", client="8", cause="recalls"}
        values: _x5 6
    alert_rule_test:
      - eval_time: 5m
        alertname: BftfsClientDelaysOthers
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: bftfs-node, client: "7"}
            exp_annotations:
              summary: >-
                As the replica at a sees it, client 7 delays others. If other replicas agree,
                `bftfs-node admin revoke 7` stops it
  # The storage of b fails, while that of a only stumbles. Inodes run short.
  - interval: 1m
    input_series:
      - series: bftfs_cold_problem{instance="a", job="bftfs-node"}
        values: 0x18 1 0
      - series: bftfs_cold_problem{instance="b", job="bftfs-node"}
        values: 1x17 0 1 1
      - series: bftfs_store_damaged_blocks{instance="a", job="bftfs-node"}
        values: 0x18 3 3
      - series: bftfs_store_damaged_blocks{instance="b", job="bftfs-node"}
        values: 3x20
      - series: bftfs_store_repaired_blocks_total{instance="a", job="bftfs-node"}
        values: 7x20
      - series: bftfs_store_repaired_blocks_total{instance="b", job="bftfs-node"}
        values: 0x10 7x9
      - series: bftfs_capacity_limit{instance="a", job="bftfs-node", resource="bytes"}
        values: 100x20
      - series: bftfs_capacity_used{instance="a", job="bftfs-node", resource="bytes"}
        values: 89x20
      - series: bftfs_capacity_limit{instance="a", job="bftfs-node", resource="inodes"}
        values: 100x20
      - series: bftfs_capacity_used{instance="a", job="bftfs-node", resource="inodes"}
        values: 90x20
      - series: bftfs_capacity_reserved{instance="a", job="bftfs-node", resource="bytes"}
        values: 0x20
      - series: bftfs_capacity_reserved{instance="a", job="bftfs-node", resource="inodes"}
        values: 0x20
    alert_rule_test:
      - eval_time: 20m
        alertname: BftfsBucketFails
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, job: bftfs-node}
            exp_annotations:
              summary: The bucket of the replica at b fails or is slow
      - eval_time: 20m
        alertname: BftfsBlocksDamaged
        exp_alerts:
          - exp_labels: {severity: critical, instance: b, job: bftfs-node}
            exp_annotations:
              summary: The replica at b has damaged or refused blocks to repair
      - eval_time: 20m
        alertname: BftfsBlocksRepaired
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, job: bftfs-node}
            exp_annotations:
              summary: The disk or bucket of the replica at b has lost data
      - eval_time: 20m
        alertname: BftfsCapacityNearlyUsed
        exp_alerts:
          - exp_labels: {severity: warning, resource: inodes, job: bftfs-node}
            exp_annotations:
              summary: The file system has nearly used up its quota of inodes
  # The files outgrow a disk.
  - interval: 1m
    input_series:
      - series: bftfs_disk_free_bytes{instance="b"}
        values: 101x20 100x20
      - series: bftfs_disk_needed_bytes{instance="b"}
        values: 1x41
      - series: bftfs_disk_size_bytes{instance="b"}
        values: 1000x41
      - series: bftfs_room_low{instance="b", for="delegations"}
        values: 0x20 1x20
    alert_rule_test:
      - eval_time: 20m
        alertname: BftfsDiskFilling
      - eval_time: 40m
        alertname: BftfsDiskFilling
        exp_alerts:
          - exp_labels: {severity: warning, instance: b}
            exp_annotations:
              summary: Less than a tenth of the disk of the replica at b is left
      - eval_time: 20m
        alertname: BftfsRoomLow
      - eval_time: 40m
        alertname: BftfsRoomLow
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, for: delegations}
            exp_annotations:
              summary: The replica at b runs out of room for delegations
  # Replicas are connected, and still cannot be counted on.
  - interval: 1m
    input_series:
      - series: bftfs_peer_unreached{instance="b", peer="replica 3"}
        values: 0x4 1x10
      - series: bftfs_peer_stalled{instance="b", peer="replica 2"}
        values: 0x4 1x10
      - series: bftfs_file_descriptors{instance="b", kind="used"}
        values: 799x4 800x10
      - series: bftfs_file_descriptors{instance="b", kind="limit"}
        values: 1000x15
    alert_rule_test:
      - eval_time: 4m
        alertname: BftfsPeerUnreached
      - eval_time: 11m
        alertname: BftfsPeerUnreached
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, peer: replica 3}
            exp_annotations:
              summary: As b sees it, most clients do not reach replica 3
      - eval_time: 4m
        alertname: BftfsPeerStalled
      - eval_time: 11m
        alertname: BftfsPeerStalled
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, peer: replica 2}
            exp_annotations:
              summary: As b sees it, replica 2 executes nothing
      - eval_time: 4m
        alertname: BftfsOpenFilesNearLimit
      - eval_time: 11m
        alertname: BftfsOpenFilesNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: b}
            exp_annotations:
              summary: The replica at b will stop at its limit of open files
