# frozen_string_literal: true

# Usage: ruby rails_cache.rb URL

require "active_support"
require "active_support/cache"
require "minitest/autorun"

URL = ARGV.shift or abort "usage: ruby rails_cache.rb URL"

# The store behind `config.cache_store = :redis_cache_store`.
class RailsCacheTest < Minitest::Test
  def setup
    @cache = store
    @cache.clear
  end

  def test_fetch_computes_a_value_once
    value = { name: "Zoë", bytes: Random.new(1).bytes(100_000) }
    assert_equal value, @cache.fetch("page", expires_in: 3600) { value }
    assert_equal value, @cache.fetch("page") { flunk "the value was not cached" }
    assert_includes 3000..3600, @cache.redis.ttl("page")
    @cache.delete("page")
    refute @cache.exist?("page")
  end

  def test_a_conditional_write_keeps_the_first_value
    assert @cache.write("job", 1, unless_exist: true, expires_in: 3600)
    refute @cache.write("job", 2, unless_exist: true, expires_in: 3600)
    assert_equal 1, @cache.read("job")
  end

  def test_several_keys_are_written_read_and_deleted
    @cache.write_multi({ "a" => 1, "b" => 2 })
    assert_equal({ "a" => 1, "b" => 2 }, @cache.read_multi("a", "b", "c"))
    assert_equal({ "a" => 1, "c" => 3 }, @cache.fetch_multi("a", "c") { 3 })
    assert_equal 3, @cache.delete_multi(%w[a b c d])
  end

  def test_a_counter_keeps_its_first_expiry
    assert_equal 5, @cache.increment("hits", 5, expires_in: 3600)
    assert_equal 3, @cache.decrement("hits", 2, expires_in: 9000)
    assert_includes 3000..3600, @cache.redis.ttl("hits")
  end

  def test_patterns_and_namespaces_delete_only_their_keys
    tenant = store(namespace: "tenant")
    tenant.write("a", 1)
    @cache.write_multi({ "views/1" => 1, "views/2" => 2, "other" => 3 })
    @cache.delete_matched("views/*")
    tenant.clear
    assert_equal ["other"], @cache.redis.keys
  end

  private

  # By default, Rails treats an error or a reply slower than one second as a cache miss.
  def store(**options)
    ActiveSupport::Cache.lookup_store(
      :redis_cache_store,
      url: URL, connect_timeout: 60, read_timeout: 60, write_timeout: 60,
      error_handler: ->(exception:, **) { raise exception }, **options
    )
  end
end
