<?php

// Runs phpredis in cluster mode, by the protocol of reconnect.rs.

$report = fn (string $event, int $number) => printf("%s %d %d\n", $event, $number, hrtime(true) / 1e6);
[, , $addresses, $timeout] = $argv;
$client = new RedisCluster(null, explode(",", $addresses), (float) $timeout, (float) $timeout);
$unread = [];
for ($number = 0;; $number++) {
    try {
        if ($client->hSet("php:$number", "field", $number) !== false) {
            $report("added", $number);
            $unread[] = $number;
        }
        for (; $unread; array_shift($unread)) {
            if ($client->hExists("php:$unread[0]", "field")) {
                $report("completed", $unread[0]);
            }
        }
    } catch (RedisClusterException | RedisException $error) {
        echo $error->getMessage(), "\n";
    }
    usleep(20000);
}
