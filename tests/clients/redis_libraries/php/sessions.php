<?php
// PHP's sessions in phpredis, with locking.

$port = parse_url($argv[1], PHP_URL_PORT);
ini_set('session.save_handler', 'redis');
ini_set('session.save_path', "tcp://127.0.0.1:$port");
ini_set('session.gc_maxlifetime', 600);
ini_set('redis.session.locking_enabled', 1);
ini_set('redis.session.lock_expire', 600);
$redis = new Redis();
$redis->connect('127.0.0.1', $port);

assert(session_start());
$first = 'PHPREDIS_SESSION:' . session_id();
assert($redis->ttl("{$first}_LOCK") > 0);
$_SESSION['user'] = 'ada';
assert(session_write_close());
assert($redis->keys('*') === [$first]);
assert($redis->ttl($first) > 0 && $redis->ttl($first) <= 600);

$_SESSION = [];
assert(session_start() && $_SESSION === ['user' => 'ada']);
assert(session_regenerate_id(true) && session_write_close());
$second = 'PHPREDIS_SESSION:' . session_id();
assert($second !== $first && $redis->keys('*') === [$second]);

// A request that has lost its lock neither writes nor releases the new holder's lock.
assert(session_start());
$redis->set("{$second}_LOCK", 'another request');
$_SESSION['user'] = 'bob';
@session_write_close();
assert($redis->del("{$second}_LOCK") === 1);

assert(session_start() && $_SESSION === ['user' => 'ada']);
assert(session_destroy());
assert($redis->keys('*') === []);
