# Unit tests for `promtool test rules`. Each trouble starts at minute 5.
rule_files: [../../docs/alerts.yml]
tests:
  - name: WeftRegionDamaged
    interval: 1m
    input_series:
      - {series: 'weft_regions_damaged{job="weft", instance="a"}', values: 0x4 1x20}
    alert_rule_test:
      - {eval_time: 4m, alertname: WeftRegionDamaged, exp_alerts: []}
      - eval_time: 5m
        alertname: WeftRegionDamaged
        exp_alerts:
          - exp_labels: {job: weft, severity: critical}
            exp_annotations:
              summary: Regions have lost data. Find them with `weft status`, then delete and recreate them.
  - name: WeftRegionUnreachable
    interval: 1m
    input_series:
      - {series: 'weft_regions_unreachable{job="weft", instance="a"}', values: 0 1 0 0 0 1x20}
    alert_rule_test:
      - {eval_time: 5m, alertname: WeftRegionUnreachable, exp_alerts: []}
      - eval_time: 6m
        alertname: WeftRegionUnreachable
        exp_alerts:
          - exp_labels: {job: weft, severity: critical}
            exp_annotations:
              summary: Regions are unreachable. Restore the lenders or the network; `weft status` names the machines.
  - name: WeftJobFailed
    interval: 1m
    input_series:
      - {series: 'weft_jobs_failed{job="weft", instance="a"}', values: 0x4 1x20}
    alert_rule_test:
      - {eval_time: 4m, alertname: WeftJobFailed, exp_alerts: []}
      - eval_time: 5m
        alertname: WeftJobFailed
        exp_alerts:
          - exp_labels: {job: weft, severity: warning}
            exp_annotations:
              summary: A job exited with lost or unreachable memory. `weft status` shows the cause.
  - name: WeftLenderDown
    interval: 1m
    input_series:
      - {series: 'weft_node_up{job="weft", instance="a", node_id="x"}', values: 1x4 0x20}
      - {series: 'weft_node_up{job="weft", instance="a", node_id="y"}', values: 1x25}
    alert_rule_test:
      - {eval_time: 6m, alertname: WeftLenderDown, exp_alerts: []}
      - eval_time: 7m
        alertname: WeftLenderDown
        exp_alerts:
          - exp_labels: {job: weft, severity: warning, node_id: x}
            exp_annotations:
              summary: Lender x is down or unreachable. Restore it, or run `weft node remove`.
  - name: WeftLenderSpilling
    interval: 1m
    input_series:
      - {series: 'weft_node_spilled_bytes{job="weft", instance="a", node_id="x"}', values: 0x4 4096x20}
    alert_rule_test:
      - {eval_time: 9m, alertname: WeftLenderSpilling, exp_alerts: []}
      - eval_time: 10m
        alertname: WeftLenderSpilling
        exp_alerts:
          - exp_labels: {job: weft, severity: warning, node_id: x}
            exp_annotations:
              summary: Lender x serves memory from its disk. Free memory there, or add a lender.
  - name: WeftPoolNearlyFull
    interval: 1m
    input_series:
      - {series: 'weft_reserved_bytes{job="weft", instance="a"}', values: 90x4 91x20}
      - {series: 'weft_lent_bytes{job="weft", instance="a"}', values: 100x25}
    alert_rule_test:
      - {eval_time: 14m, alertname: WeftPoolNearlyFull, exp_alerts: []}
      - eval_time: 15m
        alertname: WeftPoolNearlyFull
        exp_alerts:
          - exp_labels: {job: weft, severity: warning}
            exp_annotations:
              summary: Over 90% of the lent memory is reserved. Lend more, or delete regions.
  - name: WeftEngineUnresponsive
    interval: 1m
    input_series:
      - {series: 'weft_engines{job="weft", instance="a", state="unresponsive"}', values: 0x4 1x20}
      - {series: 'weft_engines{job="weft", instance="a", state="ready"}', values: 3x25}
    alert_rule_test:
      - {eval_time: 9m, alertname: WeftEngineUnresponsive, exp_alerts: []}
      - eval_time: 10m
        alertname: WeftEngineUnresponsive
        exp_alerts:
          - exp_labels: {job: weft, severity: warning}
            exp_annotations:
              summary: An inference engine fails its health check. Find it with `weft status`, and restart it.
  - name: WeftCoordinatorDown
    interval: 1m
    input_series:
      - {series: 'up{job="weft", instance="a"}', values: 1x4 0x20}
    alert_rule_test:
      - {eval_time: 6m, alertname: WeftCoordinatorDown, exp_alerts: []}
      - eval_time: 7m
        alertname: WeftCoordinatorDown
        exp_alerts:
          - exp_labels: {job: weft, severity: warning, instance: a}
            exp_annotations:
              summary: Coordinator a cannot be scraped. Check its process and the token.
  - name: WeftMemberFaulty
    interval: 1m
    input_series:
      - {series: 'weft_member_faulty{job="weft", instance="a", member="d", reason="wrong clock"}', values: 1x9}
    alert_rule_test:
      - {eval_time: 1m, alertname: WeftMemberFaulty, exp_alerts: []}
      - eval_time: 2m
        alertname: WeftMemberFaulty
        exp_alerts:
          - exp_labels: {job: weft, member: d, reason: wrong clock, severity: warning}
            exp_annotations:
              summary: Member d of the chain does not work (wrong clock). `weft doctor` has the remedy.
  - name: WeftBlockRejected
    interval: 1m
    input_series:
      - {series: 'weft_proposals_rejected_total{job="weft", instance="a"}', values: 0x4 1x20}
    alert_rule_test:
      - {eval_time: 4m, alertname: WeftBlockRejected, exp_alerts: []}
      - eval_time: 5m
        alertname: WeftBlockRejected
        exp_alerts:
          - exp_labels: {job: weft, severity: warning}
            exp_annotations:
              summary: Members of the chain have rejected a block. `weft status` names a member that lies or has a wrong clock.
      - {eval_time: 16m, alertname: WeftBlockRejected, exp_alerts: []}
  - name: WeftNoWriter
    interval: 1m
    input_series:
      - {series: 'up{job="weft", instance="a"}', values: 1x4 0x20}
      - {series: 'weft_writer{job="weft", instance="a"}', values: 1x4 stale}
    alert_rule_test:
      - {eval_time: 5m, alertname: WeftNoWriter, exp_alerts: []}
      - eval_time: 6m
        alertname: WeftNoWriter
        exp_alerts:
          - exp_labels: {job: weft, severity: critical}
            exp_annotations:
              summary: No coordinator accepts writes, so most other alerts cannot fire. Check the coordinators and their journal.
  - name: a failover raises no alert, but a lone follower does
    interval: 1m
    input_series:
      - {series: 'up{job="weft", instance="b"}', values: 1x20}
      - {series: 'up{job="other", instance="c"}', values: 0x20}
      - {series: 'weft_writer{job="weft", instance="a"}', values: 1 stale}
      - {series: 'weft_writer{job="weft", instance="b"}', values: 0 0 1 1 1 0x9}
    alert_rule_test:
      - {eval_time: 1m, alertname: WeftNoWriter, exp_alerts: []}
      - {eval_time: 3m, alertname: WeftNoWriter, exp_alerts: []}
      - eval_time: 6m
        alertname: WeftNoWriter
        exp_alerts:
          - exp_labels: {job: weft, severity: critical}
            exp_annotations:
              summary: No coordinator accepts writes, so most other alerts cannot fire. Check the coordinators and their journal.
