<?php
// A worker of test_libraries.py: NAME HOST PORT ATTEMPTS LIMIT. It uses Laravel's default client.
require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Redis/autoload.php';

[, $name, $host, $port, $attempts, $limit] = $argv;
$server = ['host' => $host, 'port' => (int) $port, 'database' => 0];
$redis = new Illuminate\Redis\RedisManager(null, 'phpredis', ['default' => $server]);
$cache = new Illuminate\Cache\Repository(new Illuminate\Cache\RedisStore($redis));
$limiter = new Illuminate\Cache\RateLimiter($cache);

$increment = function () use ($cache) {
    $count = $cache->get('count', 0) + 1;
    $cache->put('count', $count, 3600);
    return $count;
};
$flushesOnlyItsTag = function () use ($cache) {
    $cache->tags('a')->put('page', 'A', 3600);
    $cache->tags('b')->put('page', 'B', 3600);
    $cache->tags('a')->flush();
    return $cache->tags('a')->get('page') === null && $cache->tags('b')->get('page') === 'B';
};
for ($attempt = 0; $attempt < $attempts; $attempt++) {
    echo (int) match ($name) {
        // `attempt` reads before it counts, so it lets concurrent requests through on Redis too.
        'laravel-throttle' => $limiter->hit('login', 3600) <= $limit,
        'laravel-attempt' => $limiter->attempt('login', $limit, fn () => true, 3600),
        'laravel-lock' => $cache->lock('lock', 3600)->block(600, $increment),
        'laravel-tags' => $flushesOnlyItsTag(),
        'laravel-queue' => $redis->connection()->rpush('jobs', 'job'),
    }, "\n";
    // Spreads the attempts over the time in which the node is killed.
    usleep(20_000);
}
