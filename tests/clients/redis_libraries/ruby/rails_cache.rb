# Rails' cache. It hides errors, even those that its handler raises, so the handler exits.

require "active_support"
require "active_support/cache"
require "active_support/core_ext/numeric/time"

def check(expected, actual)
  raise "expected #{expected.inspect}, got #{actual.inspect}" unless expected == actual
end

options = { url: ARGV.fetch(0), timeout: 60, error_handler: ->(exception:, **) { abort exception.full_message } }
cache = ActiveSupport::Cache::RedisCacheStore.new(**options)
redis = Redis.new(url: ARGV.fetch(0))

cache.write("user", { name: "ada" }, expires_in: 600)
check({ name: "ada" }, cache.fetch("user") { "missed" })
check true, redis.ttl("user").between?(1, 600)
check false, cache.write("user", "other", unless_exist: true)
check 5, cache.increment("count", 5, expires_in: 600)
check 4, cache.decrement("count")
check true, redis.ttl("count").between?(1, 600)
cache.delete("user")
check false, cache.exist?("user")

cache.write_multi({ "a" => 1, "b" => 2, "page:1" => 3, "page:2" => 4 })
check({ "a" => 1, "c" => "new" }, cache.fetch_multi("a", "c") { "new" })
check 2, cache.delete_multi(%w[a b])
cache.delete_matched("page:*")
check({ "c" => "new" }, cache.read_multi("a", "b", "c", "page:1", "page:2"))

namespaced = ActiveSupport::Cache::RedisCacheStore.new(namespace: "app", **options)
namespaced.write("c", 1)
namespaced.clear
check %w[c count], redis.keys.sort
cache.clear
check [], redis.keys
