//! Commands take the arguments that users bring: any list of split keys, and keys in place of ids.

use std::collections::BTreeSet;
use std::process::Stdio;

use tinykv_harness::Cluster;
use tokio::io::AsyncWriteExt;

use super::mistakes::printed;
use super::{client, ctl, items, planned};

async fn started() -> Cluster {
    let started = tinykv_harness::scenario::start(planned(1, 1)).await;
    started.expect("started")
}

fn boundaries(cluster: &Cluster) -> BTreeSet<String> {
    let regions = cluster.json("region list");
    let starts = items(&regions).iter().map(|it| it["start_key"].as_str());
    starts.map(|it| it.expect("text").to_owned()).collect()
}

#[tokio::test]
async fn a_list_of_keys_is_split_in_any_order_and_number_and_again() {
    let cluster = started().await;
    let mut expected = boundaries(&cluster);
    let jobs = Vec::from_iter((0..150).rev().map(|it| format!("job/{it}")));
    std::fs::write(cluster.log_dir().join("keys.txt"), jobs.join("\r\n")).expect("written");
    for arguments in [
        "--raw orders/ accounts/ zones/ orders/",
        "job/7",
        "--file keys.txt",
        "--file keys.txt log/1",
        "log/1",
        "--region log/1 log/3 log/2 log/1",
    ] {
        let line = format!("region split --wait {arguments}");
        let output = ctl(&cluster, &line).output().await.expect("it runs");
        assert!(output.status.success(), "{line}: {output:?}");
    }
    cluster.assert_refused("region split --region log/1 log/4", "lies outside region");

    let mut command = ctl(&cluster, "region split --wait");
    let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn();
    let mut child = child.expect("it starts");
    let mut input = child.stdin.take().expect("piped");
    input.write_all(b"piped/2\npiped/1\n").await.expect("sent");
    drop(input);
    assert!(child.wait().await.expect("it ends").success());

    let named = "orders/ accounts/ zones/ log/1 log/2 log/3 piped/1 piped/2".split(' ');
    expected.extend(named.map(str::to_owned).chain(jobs));
    assert_eq!(boundaries(&cluster), expected);
    assert_eq!(items(&cluster.json("check orders/1")).len(), 1);
    cluster.json("region scatter orders/1 job/1");
}

#[tokio::test]
async fn export_names_its_flag_if_a_key_looks_like_a_file() {
    let cluster = started().await;
    let client = client(&cluster);
    client.put("orders/1", "tea").await.expect("written");
    for (arguments, has_advice) in [
        ("dump.jsonl", true),
        ("a ./p", true),
        ("dump.jsonl --file -", false),
        ("orders/1.5", false),
    ] {
        let text = printed(&cluster, &format!("export {arguments}")).await;
        assert_eq!(text.contains("--file"), has_advice, "{arguments}: {text}");
    }
}
