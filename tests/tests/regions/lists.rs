//! Lists of keys are read as their authors meant them, or refused.

use super::{started, texts};

#[test]
fn a_list_in_another_format_is_refused_and_a_dry_run_shows_the_keys() {
    let cluster = started(1);
    let write =
        |text: &[u8]| std::fs::write(cluster.log_dir().join("list"), text).expect("written");
    let starts = || texts(&cluster.json("region list"), "start_key").join(" ");
    let before = starts();
    for list in [
        &br#"["item/a","item/b"]"#[..],
        b"key,value,expires_at\nitem/c,tea,\n",
        b"i\0t\0e\0m\0\n\0",
        b"item/f\0item/g\0",
        b"1) \"item/h\"\n2) \"item/i\"\n",
    ] {
        write(list);
        for command in ["split", "scatter", "unpin"] {
            cluster.assert_refused(&format!("region {command} --file list"), "list: line 1");
        }
    }

    write(b"item/b\r\nitem/a/longer\r\n");
    let forecast = cluster.json("region split --file list --dry-run");
    assert_eq!(
        texts(&forecast["keys"], "key"),
        ["item/a/longer", "item/a/longer", "item/b"]
    );
    assert_eq!(
        texts(&forecast["keys"], "kind"),
        ["raw", "transactional", "both"]
    );
    let table = cluster.ctl_ok(&[
        "region",
        "split",
        "--file",
        "list",
        "--dry-run",
        "-o",
        "table",
    ]);
    assert!(table.contains(" item/a/longer "), "{table}");

    write(b"item/c,tea\nitem/d,milk\n");
    let output = cluster.ctl(&["region", "split", "--file", "list", "--dry-run"]);
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("has a comma"),
        "{output:?}"
    );
    assert_eq!(starts(), before);
}
