#!/usr/bin/env bash
# A script in the words of the first release, 42c0db0: every command with its options, exit codes and JSON fields, and a configuration file
# with every key. It must work as it is, so nothing here may be changed to the present names.
#
# Needs `quorate` on the path, python3 to read JSON, a free loopback address in each of ADDRESS_1 to ADDRESS_4, and an empty folder to run in.
set -euo pipefail
here=$(dirname "$0")
processes=()
trap 'kill -KILL ${processes[@]+"${processes[@]}"} 2>/dev/null || true' EXIT

# expect CODE COMMAND...: runs a command, which must end in this exit code; its output is in $out, and its messages in $err.
expect() {
  local wanted=$1 code=0
  shift
  out=$("$@" 2> messages) || code=$?
  err=$(< messages)
  if [ "$code" != "$wanted" ]; then
    printf 'exit code %s instead of %s: %s\n%s\n%s\n' "$code" "$wanted" "$*" "$out" "$err" >&2
    exit 1
  fi
}

# json EXPRESSION: prints a part of the JSON in $out, which is `it`. An assertion about it is `assert_json`.
json() {
  python3 -c 'import json, sys; it = json.loads(sys.argv[1]); print(eval(sys.argv[2]))' "$out" "$1"
}

assert_json() {
  if [ "$(json "$1")" != True ]; then
    printf 'not so: %s\n%s\n' "$1" "$out" >&2
    exit 1
  fi
}

# has TEXT: $out and $err together have this text.
has() {
  case "$out$err" in
    *"$1"*) ;;
    *) printf 'no "%s" in:\n%s\n%s\n' "$1" "$out" "$err" >&2; exit 1 ;;
  esac
}

# until_so COMMAND...: repeats a command until it succeeds, which a busy machine may delay.
until_so() {
  local tries=0
  until "$@" > /dev/null 2>&1; do
    tries=$((tries + 1))
    if [ "$tries" -gt 600 ]; then
      printf 'in vain: %s\n' "$*" >&2
      exit 1
    fi
    sleep 0.2
  done
}

echo '== without a cluster'
expect 0 quorate --version
expect 0 quorate help
for command in serve config dev testkit kv ring node status repair reap bench completions; do
  expect 0 quorate "$command" --help
done
for shell in bash zsh fish elvish powershell; do expect 0 quorate completions "$shell"; done
expect 2 quorate nonsense
expect 2 quorate kv put key value --beside --context AA
expect 2 quorate kv get key --level most
expect 6 quorate kv get key --endpoints 127.0.0.1:1
expect 6 quorate status --endpoints 127.0.0.1:1
expect 0 quorate ring plan --node n1,zone=a --node n2,zone=b --node count=2,zone=c,weight=200 --replicas 3 --partition-bits 8 --add n5,zone=a \
  --reweight n1=200 --leave n2 --output json
assert_json '{"epoch", "replicas", "partitions", "partition_bits", "slots", "moved", "moved_lower_bound", "balance", "balance_before",
  "balance_by_weight", "partitions_below_quorum", "partitions_orphaned", "nodes"} <= set(it)'
assert_json '{"name", "zone", "weight", "partitions", "partitions_before", "received", "ideal"} <= set(it["nodes"][0])'
expect 0 quorate ring plan --node count=4 --remove n1
expect 0 quorate config default
printf '%s\n' "$out" > default.toml
expect 0 quorate config check default.toml
expect 0 quorate ring plan --config default.toml
expect 0 quorate config check "$here/node.toml"
printf 'lisen = "127.0.0.1:7601"\n' > wrong.toml
expect 2 quorate config check wrong.toml

echo '== a cluster on this machine'
quorate dev --nodes 3 --dir cluster > demonstration 2> dev.log < /dev/null &
dev=$!
processes+=("$dev")
until_so grep -q 'serving until' dev.log
QUORATE_ENDPOINTS=$(sed -n 's/^listen = "\(.*\)"$/\1/p' cluster/n?.toml | paste -sd, -)
export QUORATE_ENDPOINTS

echo '== single keys'
expect 0 quorate kv put greeting hello
expect 0 quorate kv get greeting
[ "$out" = hello ]
expect 0 quorate kv put greeting 'good day' --bucket letters --level quorum -w 2 -n 3 --timeout 20s --ttl 1h --output json
assert_json 'it["stored"] and it["siblings"] == 1 and it["clock"] > 2**50 and isinstance(it["context"], str)'
assert_json '{"answered", "epoch", "need", "durable", "stand_ins", "repaired", "replicas"} <= set(it["receipt"])'
assert_json 'it["receipt"]["durable"] >= 2 and it["receipt"]["replicas"] == 3'
expect 0 env QUORATE_OUTPUT=json quorate kv get greeting -b letters -r 2
assert_json 'it["found"] and it["siblings"][0]["value"] == "good day" and it["siblings"][0]["bytes"] == 8'
assert_json '{"clock", "written", "xxh3_128"} <= set(it["siblings"][0]) and {"context", "receipt", "key", "bucket"} <= set(it)'
expect 3 quorate kv get 'no such key'
printf 'a\0b' > value
expect 0 quorate kv put --key-hex 00ff --value-file value
expect 0 quorate kv get --base64 AP8=
[ "$out" = YQBi ]
printf 'from standard input' | quorate kv put piped - > stored
expect 0 quorate kv get piped
[ "$out" = 'from standard input' ]
expect 8 quorate kv put key value -w 4

expect 0 quorate kv put cart bread --level all
expect 0 quorate kv put cart milk --beside --level all
expect 4 quorate kv get cart
expect 4 quorate kv get cart --output json
assert_json 'sorted(each["value"] for each in it["siblings"]) == ["bread", "milk"]'
context=$(json 'it["context"]')
expect 0 quorate kv put cart 'bread,milk' --context "$context" --level all --output json
assert_json 'it["siblings"] == 1'
context=$(json 'it["context"]')
expect 8 quorate kv put 'another key' x --context "$context"
until_so sh -c 'quorate kv inspect cart'
expect 0 quorate kv inspect cart --output json
assert_json 'it["agree"] is True and len(it["owners"]) == 3 and len(it["nodes"]) == 3 and "not_reaped_because" in it'
assert_json '{"node", "owner", "held", "hints", "running"} <= set(it["nodes"][0])'
assert_json '{"versions", "context", "digest"} <= set(it["nodes"][0]["held"])'
assert_json '{"kind", "value", "expires", "written", "clock", "actor", "seq"} <= set(it["nodes"][0]["held"]["versions"][0])'
expect 3 quorate kv inspect 'no such key'
expect 0 quorate kv delete cart --context "$context" --level all --output json
assert_json 'it["deleted"] is True and it["siblings"] == 0'
expect 0 quorate kv delete greeting --bucket letters

echo '== files of records'
cat > records.jsonl <<'RECORDS'
{"key":"ann","value":"text"}
{"bucket":"carts","key_base64":"AP8=","value_base64":"/wD/"}
{"key":"bob","values":["one","two"]}
RECORDS
expect 0 quorate kv load records.jsonl --in-flight 16 --patience 30s --state kept.state --level quorum --output json
assert_json '(it["loaded"], it["refused"], it["complete"]) == (3, 0, True)'
assert_json '{"bytes", "seconds", "records_per_second"} <= set(it)'
expect 0 quorate kv load records.jsonl --resume --rejects rejects.jsonl
expect 4 quorate kv get bob
expect 0 quorate kv verify records.jsonl --level all --in-flight 16 --patience 30s --output json
assert_json '(it["equal"], it["missing"], it["different"], it["siblings"], it["not_compared"], it["complete"]) == (3, 0, 0, 0, 0, True)'
expect 0 quorate kv put ann changed
expect 5 quorate kv verify records.jsonl --rejects rejects.jsonl
python3 -c 'import json; assert [json.loads(line)["line"] for line in open("rejects.jsonl")] == [1]'
printf '{"key":"ann","value":"text"}\nnonsense\n' | expect 5 quorate kv load - --bucket copies --blind
expect 0 quorate kv get ann --bucket copies
[ "$out" = text ]
expect 0 quorate kv dump --to dump.jsonl --level quorum --patience 30s
expect 0 quorate kv dump --to dump.jsonl --resume
expect 0 quorate kv verify dump.jsonl
expect 0 quorate kv dump --bucket carts
assert_json 'it == {"bucket": "carts", "key_base64": "AP8=", "value_base64": "/wD/"}'
expect 0 quorate kv scan --bucket default --prefix bo --limit 10 --level quorum -r 2 --output json
assert_json '(it["key"], it["bucket"], it["siblings"], it["value_bytes"]) == ("bob", "default", 2, 6)'
expect 1 quorate kv load /nowhere.jsonl

echo '== the state of the cluster'
expect 0 quorate status
has serving
expect 0 quorate status --counters
has store_commits
expect 0 quorate status --output json
assert_json 'len(it) == 3 and {"name", "address", "state", "version", "uptime_seconds", "epoch", "partitions", "keys", "disk_bytes",
  "disk_bytes_max", "resident_bytes", "connections", "warnings", "unreadable", "throttle", "peers", "counters"} <= set(it[0])'
assert_json '{"node", "state", "gossip", "round_trip_us", "hints", "hint_bytes"} <= set(it[0]["peers"][0])'
assert_json 'set("""
  background_object_bytes background_object_calls background_tree_bytes background_tree_calls batch_operations batches bytes_in_flight
  clients connections_accepted connections_failed connections_refused corrupt_records deletes_failed deletes_stored expired forwarded_here
  forwards gets_failed gets_found gets_not_found hellos_refused hint_reads hints_delivered hints_kept hints_lost hints_refused hints_sent
  hints_waiting layouts_asked_for layouts_told layouts_told_as_deltas layouts_told_bytes lingers_cut_short operations_in_flight
  operations_invalid overloads panics peer_batches_in peer_batches_out peer_calls_lost peer_calls_timed_out peer_operations_in
  peer_operations_out peer_operations_unsent peers puts_failed puts_stored quorum_timeouts read_fetches read_hedges read_hedges_withheld
  repairs repairs_dropped stale_views stood_in store_commit_micros store_commits store_waiting_writes store_writes strangers
""".split()) <= set(it[0]["counters"])'
expect 0 quorate ring show --output json
assert_json '{"cluster", "generation", "epoch", "partition_bits", "partitions", "replicas", "unsettled_at_decision", "nodes"} <= set(it)'
assert_json '{"id", "name", "zone", "weight", "addresses", "state", "leaving", "elector", "partitions", "coordinated", "share"} <= set(it["nodes"][0])'
expect 0 quorate ring owners hello --output json
assert_json 'it["id"] == "22517ac7d8e1f8b52590947cac022917" and len(it["owners"]) == 3 and {"partition", "epoch"} <= set(it)'
assert_json '{"name", "zone", "addresses"} <= set(it["owners"][0])'
expect 0 quorate ring owners --bucket carts --base64 AP8=
expect 0 quorate ring history --output json
assert_json '{"epoch", "hash", "learned_ms", "nodes", "partition_bits", "replicas", "changes", "changed_partitions"} <= set(it[0])'

echo '== repairs and tombstones'
until_so quorate repair status
expect 0 quorate repair status --node n1 --output json
assert_json '{"exchange", "hints", "scrub", "rebuild"} <= {task["name"] for task in it[0]["tasks"]}'
assert_json '{"node", "tasks", "hints", "unreadable", "throttle"} <= set(it[0])'
assert_json '{"state", "done", "total", "repaired", "failed", "last_ms_ago"} <= set(it[0]["tasks"][0])'
expect 0 quorate repair run --exchange --hints --scrub --node n1 --node n2 --wait --patience 5m
expect 0 quorate repair run --wait --patience 5m
expect 5 quorate reap ann
has 'live version'
until_so quorate reap --bucket letters --dry-run
expect 0 quorate reap --bucket letters --dry-run
has 'could be removed'
expect 0 quorate reap cart --yes --output json
assert_json '(it["key"], it["bucket"], it["result"], it["reasons"]) == ("cart", "default", "removed", [])'
expect 3 quorate reap cart

# plan: what is staged, as JSON in $out, and its commit in $epoch and $hash.
plan() {
  expect 0 quorate ring plan --output json
  epoch=$(json 'it["plan"]["epoch"]') hash=$(json 'it["plan"]["hash"]')
}

echo '== changing the ring'
expect 0 quorate ring stage reweight n1 200
expect 0 quorate ring stage zone n2 b
expect 0 quorate ring stage bucket carts --level quorum -r 0 -w 0 --conflict-rule siblings
expect 0 quorate ring stage replicas 2
expect 0 quorate ring stage partitions 512
expect 0 quorate ring stage leave n3
expect 0 quorate ring stage undo n3
expect 0 quorate ring stage undo --bucket carts
expect 0 quorate ring stage undo --replicas
expect 0 quorate ring stage undo --partitions
expect 0 quorate ring plan
has 'ring commit --epoch 2 --plan '
plan
assert_json '{"epoch", "staged", "moving", "away", "plan", "problem"} <= set(it) and it["staged"] and not it["away"]'
assert_json '{"epoch", "hash", "commit", "partition_bits", "partitions", "replicas", "slots", "moved", "moved_lower_bound", "moved_bytes", "balance",
  "balance_before", "balance_by_weight", "partitions_below_quorum", "partitions_orphaned", "partitions_unavailable_now",
  "partitions_unavailable_on_the_way", "warnings", "nodes"} <= set(it["plan"])'
expect 0 quorate ring commit --epoch "$epoch" --plan "$hash" --accept-loss --wait --patience 5m --output json
expect 0 quorate ring commit --epoch "$epoch" --plan "$hash" --output json
assert_json 'it["epoch"] == 2 and it["conflict"] is False and {"hash", "changes"} <= set(it)'
expect 8 quorate ring commit --epoch 2 --plan 00000000000000000000000000000001 --output json
assert_json 'it["conflict"] is True'
until_so quorate ring transfers --watch --patience 5m
expect 0 quorate ring transfers --output json
assert_json '{"node", "epoch", "coming", "going", "unsettled", "bytes_in", "bytes_per_second", "remaining_seconds", "throttle", "transfers",
  "may_be_stopped"} <= set(it[0])'
expect 0 quorate ring abort
expect 0 quorate ring clear
expect 0 quorate ring abort --epoch 2 --yes --accept-loss --wait --patience 5m
has 'epoch 3 is decided'
expect 2 quorate ring stage leave nobody

echo '== nodes that come and go'
expect 0 quorate dev --add
has 'epoch 4 is decided'
expect 0 quorate dev --kill n2
expect 8 quorate dev --kill n2
until_so quorate kv put greeting 'still here' --level quorum
expect 6 quorate status --output json
assert_json 'sorted(node["state"] for node in it) == ["serving", "serving", "serving", "unreachable"]'
expect 0 quorate dev --start n2
until_so quorate kv get greeting --level all
until_so quorate status
expect 0 quorate node drain n2 --wait --patience 1m --output json
assert_json 'it == {"node": "n2", "draining": True, "in_flight": 0}'
expect 0 quorate node drain n2 --undo
expect 0 quorate dev --kill n2
expect 0 quorate dev --add --replace n2 --dir cluster
expect 0 quorate ring stage lost n4
expect 0 quorate ring clear
kill -TERM "$dev"
wait "$dev"
expect 6 quorate dev --add
unset QUORATE_ENDPOINTS

echo '== nodes of a configuration'
sed "s/127.0.0.1:7601/$ADDRESS_1/" "$here/node.toml" > node.toml
mkfifo open
quorate serve --config node.toml --until-stdin-closes 2> n1.log < open &
first=$!
exec 7> open
processes+=("$first")
export QUORATE_ENDPOINTS=$ADDRESS_1
until_so quorate kv put greeting hello
until_so grep -q '"level":"TRACE"' n1.log
expect 9 quorate serve --config node.toml --listen "$ADDRESS_2"
python3 -c 'import socket, sys, time
host, port = sys.argv[1].split(":")
with socket.create_server((host, int(port))):
    print("listens", flush=True)
    time.sleep(3600)' "$ADDRESS_4" > other.log &
other=$!
processes+=("$other")
until_so grep -q listens other.log
expect 10 env QUORATE_CONFIG=node.toml quorate serve --data other --listen "$ADDRESS_4"
kill "$other"
expect 2 env QUORATE_DEADLINES_DEFAULT_MS=soon quorate serve --config node.toml
QUORATE_NAME=n2 QUORATE_CLUSTER_NAME=released QUORATE_CLUSTER_SECRET='only for tests, long enough' QUORATE_LISTEN=$ADDRESS_2 \
  quorate serve --data second --join "$ADDRESS_1" --zone b --weight 50 --address "$ADDRESS_2" --insecure --set workers=1 --set shards=1 2> n2.log &
second=$!
processes+=("$second")
until_so sh -c 'quorate ring plan --output json | grep -q "n2 joins"'
plan
expect 0 quorate ring commit --epoch "$epoch" --plan "$hash" --wait --patience 5m
expect 0 quorate ring stage address n2 "$ADDRESS_3"
expect 0 quorate ring stage undo n2
expect 0 quorate ring stage join n3 --id 00000000000000000000000000000003 --address "$ADDRESS_3" --zone c --weight 100
expect 0 quorate ring stage replace n2 n3 --accept-loss
expect 0 quorate ring clear
expect 0 quorate kv get greeting --level all
[ "$out" = hello ]
kill -TERM "$second"
wait "$second"
exec 7>&-
wait "$first"
unset QUORATE_ENDPOINTS

echo '== a cluster for tests'
cat > lines <<'LINES'
{"id":1,"do":"kill","node":0}
{"id":"a","do":"restart","nodes":[0,"n2"]}
{"id":2,"do":"pause","node":"n3"}
{"id":3,"do":"resume","node":2}
{"id":4,"do":"partition","groups":[[0],[1,2]],"clients":1}
{"id":5,"do":"status"}
{"id":6,"do":"heal"}
{"id":7,"do":"log","node":0}
{"id":8,"do":"add"}
{"id":9,"do":"remove","node":0}
{"id":10,"do":"replace","node":1}
{"id":11,"do":"stop","node":2}
{"id":12,"do":"stop","node":2}
LINES
mkfifo commands
quorate testkit --nodes 3 --replicas 3 --dir kit --set deadlines.default_ms=3000 < commands > answers &
kit=$!
processes+=("$kit")
exec 8> commands
cat lines >&8
until_so grep -q '"id":12' answers
exec 8>&-
wait "$kit"
out="[$(paste -sd, answers)]"
assert_json 'it[0]["ready"] and len(it[0]["endpoints"]) == 3 and {"version", "directory"} <= set(it[0])'
assert_json '{"node", "name", "address", "process", "state", "ended", "data", "log"} <= set(it[0]["nodes"][0])'
assert_json '[answer["id"] for answer in it[1:]] == [1, "a", 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]'
assert_json '[answer["ok"] for answer in it[1:]] == [True] * 12 + [False] and "error" in it[13]'
assert_json '"SIGKILL" in it[1]["nodes"][0]["ended"] and it[3]["nodes"][0]["state"] == "paused"'
assert_json 'it[6]["groups"] == [[0], [1, 2]] and it[6]["clients"] == 1 and it[8]["log"] and it[9]["node"] == 3 and it[11]["node"] == 4'

echo '== measuring'
expect 0 quorate bench --start 1 --reads 50 --keys 200 --value-bytes 100 --in-flight 16 --distribution zipf --seconds 500ms --warm-up 100ms \
  --io-threads 1 --seed 7 --bucket measured --level one --set workers=1 --dir measured --no-limits --timeout 60s --output json
assert_json 'it["measured"]["operations"] > 0 and {"reads", "writes", "errors", "wrong"} <= set(it["measured"]) and "batches" in it'
expect 6 quorate bench --seconds 1s --rate 100 --no-preload --endpoints 127.0.0.1:1
echo done
