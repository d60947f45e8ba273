//! The Redis commands of unsupported features, listed so that an error can name the missing
//! feature.

/// Each unsupported feature, with its commands in Redis 7.0.
const MISSING: [(&str, &str); 9] = [
    (
        "lists",
        "blmove blmpop blpop brpop brpoplpush lindex linsert llen lmove lmpop lpop lpos lpush lpushx \
         lrange lrem lset ltrim rpop rpoplpush rpush rpushx sort sort_ro",
    ),
    (
        "sets",
        "sadd scard sdiff sdiffstore sinter sintercard sinterstore sismember smembers smismember smove \
         spop srandmember srem sscan sunion sunionstore",
    ),
    (
        "hashes",
        "hdel hexists hget hgetall hincrby hincrbyfloat hkeys hlen hmget hmset hrandfield hscan hset \
         hsetnx hstrlen hvals",
    ),
    (
        "sorted sets",
        "bzmpop bzpopmax bzpopmin zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard \
         zinterstore zlexcount zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex \
         zrangebyscore zrangestore zrank zrem zremrangebylex zremrangebyrank zremrangebyscore zrevrange \
         zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion zunionstore",
    ),
    (
        "streams",
        "xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange \
         xtrim",
    ),
    (
        "bitmaps",
        "bitcount bitfield bitfield_ro bitop bitpos getbit setbit",
    ),
    ("HyperLogLogs", "pfadd pfcount pfmerge"),
    (
        "geospatial indexes",
        "geoadd geodist geohash geopos georadius georadius_ro georadiusbymember \
         georadiusbymember_ro geosearch geosearchstore",
    ),
    (
        "channels",
        "psubscribe publish pubsub punsubscribe spublish ssubscribe subscribe sunsubscribe unsubscribe",
    ),
];

/// Returns the unsupported feature that a command needs, or `None` if the command is not listed.
pub(super) fn needs(name: &[u8]) -> Option<&'static str> {
    let has = |names: &str| {
        let mut names = names.split(' ');
        names.any(|it| it.as_bytes().eq_ignore_ascii_case(name))
    };
    let found = MISSING.iter().find(|(_, names)| has(names));
    found.map(|(what, _)| *what)
}
