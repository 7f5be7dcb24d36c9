<?php
// Laravel's cache and its locks, on phpredis.

require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Redis/autoload.php';

use Illuminate\Cache\{RedisStore, Repository};
use Illuminate\Redis\RedisManager;

$server = ['host' => '127.0.0.1', 'port' => parse_url($argv[1], PHP_URL_PORT), 'database' => 0];
$redis = new RedisManager(null, 'phpredis', ['default' => $server]);
$cache = new Repository(new RedisStore($redis));

assert($cache->put('user', ['name' => 'ada'], 600));
assert($cache->get('user') === ['name' => 'ada']);
assert($redis->ttl('user') > 0 && $redis->ttl('user') <= 600);
assert(!$cache->add('user', 'other', 600) && $cache->add('count', 1, 600));
assert($cache->increment('count', 5) === 6 && $cache->decrement('count') === 5);
assert($cache->forever('kept', 'x') && $redis->ttl('kept') === -1);
assert($cache->pull('kept') === 'x' && !$cache->has('kept'));

assert($cache->putMany(['a' => 'A', 'b' => 'B', 'c' => 'C'], 600));
assert($cache->deleteMultiple(['a', 'b']));
assert($cache->many(['a', 'b', 'c']) === ['a' => null, 'b' => null, 'c' => 'C']);

[$lock, $rival] = [$cache->lock('lock', 600), $cache->lock('lock', 1)];
assert($lock->get() && !$rival->get() && !$rival->release());
assert($cache->restoreLock('lock', $lock->owner())->release());
assert($rival->get());
assert($lock->block(60, fn () => 'the rival has expired') === 'the rival has expired');

assert($cache->flush());
assert($redis->keys('*') === []);
