//! Tests that the Redis clients of different stores see each other as those of one Redis do.

use tinykv_cluster::Cluster;

use super::cluster;
use super::resp_units::Client;

#[test]
fn clients_of_different_stores_see_each_other() {
    let cluster = cluster();
    scripts_count_subscribers(&cluster);
    blocked_clients_get_what_is_then_deleted(&cluster);
}

fn scripts_count_subscribers(cluster: &Cluster) {
    let [mut sender, mut named, mut matching] = [0, 1, 2].map(|it| Client::open(cluster, it));
    named.check("SUBSCRIBE c1", "[subscribe c1 1]");
    matching.check("PSUBSCRIBE c[12]", "[psubscribe c[12] 1]");
    let script = "redis.call('incr','runs') return {redis.call('publish','c1','a'), \
        redis.call('publish','c2','b'), redis.call('publish','c3','c'), redis.call('spublish','c1','d')}";
    sender.check(
        &format!("EVAL \"{script}\" 0; GET runs; PUBLISH c1 end"),
        "[2 1 0 0]; 1; 2",
    );
    assert_eq!(
        [named.read(), named.read()],
        ["[message c1 a]", "[message c1 end]"]
    );
    let until_unheard =
        "local n = 1 while redis.call('publish','c'..n,'') > 0 do n = n + 1 end return n";
    sender.check(&format!("EVAL \"{until_unheard}\" 0"), "3");
    sender.check(
        r#"EVAL "return redis.call('publish',math.random(),'')" 0"#,
        "0",
    );
}

fn blocked_clients_get_what_is_then_deleted(cluster: &Cluster) {
    let cases = [
        ("BLPOP k 0", "RPUSH k a b; DEL k", ["[k a]", "[k b]"]),
        (
            "BZPOPMIN k 0",
            "ZADD k 1 a 2 b; EVAL \"redis.call('del','k')\" 0",
            ["[k a 1]", "[k b 2]"],
        ),
        (
            "XREAD BLOCK 0 STREAMS k $",
            "XADD k 1 f v; XDEL k 1",
            ["[[k [[1-0 [f v]]]]]"; 2],
        ),
        (
            "XREAD BLOCK 0 STREAMS k $",
            "XADD k 2 f v; UNLINK k",
            ["[[k [[2-0 [f v]]]]]"; 2],
        ),
    ];
    for (wait, commands, expected) in cases {
        let waiting = [1, 2].map(|store| {
            let mut client = Client::open(cluster, store);
            client.send(wait);
            Client::open(cluster, store).until_blocked(1);
            client
        });
        Client::open(cluster, 0).ask(commands);
        let mut replies = waiting.map(|mut it| it.read());
        replies.sort();
        assert_eq!(replies, expected, "{commands}");
    }
}
