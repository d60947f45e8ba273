//! Tests that the Redis clients of different stores see each other as those of one Redis do.

use tinykv_cluster::Cluster;

use super::cluster;
use super::resp_units::Client;

#[test]
fn clients_of_different_stores_see_each_other() {
    let cluster = cluster();
    scripts_count_subscribers(&cluster);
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
