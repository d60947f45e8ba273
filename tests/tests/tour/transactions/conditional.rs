//! Conditional writes, prefixes and pages of raw keys.

use std::time::Duration;

use tinykv_client::{Bytes, Expect, Expiry, Scan, SwapExpiry, WriteBatch};
use tinykv_keys::KEY_BYTES_MAX;

use super::{key, with_raw_client};

const HOUR: Duration = Duration::from_secs(3_600);

#[test]
fn conditions_compare_values_and_swaps_can_keep_an_expiry() {
    with_raw_client(async |cluster, client| {
        for (other, value) in [("k002", Bytes::new()), ("k150", vec![7; 2 << 20].into())] {
            client.put_with_ttl("k001", value.clone(), HOUR).await?;
            let expected = Expect::new().value("k001", value).absent(other);
            let batch = || WriteBatch::from_iter([(other, "new")]);
            assert!(client.write_if(expected.clone(), WriteBatch::new()).await?);
            for wrong in [
                Expect::new().absent("k001"),
                expected.clone().value("k001", "x"),
                Expect::new().value(other, ""),
            ] {
                assert!(!client.write_if(wrong, batch()).await?);
            }
            assert!(client.write_if(expected.clone(), batch()).await?);
            assert!(!client.write_if(expected, batch().delete(other)).await?);
            assert_eq!(client.get(other).await?, Some("new".into()));
        }

        assert!(
            client
                .compare_and_swap_with("a", None, "1", SwapExpiry::In(HOUR))
                .await?
                .swapped
        );
        let refused = client
            .compare_and_swap_with("a", None, "2", SwapExpiry::Keep)
            .await?;
        assert_eq!(
            (refused.swapped, refused.previous),
            (false, Some("1".into()))
        );
        for (line, expires) in [
            ("cas a 1 2 --keep-ttl", true),
            ("cas a 2 3", false),
            ("cas a 3 4 --ttl 1h", true),
        ] {
            cluster.json(line);
            assert_eq!(
                matches!(client.expiry("a").await?, Expiry::In(_)),
                expires,
                "{line}"
            );
        }
        Ok(())
    });
}

#[test]
fn pages_and_prefixes_cover_each_key_once() {
    with_raw_client(async |_, client| {
        let mut keys = vec![
            vec![0],
            vec![b'k'; KEY_BYTES_MAX],
            vec![0xFF; KEY_BYTES_MAX],
        ];
        keys.extend([19, 20, 100, 199].map(|it| key(it).into_bytes()));
        keys.sort();
        client.put_many(keys.iter().map(|it| (it, "v"))).await?;
        let (mut up, mut down) = (Scan::all().limit(1), Scan::all().reverse().limit(1));
        for (low, high) in keys.iter().zip(keys.iter().rev()) {
            let pages = client.batch_scan(vec![up.clone(), down.clone()]).await?;
            assert!(pages[0][0].0 == low && pages[1][0].0 == high);
            (up, down) = (up.after(low), down.before(high));
        }
        let ends = vec![
            up,
            down,
            Scan::prefix("k0").after("k1"),
            Scan::all().before(""),
        ];
        assert!(client.batch_scan(ends).await?.concat().is_empty());

        assert!(client.delete_prefix("").await.is_err());
        client.delete_prefix("k1").await?;
        assert_eq!(client.count_prefix("k").await?, 3);
        client.delete_many(&keys[1..]).await?;
        assert_eq!(client.get_many(&keys).await?.len(), 1);
        Ok(())
    });
}
