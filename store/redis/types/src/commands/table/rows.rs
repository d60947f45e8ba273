//! The specification and the implementation of each command.

use super::{Audience, Command};
use crate::collections::hash::Columns::{Both, Names, Values};
use crate::commands::combine::Operation::{Diff, Inter, Union};
use crate::commands::combine::Output::{Count, Return, Store};
use crate::commands::expiry::TimeFormat::{Millis, Seconds, UnixMillis, UnixSeconds};
use crate::commands::geo::search::Syntax::{Radius, RadiusByMember, Search, SearchStore};
use crate::commands::sorted_ranges::RangeKind::{Lex, Rank, Score};
use crate::commands::{
    Spec, bitfield, bitmaps, combine, expiry, field_expiry, geo, hashes, hyperloglogs, keys,
    listing, lists, payloads, replay, sampling, scan, scripting, server, sets, sorted_ranges,
    sorted_sets, sorting, streams, strings,
};
use crate::portable::request;
use crate::tree::Direction::{Backward, Forward};

const NO_KEY: (i64, i64, i64) = (0, 0, 0);
const ONE_KEY: (i64, i64, i64) = (1, 1, 1);
const TWO_KEYS: (i64, i64, i64) = (1, 2, 1);
const SECOND_WORD: (i64, i64, i64) = (2, 2, 1);
const ALL_KEYS: (i64, i64, i64) = (1, -1, 1);
const PAIRS: (i64, i64, i64) = (1, -1, 2);
const ALL_BUT_LAST: (i64, i64, i64) = (1, -2, 1);
const ALL_BUT_FIRST: (i64, i64, i64) = (2, -1, 1);

/// A row has a name, an arity, flags, key positions, a function with the arguments that follow the
/// words, and a summary.
macro_rules! rows {
    ($($group:literal for $audience:ident {$(
        $name:literal $arity:literal [$($flag:ident)*] $keys:ident
        $($path:ident)::+($($argument:expr),*) $summary:literal;
    )*})*) => {
        &[$($(Command {
            spec: Spec {
                name: $name,
                arity: $arity,
                flags: &[$(stringify!($flag)),*],
                keys: $keys,
                group: $group,
                summary: $summary,
            },
            audience: Audience::$audience,
            run: |cx, words| $($path)::+(cx, words, $($argument),*),
        },)*)*]
    };
}

pub(super) static ROWS: &[Command] = rows! {
    "string" for Clients {
        "get" 2 [readonly fast] ONE_KEY strings::get()
            "Returns the value of a key";
        "set" -3 [write denyoom] ONE_KEY strings::set()
            "Sets the value of a key [NX|XX] [GET] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]";
        "mget" -2 [readonly fast] ALL_KEYS strings::mget()
            "Returns the values of several keys";
        "mset" -3 [write denyoom] PAIRS strings::mset()
            "Sets the values of several keys, atomically within each region";
        "incr" 2 [write denyoom fast] ONE_KEY strings::increment(1)
            "Increments an integer value by one";
        "decr" 2 [write denyoom fast] ONE_KEY strings::increment(-1)
            "Decrements an integer value by one";
        "incrby" 3 [write denyoom fast] ONE_KEY strings::increment(1)
            "Increments an integer value by a given amount";
        "decrby" 3 [write denyoom fast] ONE_KEY strings::increment(-1)
            "Decrements an integer value by a given amount";
        "append" 3 [write denyoom fast] ONE_KEY strings::append()
            "Appends bytes to a value";
        "strlen" 2 [readonly fast] ONE_KEY strings::strlen()
            "Returns the length of a value in bytes";
        "setnx" 3 [write denyoom fast] ONE_KEY strings::msetnx()
            "Sets a value only if the key does not exist";
        "setex" 4 [write denyoom] ONE_KEY strings::setex(Seconds)
            "Sets a value with a time to live in seconds";
        "psetex" 4 [write denyoom] ONE_KEY strings::setex(Millis)
            "Sets a value with a time to live in milliseconds";
        "getset" 3 [write denyoom fast] ONE_KEY strings::getset()
            "Sets a value and returns the previous one";
        "getdel" 2 [write fast] ONE_KEY strings::getdel()
            "Deletes a key and returns its value";
        "getex" -2 [write fast] ONE_KEY strings::getex()
            "Returns a value and sets its expiry [EX s|PX ms|EXAT s|PXAT ms|PERSIST]";
        "getrange" 4 [readonly] ONE_KEY strings::getrange()
            "Returns a byte range of a value";
        "substr" 4 [readonly] ONE_KEY strings::getrange()
            "Returns a byte range of a value, like GETRANGE";
        "setrange" 4 [write denyoom] ONE_KEY strings::setrange()
            "Overwrites part of a value, starting at an offset";
        "incrbyfloat" 3 [write denyoom fast] ONE_KEY strings::incrbyfloat()
            "Increments a decimal value, exact to 17 decimal places";
        "msetnx" -3 [write denyoom] PAIRS strings::msetnx()
            "Sets several values only if none of the keys exists";
        "lcs" -3 [readonly] TWO_KEYS strings::lcs()
            "Returns the longest common subsequence of two values [LEN] [IDX] [MINMATCHLEN n] [WITHMATCHLEN]";
    }
    "bitmap" for Clients {
        "getbit" 3 [readonly fast] ONE_KEY bitmaps::getbit()
            "Returns one bit of a value";
        "setbit" 4 [write denyoom] ONE_KEY bitmaps::setbit()
            "Sets one bit of a value";
        "bitcount" -2 [readonly] ONE_KEY bitmaps::bitcount()
            "Counts the set bits of a value [start end [BYTE|BIT]]";
        "bitpos" -3 [readonly] ONE_KEY bitmaps::bitpos()
            "Finds the first set or clear bit [start [end [BYTE|BIT]]]";
        "bitop" -4 [write denyoom] ALL_BUT_FIRST bitmaps::bitop()
            "Stores the AND, OR, XOR or NOT of values";
        "bitfield" -2 [write denyoom] ONE_KEY bitfield::bitfield()
            "Reads and changes integers packed into a value";
        "bitfield_ro" -2 [readonly fast] ONE_KEY bitfield::bitfield()
            "Reads integers packed into a value";
    }
    "hyperloglog" for Clients {
        "pfadd" -2 [write denyoom fast] ONE_KEY hyperloglogs::pfadd()
            "Adds elements, and returns whether the estimate may have changed";
        "pfcount" -2 [readonly] ALL_KEYS hyperloglogs::pfcount()
            "Estimates the number of distinct elements in the union of keys";
        "pfmerge" -2 [write denyoom] ALL_KEYS hyperloglogs::pfmerge()
            "Adds the elements of other keys to the first";
    }
    "generic" for Clients {
        "del" -2 [write] ALL_KEYS keys::del()
            "Deletes keys and returns how many existed";
        "unlink" -2 [write fast] ALL_KEYS keys::del()
            "Deletes keys and returns how many existed, like DEL";
        "exists" -2 [readonly fast] ALL_KEYS keys::exists()
            "Returns how many of the given keys exist";
        "touch" -2 [readonly fast] ALL_KEYS keys::exists()
            "Returns how many of the given keys exist, like EXISTS";
        "expire" -3 [write fast] ONE_KEY expiry::expire(Seconds)
            "Sets a key's time to live in seconds [NX|XX|GT|LT]";
        "pexpire" -3 [write fast] ONE_KEY expiry::expire(Millis)
            "Sets a key's time to live in milliseconds [NX|XX|GT|LT]";
        "expireat" -3 [write fast] ONE_KEY expiry::expire(UnixSeconds)
            "Sets a key's expiry as a Unix time in seconds [NX|XX|GT|LT]";
        "pexpireat" -3 [write fast] ONE_KEY expiry::expire(UnixMillis)
            "Sets a key's expiry as a Unix time in milliseconds [NX|XX|GT|LT]";
        "ttl" 2 [readonly fast] ONE_KEY expiry::ttl(Seconds)
            "Returns a key's remaining time to live in seconds";
        "pttl" 2 [readonly fast] ONE_KEY expiry::ttl(Millis)
            "Returns a key's remaining time to live in milliseconds";
        "expiretime" 2 [readonly fast] ONE_KEY expiry::ttl(UnixSeconds)
            "Returns a key's expiry as a Unix time in seconds";
        "pexpiretime" 2 [readonly fast] ONE_KEY expiry::ttl(UnixMillis)
            "Returns a key's expiry as a Unix time in milliseconds";
        "persist" 2 [write fast] ONE_KEY expiry::persist()
            "Removes a key's expiry";
        "type" 2 [readonly fast] ONE_KEY keys::kind()
            "Returns the type of a key's value";
        "scan" -2 [readonly] NO_KEY listing::scan()
            "Returns a page of keys and the next cursor [MATCH pattern] [COUNT n] [TYPE t]";
        "keys" 2 [readonly] NO_KEY listing::keys()
            "Returns all keys that match a pattern";
        "randomkey" 1 [readonly] NO_KEY listing::randomkey()
            "Returns a random key";
        "rename" 3 [write] TWO_KEYS keys::rename()
            "Renames a key, overwriting the destination";
        "renamenx" 3 [write fast] TWO_KEYS keys::renamenx()
            "Renames a key only if the destination does not exist";
        "copy" -3 [write denyoom] TWO_KEYS keys::copy()
            "Copies a value to another key [DB n] [REPLACE]";
        "move" 3 [write fast] ONE_KEY keys::move_key()
            "Moves a key to another database";
        "dump" 2 [readonly] ONE_KEY payloads::dump()
            "Returns a value in Redis's serialized form";
        "restore" -4 [write denyoom] ONE_KEY payloads::restore()
            "Creates a key from the reply of DUMP [REPLACE] [ABSTTL] [IDLETIME s|FREQ n]";
        "object" -2 [readonly] SECOND_WORD keys::object()
            "Reports how Redis would store a value internally";
        "sort" -2 [write denyoom movablekeys] ONE_KEY sorting::sort()
            "Sorts a collection [BY p] [LIMIT o n] [GET p] [DESC] [ALPHA] [STORE key]";
        "sort_ro" -2 [readonly movablekeys] ONE_KEY sorting::sort()
            "Sorts a collection, like SORT without STORE";
    }
    "hash" for Clients {
        "hset" -4 [write denyoom fast] ONE_KEY hashes::hset()
            "Sets fields and returns how many are new";
        "hmset" -4 [write denyoom fast] ONE_KEY hashes::hmset()
            "Sets fields, like HSET";
        "hsetnx" 4 [write denyoom fast] ONE_KEY hashes::hsetnx()
            "Sets a field only if it does not exist";
        "hget" 3 [readonly fast] ONE_KEY hashes::hget()
            "Returns the value of a field";
        "hmget" -3 [readonly fast] ONE_KEY hashes::hmget()
            "Returns the values of several fields";
        "hgetall" 2 [readonly] ONE_KEY hashes::all(Both)
            "Returns all fields with their values";
        "hkeys" 2 [readonly] ONE_KEY hashes::all(Names)
            "Returns the names of all fields";
        "hvals" 2 [readonly] ONE_KEY hashes::all(Values)
            "Returns the values of all fields";
        "hdel" -3 [write fast] ONE_KEY hashes::hdel()
            "Deletes fields and returns how many existed";
        "hexists" 3 [readonly fast] ONE_KEY hashes::hexists()
            "Returns whether a field exists";
        "hlen" 2 [readonly fast] ONE_KEY hashes::hlen()
            "Returns the number of fields";
        "hstrlen" 3 [readonly fast] ONE_KEY hashes::hstrlen()
            "Returns the length of a field's value in bytes";
        "hincrby" 4 [write denyoom fast] ONE_KEY hashes::hincrby()
            "Increments an integer field by a given amount";
        "hincrbyfloat" 4 [write denyoom fast] ONE_KEY hashes::hincrbyfloat()
            "Increments a decimal field, exact to 17 decimal places";
        "hrandfield" -2 [readonly] ONE_KEY sampling::hrandfield()
            "Returns random fields [count [WITHVALUES]]";
        "hscan" -3 [readonly] ONE_KEY scan::hscan()
            "Returns a page of fields and the next cursor [MATCH pattern] [COUNT n] [NOVALUES]";
        "hexpire" -6 [write fast] ONE_KEY field_expiry::expire(Seconds)
            "Sets fields' time to live in seconds [NX|XX|GT|LT]";
        "hpexpire" -6 [write fast] ONE_KEY field_expiry::expire(Millis)
            "Sets fields' time to live in milliseconds [NX|XX|GT|LT]";
        "hexpireat" -6 [write fast] ONE_KEY field_expiry::expire(UnixSeconds)
            "Sets fields' expiry as a Unix time in seconds [NX|XX|GT|LT]";
        "hpexpireat" -6 [write fast] ONE_KEY field_expiry::expire(UnixMillis)
            "Sets fields' expiry as a Unix time in milliseconds [NX|XX|GT|LT]";
        "httl" -5 [readonly fast] ONE_KEY field_expiry::ttl(Seconds)
            "Returns fields' remaining time to live in seconds";
        "hpttl" -5 [readonly fast] ONE_KEY field_expiry::ttl(Millis)
            "Returns fields' remaining time to live in milliseconds";
        "hexpiretime" -5 [readonly fast] ONE_KEY field_expiry::ttl(UnixSeconds)
            "Returns fields' expiry as a Unix time in seconds";
        "hpexpiretime" -5 [readonly fast] ONE_KEY field_expiry::ttl(UnixMillis)
            "Returns fields' expiry as a Unix time in milliseconds";
        "hpersist" -5 [write fast] ONE_KEY field_expiry::persist()
            "Removes fields' expiry";
    }
    "list" for Clients {
        "lpush" -3 [write denyoom fast] ONE_KEY lists::push(Forward)
            "Adds values at the left end";
        "rpush" -3 [write denyoom fast] ONE_KEY lists::push(Backward)
            "Adds values at the right end";
        "lpushx" -3 [write denyoom fast] ONE_KEY lists::push_existing(Forward)
            "Adds values at the left end of an existing list";
        "rpushx" -3 [write denyoom fast] ONE_KEY lists::push_existing(Backward)
            "Adds values at the right end of an existing list";
        "lpop" -2 [write fast] ONE_KEY lists::pop(Forward)
            "Pops values from the left end [count]";
        "rpop" -2 [write fast] ONE_KEY lists::pop(Backward)
            "Pops values from the right end [count]";
        "blpop" -3 [write noscript blocking] ALL_BUT_LAST lists::blocking_pop(Forward)
            "Pops from the left end of one of several lists, or waits";
        "brpop" -3 [write noscript blocking] ALL_BUT_LAST lists::blocking_pop(Backward)
            "Pops from the right end of one of several lists, or waits";
        "lmpop" -4 [write movablekeys] NO_KEY lists::multi_pop()
            "Pops from one of several lists [COUNT n]";
        "blmpop" -5 [write blocking movablekeys] NO_KEY lists::multi_pop()
            "Pops like LMPOP, or waits";
        "lmove" 5 [write denyoom] TWO_KEYS lists::move_value()
            "Moves a value between the ends of two lists";
        "blmove" 6 [write denyoom noscript blocking] TWO_KEYS lists::move_value()
            "Moves a value like LMOVE, or waits";
        "rpoplpush" 3 [write denyoom] TWO_KEYS lists::move_value()
            "Moves a value, like LMOVE RIGHT LEFT";
        "brpoplpush" 4 [write denyoom noscript blocking] TWO_KEYS lists::move_value()
            "Moves a value like RPOPLPUSH, or waits";
        "llen" 2 [readonly fast] ONE_KEY lists::llen()
            "Returns the number of values";
        "lrange" 4 [readonly] ONE_KEY lists::lrange()
            "Returns the values between two indexes";
        "lindex" 3 [readonly] ONE_KEY lists::lindex()
            "Returns the value at an index";
        "lset" 4 [write denyoom] ONE_KEY lists::lset()
            "Replaces the value at an index";
        "ltrim" 4 [write] ONE_KEY lists::ltrim()
            "Keeps only the values between two indexes";
        "linsert" 5 [write denyoom] ONE_KEY lists::linsert()
            "Inserts a value beside another";
        "lrem" 4 [write] ONE_KEY lists::lrem()
            "Removes occurrences of a value";
        "lpos" -3 [readonly] ONE_KEY lists::lpos()
            "Returns the indexes of a value [RANK n] [COUNT n] [MAXLEN n]";
    }
    "set" for Clients {
        "sadd" -3 [write denyoom fast] ONE_KEY sets::sadd()
            "Adds members and returns how many are new";
        "srem" -3 [write fast] ONE_KEY sets::srem()
            "Removes members and returns how many existed";
        "smove" 4 [write fast] TWO_KEYS sets::smove()
            "Moves a member to another set";
        "scard" 2 [readonly fast] ONE_KEY sets::scard()
            "Returns the number of members";
        "sismember" 3 [readonly fast] ONE_KEY sets::sismember()
            "Returns whether a member exists";
        "smismember" -3 [readonly fast] ONE_KEY sets::smismember()
            "Returns whether each of several members exists";
        "smembers" 2 [readonly] ONE_KEY sets::smembers()
            "Returns all members";
        "spop" -2 [write fast] ONE_KEY sets::spop()
            "Pops random members [count]";
        "srandmember" -2 [readonly] ONE_KEY sampling::srandmember()
            "Returns random members [count]";
        "sscan" -3 [readonly] ONE_KEY scan::sscan()
            "Returns a page of members and the next cursor [MATCH pattern] [COUNT n]";
        "sintercard" -3 [readonly movablekeys] NO_KEY combine::sintercard()
            "Counts the members that sets have in common [LIMIT n]";
        "sunion" -2 [readonly] ALL_KEYS combine::sets(Union, Return)
            "Returns the union of sets";
        "sunionstore" -3 [write denyoom] ALL_KEYS combine::sets(Union, Store)
            "Stores the union of sets";
        "sinter" -2 [readonly] ALL_KEYS combine::sets(Inter, Return)
            "Returns the intersection of sets";
        "sinterstore" -3 [write denyoom] ALL_KEYS combine::sets(Inter, Store)
            "Stores the intersection of sets";
        "sdiff" -2 [readonly] ALL_KEYS combine::sets(Diff, Return)
            "Returns the difference of sets";
        "sdiffstore" -3 [write denyoom] ALL_KEYS combine::sets(Diff, Store)
            "Stores the difference of sets";
    }
    "sorted-set" for Clients {
        "zadd" -4 [write denyoom fast] ONE_KEY sorted_sets::zadd()
            "Adds members or sets their scores [NX|XX] [GT|LT] [CH] [INCR]";
        "zincrby" 4 [write denyoom fast] ONE_KEY sorted_sets::zadd()
            "Adds to a member's score";
        "zrem" -3 [write fast] ONE_KEY sorted_sets::zrem()
            "Removes members and returns how many existed";
        "zcard" 2 [readonly fast] ONE_KEY sorted_sets::zcard()
            "Returns the number of members";
        "zscore" 3 [readonly fast] ONE_KEY sorted_sets::zscore()
            "Returns a member's score";
        "zmscore" -3 [readonly fast] ONE_KEY sorted_sets::zmscore()
            "Returns the scores of several members";
        "zrank" 3 [readonly fast] ONE_KEY sorted_sets::rank(Forward)
            "Returns a member's rank from the lowest score";
        "zrevrank" 3 [readonly fast] ONE_KEY sorted_sets::rank(Backward)
            "Returns a member's rank from the highest score";
        "zpopmin" -2 [write fast] ONE_KEY sorted_sets::pop(Forward)
            "Pops the lowest members [count]";
        "zpopmax" -2 [write fast] ONE_KEY sorted_sets::pop(Backward)
            "Pops the highest members [count]";
        "bzpopmin" -3 [write noscript blocking fast] ALL_BUT_LAST sorted_sets::blocking_pop(Forward)
            "Pops the lowest member of one of several keys, or waits";
        "bzpopmax" -3 [write noscript blocking fast] ALL_BUT_LAST sorted_sets::blocking_pop(Backward)
            "Pops the highest member of one of several keys, or waits";
        "zmpop" -4 [write movablekeys] NO_KEY sorted_sets::multi_pop()
            "Pops from one of several sorted sets [COUNT n]";
        "bzmpop" -5 [write blocking movablekeys] NO_KEY sorted_sets::multi_pop()
            "Pops like ZMPOP, or waits";
        "zrandmember" -2 [readonly] ONE_KEY sampling::zrandmember()
            "Returns random members [count [WITHSCORES]]";
        "zscan" -3 [readonly] ONE_KEY scan::zscan()
            "Returns a page of members and the next cursor [MATCH pattern] [COUNT n]";
        "zrange" -4 [readonly] ONE_KEY sorted_ranges::range(None)
            "Returns a range of members [BYSCORE|BYLEX] [REV] [LIMIT o n] [WITHSCORES]";
        "zrangestore" -5 [write denyoom] TWO_KEYS sorted_ranges::range(None)
            "Stores a range of members [BYSCORE|BYLEX] [REV] [LIMIT o n]";
        "zrevrange" -4 [readonly] ONE_KEY sorted_ranges::range(Some((Rank, Backward)))
            "Returns members, like ZRANGE REV";
        "zrangebyscore" -4 [readonly] ONE_KEY sorted_ranges::range(Some((Score, Forward)))
            "Returns members, like ZRANGE BYSCORE";
        "zrevrangebyscore" -4 [readonly] ONE_KEY sorted_ranges::range(Some((Score, Backward)))
            "Returns members, like ZRANGE BYSCORE REV";
        "zrangebylex" -4 [readonly] ONE_KEY sorted_ranges::range(Some((Lex, Forward)))
            "Returns members, like ZRANGE BYLEX";
        "zrevrangebylex" -4 [readonly] ONE_KEY sorted_ranges::range(Some((Lex, Backward)))
            "Returns members, like ZRANGE BYLEX REV";
        "zcount" 4 [readonly fast] ONE_KEY sorted_ranges::count(Score)
            "Counts the members between two scores";
        "zlexcount" 4 [readonly fast] ONE_KEY sorted_ranges::count(Lex)
            "Counts the members between two names";
        "zremrangebyrank" 4 [write] ONE_KEY sorted_ranges::remove(Rank)
            "Removes the members between two ranks";
        "zremrangebyscore" 4 [write] ONE_KEY sorted_ranges::remove(Score)
            "Removes the members between two scores";
        "zremrangebylex" 4 [write] ONE_KEY sorted_ranges::remove(Lex)
            "Removes the members between two names";
        "zintercard" -3 [readonly movablekeys] NO_KEY combine::sorted(Inter, Count)
            "Counts the members that sorted sets have in common [LIMIT n]";
        "zunion" -3 [readonly movablekeys] NO_KEY combine::sorted(Union, Return)
            "Returns the union of sorted sets";
        "zunionstore" -4 [write denyoom movablekeys] ONE_KEY combine::sorted(Union, Store)
            "Stores the union of sorted sets";
        "zinter" -3 [readonly movablekeys] NO_KEY combine::sorted(Inter, Return)
            "Returns the intersection of sorted sets";
        "zinterstore" -4 [write denyoom movablekeys] ONE_KEY combine::sorted(Inter, Store)
            "Stores the intersection of sorted sets";
        "zdiff" -3 [readonly movablekeys] NO_KEY combine::sorted(Diff, Return)
            "Returns the difference of sorted sets";
        "zdiffstore" -4 [write denyoom movablekeys] ONE_KEY combine::sorted(Diff, Store)
            "Stores the difference of sorted sets";
    }
    "geo" for Clients {
        "geoadd" -5 [write denyoom] ONE_KEY geo::geoadd()
            "Adds members to a sorted set, with positions as their scores [NX|XX] [CH]";
        "geodist" -4 [readonly] ONE_KEY geo::geodist()
            "Returns the distance between two members [M|KM|FT|MI]";
        "geohash" -2 [readonly] ONE_KEY geo::geohash()
            "Returns the positions of members as geohashes";
        "geopos" -2 [readonly] ONE_KEY geo::geopos()
            "Returns the longitudes and latitudes of members";
        "geosearch" -7 [readonly] ONE_KEY geo::search::search(Search)
            "Finds the members in a circle or box [ASC|DESC] [COUNT n [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]";
        "geosearchstore" -8 [write denyoom] TWO_KEYS geo::search::search(SearchStore)
            "Stores the members in a circle or box [ASC|DESC] [COUNT n [ANY]] [STOREDIST]";
        "georadius" -6 [write denyoom movablekeys] ONE_KEY geo::search::search(Radius)
            "Finds members, like GEOSEARCH FROMLONLAT BYRADIUS [STORE key|STOREDIST key]";
        "georadius_ro" -6 [readonly] ONE_KEY geo::search::search(Radius)
            "Finds members, like GEORADIUS without STORE";
        "georadiusbymember" -5 [write denyoom movablekeys] ONE_KEY geo::search::search(RadiusByMember)
            "Finds members, like GEOSEARCH FROMMEMBER BYRADIUS [STORE key|STOREDIST key]";
        "georadiusbymember_ro" -5 [readonly] ONE_KEY geo::search::search(RadiusByMember)
            "Finds members, like GEORADIUSBYMEMBER without STORE";
    }
    "stream" for Clients {
        "xadd" -5 [write denyoom fast] ONE_KEY streams::xadd()
            "Appends an entry [NOMKSTREAM] [MAXLEN|MINID [~] threshold [LIMIT n]]";
        "xtrim" -4 [write] ONE_KEY streams::xtrim()
            "Removes the oldest entries, by MAXLEN or MINID";
        "xdel" -3 [write fast] ONE_KEY streams::xdel()
            "Deletes entries and returns how many existed";
        "xlen" 2 [readonly fast] ONE_KEY streams::xlen()
            "Returns the number of entries";
        "xrange" -4 [readonly] ONE_KEY streams::range(Forward)
            "Returns the entries between two ids [COUNT n]";
        "xrevrange" -4 [readonly] ONE_KEY streams::range(Backward)
            "Returns the entries between two ids, newest first [COUNT n]";
        "xsetid" -3 [write denyoom fast] ONE_KEY streams::xsetid()
            "Sets a stream's last id [ENTRIESADDED n] [MAXDELETEDID id]";
        "xread" -4 [readonly blocking movablekeys] NO_KEY streams::read::read()
            "Returns the entries after given ids [COUNT n] [BLOCK ms]";
        "xreadgroup" -7 [write blocking movablekeys] NO_KEY streams::read::read()
            "Delivers entries to a group's consumer [COUNT n] [BLOCK ms] [NOACK]";
        "xgroup" -2 [write] SECOND_WORD streams::groups::xgroup()
            "Creates, changes or removes groups and consumers";
        "xack" -4 [write fast] ONE_KEY streams::groups::xack()
            "Acknowledges pending entries";
        "xpending" -3 [readonly] ONE_KEY streams::groups::xpending()
            "Counts or lists a group's pending entries";
        "xclaim" -6 [write fast] ONE_KEY streams::claim::xclaim()
            "Hands given pending entries to a consumer";
        "xautoclaim" -6 [write fast] ONE_KEY streams::claim::xautoclaim()
            "Hands idle pending entries to a consumer [COUNT n] [JUSTID]";
        "xinfo" -2 [readonly] SECOND_WORD streams::info::xinfo()
            "Describes a stream, its groups or their consumers";
    }
    "pubsub" for Clients {
        "publish" 3 [pubsub loading stale fast] NO_KEY server::publish()
            "Sends a message to a channel's subscribers on all stores";
        "spublish" 3 [pubsub loading stale fast] ONE_KEY server::publish()
            "Sends a message to a shard channel's subscribers on all stores";
    }
    "scripting" for Clients {
        "evalsha" -3 [noscript stale movablekeys] NO_KEY scripting::evalsha()
            "Runs a Lua script by its SHA-1 digest";
        "evalsha_ro" -3 [readonly noscript stale movablekeys] NO_KEY scripting::evalsha()
            "Runs a read-only Lua script by its SHA-1 digest";
        "fcall" -3 [noscript stale movablekeys] NO_KEY scripting::fcall()
            "Runs a function of a Lua library";
        "fcall_ro" -3 [readonly noscript stale movablekeys] NO_KEY scripting::fcall()
            "Runs a function that has the flag no-writes";
    }
    "connection" for Clients {
        "ping" -1 [fast] NO_KEY server::ping()
            "Returns PONG, or the given message";
        "echo" 2 [loading stale fast] NO_KEY server::ping()
            "Returns the given message";
        "select" 2 [loading stale fast] NO_KEY server::select()
            "Selects one of the databases 0 to 15";
    }
    "transactions" for Clients {
        "unwatch" 1 [noscript loading stale fast] NO_KEY server::unwatch()
            "Stops watching all keys";
    }
    "server" for Clients {
        "dbsize" 1 [readonly fast] NO_KEY listing::dbsize()
            "Returns the exact number of keys, counted region by region";
        "memory" -2 [readonly] SECOND_WORD keys::memory()
            "Returns the size of a key and its value in bytes (USAGE only)";
        "time" 1 [loading stale fast] NO_KEY server::time()
            "Returns this store's current time";
    }
    "generic" for Programs {
        "chunk.dump" 4 [readonly] ONE_KEY request::dump()
            "Returns a chunk of a collection";
        "chunk.compare" -4 [readonly] ONE_KEY request::compare()
            "Compares a chunk with a key";
        "chunk.load" -4 [write denyoom] ONE_KEY request::load()
            "Writes a chunk";
        "chunk.add" -4 [write denyoom] ONE_KEY request::add()
            "Writes a chunk without replacing anything";
        "chunk.build" -5 [write denyoom] ONE_KEY request::build()
            "Adds a chunk to a draft";
        "replay.apply" -4 [write] NO_KEY replay::apply()
            "Applies a command that a Redis server has replicated";
    }
    "server" for Scripts {
        "info" -1 [loading stale] NO_KEY server::info()
            "Returns information and statistics about this store";
        "flushdb" -1 [write] NO_KEY server::flush()
            "Deletes the keys of the database, region by region, if --resp-flush allows it";
        "flushall" -1 [write] NO_KEY server::flush()
            "Deletes all keys, region by region, if --resp-flush allows it";
    }
    "cluster" for Port {
        "sentinel" -2 [noscript loading stale] NO_KEY server::refuse()
            "Names a ready store to Sentinel clients";
        "cluster" -2 [noscript loading stale] NO_KEY server::refuse()
            "Names the ready stores to cluster-mode clients, with --resp-cluster on";
        "asking" 1 [noscript fast] NO_KEY server::refuse()
            "Has no effect, since no command is redirected";
        "readonly" 1 [noscript fast loading stale] NO_KEY server::refuse()
            "Has no effect, since every store serves reads";
        "readwrite" 1 [noscript fast loading stale] NO_KEY server::refuse()
            "Has no effect, since every store serves writes";
    }
    "transactions" for Port {
        "multi" 1 [fast loading stale] NO_KEY server::refuse()
            "Starts a transaction";
        "exec" 1 [fast loading stale] NO_KEY server::refuse()
            "Executes the queued commands atomically";
        "watch" -2 [fast loading stale] ALL_KEYS server::refuse()
            "Aborts the next transaction if any of these keys changes";
        "discard" 1 [fast loading stale] NO_KEY server::refuse()
            "Discards the queued commands and ends the transaction";
    }
    "scripting" for Port {
        "eval" -3 [noscript movablekeys] NO_KEY server::refuse()
            "Runs a Lua script";
        "eval_ro" -3 [noscript movablekeys] NO_KEY server::refuse()
            "Runs a read-only Lua script";
        "script" -2 [noscript movablekeys] NO_KEY server::refuse()
            "Loads, checks for or flushes scripts";
        "function" -2 [noscript] NO_KEY server::refuse()
            "Manages the cluster's libraries of Lua functions";
    }
    "pubsub" for Port {
        "subscribe" -2 [pubsub loading stale] NO_KEY server::refuse()
            "Subscribes to channels";
        "psubscribe" -2 [pubsub loading stale] NO_KEY server::refuse()
            "Subscribes to the channels that match patterns";
        "ssubscribe" -2 [pubsub loading stale] NO_KEY server::refuse()
            "Subscribes to shard channels";
        "unsubscribe" -1 [pubsub loading stale] NO_KEY server::refuse()
            "Ends subscriptions to channels";
        "punsubscribe" -1 [pubsub loading stale] NO_KEY server::refuse()
            "Ends subscriptions to patterns";
        "sunsubscribe" -1 [pubsub loading stale] NO_KEY server::refuse()
            "Ends subscriptions to shard channels";
        "pubsub" -2 [pubsub loading stale] NO_KEY server::refuse()
            "Lists or counts the subscriptions of all stores";
    }
    "server" for Port {
        "role" 1 [fast loading stale] NO_KEY server::refuse()
            "Returns the role master, since every store accepts writes";
        "wait" 3 [fast loading stale] NO_KEY server::refuse()
            "Returns the number of followers in a majority, without waiting";
        "command" -1 [fast loading stale] NO_KEY server::refuse()
            "Returns information about the supported commands";
        "config" -2 [fast loading stale] NO_KEY server::refuse()
            "Returns the supported Redis settings, and sets those of notifications and the slow log";
        "slowlog" -2 [admin loading stale] NO_KEY server::refuse()
            "Returns or resets the slow commands of all stores";
        "monitor" 1 [admin noscript loading stale] NO_KEY server::refuse()
            "Streams the commands that all stores receive";
    }
    "connection" for Port {
        "hello" -1 [fast loading stale] NO_KEY server::refuse()
            "Selects the protocol version and returns server information";
        "auth" -2 [fast loading stale] NO_KEY server::refuse()
            "Authenticates with a user name and password, or with a token";
        "acl" -2 [fast loading stale] NO_KEY server::refuse()
            "Describes users, their grants and refusals; it changes no user";
        "client" -2 [fast loading stale] NO_KEY server::refuse()
            "Sets the connection's name, or lists or closes the connections of all stores";
        "reset" 1 [fast loading stale] NO_KEY server::refuse()
            "Resets the connection to its initial state";
        "quit" -1 [fast loading stale] NO_KEY server::refuse()
            "Closes the connection";
    }
};
