//! Checks passwords without TLS on the Redis port.

use tinykv_client::Credentials;
use tinykv_harness::Node;

use super::callers::exchange;
use super::{PASSWORD, Secured};

/// Sends commands without TLS, and returns the first word of each line of the replies.
async fn codes(secured: &Secured, commands: &str) -> String {
    let commands = format!("{commands}; quit; ").replace("; ", "\r\n");
    let commands = commands.replace("PASSWORD", &format!("\"{PASSWORD}\""));
    let replies = exchange(
        &Credentials::default(),
        &secured.cluster.resp()[0],
        &commands,
    )
    .await;
    Vec::from_iter(replies.lines().filter_map(|it| it.split(' ').next())).join(" ")
}

async fn assert_warns(secured: &Secured, warning: &str) {
    let findings = secured.ctl("doctor").await.stdout;
    let log = secured.cluster.log_tail(Node::Store(0), usize::MAX);
    for text in [&*String::from_utf8_lossy(&findings), &log] {
        assert!(text.contains(warning), "{text}");
    }
}

#[tokio::test]
async fn a_password_guards_the_redis_port_and_the_open_port_is_reported() {
    let mut secured = Secured::planned(1, 1).await;
    let file = secured.file("password");
    std::fs::write(&file, "\n").expect("written");
    for (flag, problem) in [
        ("--resp-password-file=password", "must have one line"),
        ("--resp-password-file=missing", "cannot be read"),
        ("--resp-login-tls=optional", "needs certificates"),
    ] {
        let line = format!("role-store --addr=127.0.0.1:0 --data-dir=unused {flag}");
        let errors = secured.ctl(&line).await.stderr;
        assert!(String::from_utf8_lossy(&errors).contains(problem), "{flag}");
    }
    std::fs::write(&file, format!("{PASSWORD}\n")).expect("written");
    let flag = format!("--resp-password-file={}", file.display());
    secured.cluster.add_arguments(Node::Store(0), &[&flag]);
    secured.cluster.start_all().expect("they start");
    secured.until_healthy().await;
    for (commands, expected) in [
        (
            "auth PASSWORD; incr k; reset; incr k",
            "+OK :1 +RESET -NOAUTH +OK",
        ),
        ("auth default PASSWORD; incr k", "+OK :2 +OK"),
        (
            "hello 3; subscribe c; sentinel masters",
            "-NOAUTH -NOAUTH -NOAUTH +OK",
        ),
        ("auth wrong; get k", "-WRONGPASS -NOAUTH +OK"),
        ("auth other PASSWORD; get k", "-WRONGPASS -NOAUTH +OK"),
    ] {
        assert_eq!(codes(&secured, commands).await, expected, "{commands}");
    }
    assert_warns(&secured, "all keys over gRPC without it").await;
}

#[tokio::test]
async fn users_keep_their_grants_without_tls() {
    let mut secured = Secured::planned(1, 1).await;
    for node in secured.cluster.nodes() {
        secured.set_tls(node, "required");
    }
    secured
        .cluster
        .add_arguments(Node::Store(0), &["--resp-login-tls=optional"]);
    secured.cluster.start_all().expect("they start");
    secured.save_profile().await;
    secured.until_healthy().await;
    for line in [
        "user add admin admin --cluster",
        "user add default write --prefix a/ --password",
        "auth enable",
    ] {
        secured.done(line).await;
    }
    let replies = codes(&secured, "incr a/1; auth PASSWORD; incr a/1; incr b/1").await;
    assert_eq!(replies, "-NOAUTH +OK :1 -NOPERM +OK");
    let questions = "acl list\r\nacl log\r\nacl dryrun default incr b/1\r\nquit\r\n";
    let replies = exchange(
        &secured.certificate("admin"),
        &secured.cluster.resp()[0],
        questions,
    )
    .await;
    for expected in [
        "user default on ~a/* &a/* +@all -@admin\r\n",
        "\r\nincr\r\n",
        "lacks write on key `b/1`",
    ] {
        assert!(replies.contains(expected), "{replies}");
    }
    assert_warns(&secured, "accepts logins without TLS").await;
}
