# Alert rules for Prometheus. They expect the servers in a job called "sierradb".
groups:
  - name: sierradb
    rules:
      - alert: SierraDBDown
        expr: up{job="sierradb"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer, or is still starting. Its log says why."
      - alert: SierraDBNodeLost
        expr: sierradb_node_up == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not reach node {{ $labels.node }}. See ECLUSTER NODES."
      - alert: SierraDBAppendsRefused
        expr: sierradb_buckets_refusing > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses appends. /readyz says why."
      - alert: SierraDBDiskRefusing
        expr: sierradb_disk_refusing > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full or has failed."
      - alert: SierraDBDamage
        expr: sierradb_damaged_places > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has damage that was not mended. See INFO segments."
      - alert: SierraDBDiskFillsUp
        expr: predict_linear(sierradb_disk_free_bytes[6h], 24 * 3600) < sierradb_disk_min_free_bytes
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day."
      - alert: SierraDBAppendsSlow
        expr: >
          histogram_quantile(0.99, sum by (instance, le) (
            rate(sierradb_command_duration_seconds_bucket{command=~"eappend|emappend"}[5m])
          )) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One append in a hundred takes over half a second on {{ $labels.instance }}."
      - alert: SierraDBReplicaBehind
        expr: sierradb_replication_lag_entries > 10000
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.node }} is far behind in bucket {{ $labels.bucket }}."
      - alert: SierraDBSubscriptionBehind
        expr: sierradb_consumer_lag_seconds > 300
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Subscription {{ $labels.subscription }} on {{ $labels.instance }} is over five minutes behind. Its client is {{ $labels.client_address }}; see CLIENT LIST ID {{ $labels.client_id }}."
      - alert: SierraDBCertificateExpiresSoon
        expr: sierradb_tls_certificate_expiry_timestamp_seconds - time() > 0 < 14 * 24 * 3600
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}. If you have renewed it, the log says why the new one is not in use."
      - alert: SierraDBCertificateExpired
        expr: sierradb_tls_certificate_expiry_timestamp_seconds <= time()
        labels: { severity: critical }
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} has expired, so TLS clients cannot connect."
