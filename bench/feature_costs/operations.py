"""How each operation is spelled in Redis commands, HTTP requests and the command line. Data only.

The Rust, Python and Node workers each have a method of the same name. `jobs.py` fills in the `$` placeholders, and
repeats `<text>` for every item. `;` separates round trips, and a line break the Redis commands of one pipeline.
An HTTP request is `METHOD PATH HEADER=VALUE|BODY`, where the value `@NAME` repeats a header of the last response."""

from typing import NamedTuple


class Operation(NamedTuple):
    redis: str = ""
    http: str = ""
    command: str = ""
    # Whether the proxy supports the Redis commands.
    is_proxied: bool = False
    has_methods: bool = True
    # The command's standard input.
    stdin: str = ""


def proxied(redis: str, http: str = "", command: str = "") -> Operation:
    return Operation(redis, http, command, is_proxied=True)


def command_only(redis: str, command: str, stdin: str = "") -> Operation:
    return Operation(redis, command=command, stdin=stdin, has_methods=False)


def batch(fields: str) -> str:
    return f'POST /v1/batch|<{{"bucket":"$bucket","key":"$item",{fields}}}\n>'


IF_EQUAL = "EVAL return(redis.call('get',KEYS[1])==ARGV[1])and(redis.call({})) 1 $key"
SWAP, UNLOCK = IF_EQUAL.format("'set',KEYS[1],ARGV[2]"), IF_EQUAL.format("'del',KEYS[1]")
ROWS = '<{"key":"$item","value":"$value"}\n>'

# With replicas, every pipeline that has another command waits for one of them.
REDIS_READS = {"EXISTS", "GET", "HGETALL", "KEYS", "MGET", "SAVE", "SMEMBERS", "XRANGE"}
REDIS_READS |= {"ZCARD", "ZRANGE", "ZREVRANGE", "ZREVRANK", "ZSCORE"}

OPERATIONS = {
    "get": proxied("GET $key", "GET keys/$key", "kv get $key"),
    # Both the proxy and Valkey are driven by valkey-benchmark, since a Python client would be the bottleneck.
    "get_on_connections": Operation("GET $prefix__rand_int__", is_proxied=True, has_methods=False),
    "exists": proxied("EXISTS $key"),
    "put": proxied("SET $key $value", "PUT keys/$key|$value", "kv put $key $value"),
    "put_with_ttl": proxied("SET $key $value EX 3600", "PUT keys/$key?ttl=1h|$value", "kv put $key $value --ttl 1h"),
    "put_in_bucket": Operation("SET $key:$name $value"),
    "put_then_get": Operation(
        "SET $key $value;GET $key",
        "PUT keys/$key Quorate-Session=@Quorate-Session|$value;GET keys/$key Quorate-Session=@Quorate-Session",
        "kv put $key $value --session $name;kv get $key --session $name",
    ),
    "delete": proxied("DEL $key", "DELETE keys/$key", "kv delete $key"),
    "touch": proxied("EXPIRE $key 7200 GT", "POST touch/$key?ttl=2h", "kv touch $key --ttl 2h"),
    "expire": proxied("EXPIRE $key 600", "POST expire/$key?ttl=10m", "kv expire $key --ttl 10m"),
    "get_and_renew": proxied("GETEX $key EX 86400", "GET keys/$key?renew=24h", "kv get $key --renew 24h"),
    "update": proxied(
        f"GET $key;{SWAP} $value $changed", "GET keys/$key;PUT keys/$key Quorate-Context=@Quorate-Context|$changed"
    ),
    "put_if_absent": proxied(
        "SET $key $value NX", "PUT keys/$key If-None-Match=*|$value", "kv put $key $value --if-absent"
    ),
    "compare_and_set": proxied(
        f"{SWAP} $value $changed",
        "GET keys/$key;PUT keys/$key If-Match=@ETag|$changed",
        "kv put $key $changed --if-value $value",
    ),
    "increment": proxied("INCRBY $key $number", "POST increment/$key?by=$number", "kv increment $key --by $number"),
    "lock": proxied(f"SET $key holder NX PX 30000;{UNLOCK} holder", command="kv lock $key -- echo true"),
    "get_many": proxied("MGET< $item>", batch('"op":"get"')),
    "put_many": proxied("MSET< $item $value>", batch('"op":"put","value":"$value"')),
    "delete_many": proxied("DEL< $item>", batch('"op":"delete"')),
    "scan": proxied("KEYS $prefix*", "GET keys?prefix=$prefix", "kv scan --prefix $prefix"),
    "scan_values": proxied("KEYS *;MGET< $item>", command="kv scan --values --output json"),
    "empty_bucket": proxied("FLUSHDB", command="bucket empty $bucket --yes"),
    "counter_add": Operation(
        "INCRBY $name $number", 'POST counters/$name|{"add":$number}', "kv counter add $name $number"
    ),
    "counter_add_once": Operation(
        "SET $key applied NX EX 30\nINCRBY $name $number",
        'POST counters/$name Idempotency-Key=$key|{"add":$number}',
        "kv counter add $name $number --idempotency-key $key",
    ),
    "counter_get": Operation("GET $name", "GET counters/$name", "kv counter get $name"),
    "set_add": Operation("SADD $name< $item>", 'POST sets/$name|{"add":$items}', "kv set add $name< $item>"),
    "set_add_and_remove": Operation(
        "SADD $name $key;SREM $name $key",
        'POST sets/$name|{"add":["$key"]};POST sets/$name|{"remove":["$key"]}',
        "kv set add $name $key;kv set remove $name $key",
    ),
    "set_get": Operation("SMEMBERS $name", "GET sets/$name", "kv set get $name"),
    "map_put": proxied(
        "HSET $name $key $changed", 'POST maps/$name|{"put":{"$key":"$changed"}}', "kv map put $name $key $changed"
    ),
    "map_increment": proxied(
        "HINCRBY $name $key $number",
        'POST maps/$name|{"increment":{"$key":$number}}',
        "kv map increment $name $key $number",
    ),
    "map_get": proxied("HGETALL $name", "GET maps/$name", "kv map get $name"),
    # A group is a sorted set, in which each member is a sort key followed by its value.
    "group_put": Operation(
        "ZADD $name 0 $key:$value", "PUT groups/$name/keys/$key|$value", "kv put $key $value --group $name"
    ),
    "group_page": Operation(
        "ZRANGE $name 0 99", "GET groups/$name/keys?values&limit=100", "kv list $name --values --output json"
    ),
    "group_read": Operation("ZRANGE $name 0 -1"),
    "group_count": Operation("ZCARD $name", "GET groups/$name/count", "kv group count $name"),
    "group_trim": Operation(
        "ZREMRANGEBYRANK $name 0 -11", "POST groups/$name/trim?keep_last=10", "kv group trim $name --keep-last 10"
    ),
    "ranking_add": Operation(
        "ZINCRBY $name $number $key",
        'POST groups/$name/counters/$key|{"add":$number}',
        "kv ranking add $name $key $number",
    ),
    "ranking_score": Operation(
        "ZSCORE $name $key", "GET groups/$name/ranking/score?member=$key", "kv ranking score $name $key"
    ),
    "ranking_rank": Operation(
        "ZREVRANK $name $key", "GET groups/$name/ranking/rank?member=$key", "kv ranking rank $name $key"
    ),
    "ranking_top": Operation("ZREVRANGE $name 0 9 WITHSCORES", "GET groups/$name/ranking/top", "kv ranking top $name"),
    "ranking_around": Operation(
        "ZREVRANK $name $key;ZREVRANGE $name -6 -1 WITHSCORES", command="kv ranking around $name $key"
    ),
    "watch": Operation(
        "XRANGE $name - +",
        "GET changes?since=$token&limit=$number",
        "kv watch --since=$token --limit $number --output json",
    ),
    "feed": Operation("XRANGE $name - +", "GET feed?since=$token", "kv changes --since=$token --output json"),
    "load": command_only("MSET< $item $value>", "kv load -", ROWS),
    "load_blind": command_only("MSET< $item $value>", "kv load - --blind", ROWS),
    "dump": command_only("KEYS *;MGET< $item>", "kv dump"),
    "verify": command_only("MGET< $item>", "kv verify -", ROWS),
    "backup": command_only("SAVE", "backup create $name"),
    "backup_verify": command_only("", "backup verify $name"),
    "restore": command_only("", "backup restore $name"),
    # These only prepare cases, so only the Python worker has their methods.
    "map_fill": proxied("HSET $name< $item $value>"),
    "group_fill": Operation("ZADD $name< 0 $item:$value>"),
    "publish": Operation("<XADD $name * $item $value\n>"),
    "get_in_bucket": Operation("GET $key:$name"),
    "watch_token": Operation(),
    "feed_token": Operation(),
    "hold_watches": Operation(),
}
