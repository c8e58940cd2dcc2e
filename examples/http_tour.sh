#!/bin/sh
# A tour of the HTTP API with curl. Prints each request and its response.
#
#     weft up  &&  sh examples/http_tour.sh
#
# Two parts need this coordinator instead: USE_MOCK_DA=true ORCHESTRATORD_CLOUD_PROFILE=true weft coordinator
# Its /docs page describes every route. WEFT_COORDINATOR and WEFT_TOKEN override what `weft ui` finds.
set -eu
if link=$(weft ui 2>/dev/null); then
    WEFT_COORDINATOR=${link%%/ui#*}
    WEFT_COORDINATOR=${WEFT_COORDINATOR%/ui}
    case $link in *'#token='*) WEFT_TOKEN=${WEFT_TOKEN:-$(weft secret token)} ;; esac
fi
at=${WEFT_COORDINATOR:-http://127.0.0.1:8080}

title() {
    printf '\n== %s\n' "$1"
}

ask() {  # ask METHOD PATH [JSON]
    printf '\n%s %s %s\n' "$1" "$2" "${3-}"
    curl --silent --show-error --fail-with-body --max-time 20 --request "$1" "$at$2" \
        ${WEFT_TOKEN:+--header "Authorization: Bearer $WEFT_TOKEN"} \
        ${3:+--header "Content-Type: application/json" --data "$3"} && echo
}

title 'Health'
ask GET /health
ask GET /system/info

title 'Storage nodes: register one, place a key, and choose a node for a workload'
ask POST /register '{"id": "tour-1", "zone": "zone-a", "addr": "192.0.2.1:50051", "capacity_gb": 100}'
trap 'ask DELETE /nodes/tour-1' EXIT
ask POST /node/tour-1/stats '{"cpu_free": 0.8, "ram_free_mb": 32000, "gpu_free": 1, "latency_ms": 2, "io_pressure": 0.1}'
ask GET /nodes
ask GET '/placement/tour-key?rf=1'
ask POST /schedule '{"cpu_req": 0.5, "gpu_req": 1}'

title 'Objects: register one with its replicas'
hash=$(printf tour | sha256sum | cut -d ' ' -f 1)
ask POST /object/register "{\"hash\": \"$hash\", \"size\": 4}"
ask POST /replica/mark_healed "{\"hash\": \"$hash\", \"node_id\": \"tour-1\"}"
ask GET "/object/$hash"

title 'The data availability layer: post a blob ("hello world") and read it'
if ask GET /health | grep -q '"da_available":true'; then
    ask POST /da/post '{"data_hex": "68656c6c6f20776f726c64"}'
    ask GET /da/routing
    ask GET /fallback/status
else
    echo 'skipped: this coordinator has no such layer'
fi

title 'Endpoints: where a node listens'
ask POST /nodes/tour-1/endpoint '{"transport_type": "tcp", "tcp_addr": "192.0.2.1", "tcp_port": 50051}'
ask GET /endpoints

title 'GPU nodes and their pools'
if ask GET /v2/nodes >/dev/null 2>&1; then
    ask POST /v2/nodes/register '{"node_id": "tour-2", "machine_id": "alpha", "address": "http://192.0.2.2:9200",
        "pools": ["pool-0"], "capabilities": {"gpus": [], "cpu_cores": 16, "ram_total_bytes": 64000000000},
        "version": "0.1.0"}'
    ask GET /v2/nodes
    ask DELETE /v2/nodes/tour-2
else
    echo 'skipped: this coordinator does not use the cloud profile'
fi

title 'The event log'
ask GET /ledger
ask DELETE "/object/$hash"
