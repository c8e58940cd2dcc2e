# Prometheus alert rules; see reference/nodes.md. Each cluster is one scrape job, whose name starts with "weft".
# The rules drop the instance label, so an alert keeps its identity when another coordinator becomes the writer.
groups:
  - name: weft
    rules:
      - alert: WeftRegionDamaged
        expr: max by (job) (weft_regions_damaged) > 0
        labels: {severity: critical}
        annotations:
          summary: Regions have lost data. Find them with `weft status`, then delete and recreate them.
      - alert: WeftRegionUnreachable
        expr: max by (job) (weft_regions_unreachable) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Regions are unreachable. Restore the lenders or the network; `weft status` names the machines.
      - alert: WeftJobFailed
        expr: max by (job) (weft_jobs_failed) > 0
        labels: {severity: warning}
        annotations:
          summary: A job exited with lost or unreachable memory. `weft status` shows the cause.
      - alert: WeftLenderDown
        expr: max by (job, node_id) (weft_node_up) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Lender {{ $labels.node_id }} is down or unreachable. Restore it, or run `weft node remove`.
      - alert: WeftLenderSpilling
        expr: max by (job, node_id) (weft_node_spilled_bytes) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Lender {{ $labels.node_id }} serves memory from its disk. Free memory there, or add a lender.
      - alert: WeftPoolNearlyFull
        expr: max by (job) (weft_reserved_bytes / weft_lent_bytes) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Over 90% of the lent memory is reserved. Lend more, or delete regions.
      - alert: WeftEngineUnresponsive
        expr: max by (job) (weft_engines{state="unresponsive"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: An inference engine fails its health check. Find it with `weft status`, and restart it.
      - alert: WeftCoordinatorDown
        expr: up{job=~"weft.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Coordinator {{ $labels.instance }} cannot be scraped. Check its process and the token.
      - alert: WeftMemberFaulty
        expr: max by (job, member, reason) (weft_member_faulty) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $labels.member }} of the chain does not work ({{ $labels.reason }}). `weft doctor` has the remedy.
      - alert: WeftBlockRejected
        expr: sum by (job) (increase(weft_proposals_rejected_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Members of the chain have rejected a block. `weft status` names a member that lies or has a wrong clock.
      - alert: WeftNoWriter
        expr: count by (job) (up{job=~"weft.*"}) unless max by (job) (weft_writer) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No coordinator accepts writes, so most other alerts cannot fire. Check the coordinators and their journal.
