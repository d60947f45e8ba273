//! The handlers of TiKV's raw calls.

use std::time::Duration;

use bytes::Bytes;
use tinykv_command::Reply;
use tinykv_machine::limits::{self, RequestError};
use tinykv_machine::raw::plan::{self, Pair};
use tinykv_machine::raw::ranges::{BatchScanOptions, Range};
use tinykv_machine::raw::read::Values;
use tinykv_machine::raw::read::require_string;
use tinykv_machine::space::Space;
use tinykv_process::security::{AuditEntry, Session};
use tinykv_proto::kvrpcpb as pb;

use super::RawService;
use super::keys::{ScanParams, time_left};
use super::stamps::Confirmation;
use crate::serve::ServeError;
use crate::serve::call::{Call, Destination};
use crate::serve::request::{complete_ranges, scan_order};
use crate::serve::{audit, convert};

impl Call for pb::RawGetRequest {
    type Service = RawService;

    const IS_READ: bool = true;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawGetResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?
            .at_any_replica(self.context.as_ref());
        let found = calls.get(&to, self.key, Values::Included).await?;
        let found = found.map(|(value, _)| require_string(value)).transpose()?;
        Ok(pb::RawGetResponse {
            not_found: found.is_none(),
            value: found.unwrap_or_default(),
            ..pb::RawGetResponse::default()
        })
    }
}

impl Call for pb::RawBatchGetRequest {
    type Service = RawService;

    const IS_READ: bool = true;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawBatchGetResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?
            .at_any_replica(self.context.as_ref());
        let bytes_max = limits::response_bytes_max(self.bytes_max);
        let confirmation = Confirmation::of(self.wants_stamp && self.is_validated);
        let (found, stamp) = calls
            .batch_get(&to, self.keys, bytes_max, confirmation)
            .await?;
        Ok(pb::RawBatchGetResponse {
            region_error: None,
            pairs: pairs_to_proto(found.pairs),
            keys_left: found.keys_left as u32,
            stamp: if self.wants_stamp {
                stamp.encode()
            } else {
                Bytes::new()
            },
        })
    }
}

impl Call for pb::RawScanRequest {
    type Service = RawService;

    const IS_READ: bool = true;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawScanResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?
            .at_any_replica(self.context.as_ref());
        let scanning = ScanParams {
            start: self.start_key,
            end: self.end_key,
            order: scan_order(self.reverse),
            keys_max: limits::scan_keys_max(self.limit),
            values: values_mode(self.key_only),
            bytes_max: (self.bytes_max > 0).then_some(self.bytes_max as usize),
            with_ttls: self.with_ttls,
        };
        let scanned = calls.scan(&to, scanning).await?;
        limits::check_scan(self.limit, scanned.pairs.len())?;
        Ok(pb::RawScanResponse {
            region_error: None,
            kvs: pairs_to_proto(scanned.pairs),
            resume_key: scanned.resume.unwrap_or_default(),
            ttls_ms: if self.with_ttls {
                scanned.ttls_ms
            } else {
                Vec::new()
            },
        })
    }
}

impl Call for pb::RawBatchScanRequest {
    type Service = RawService;

    const IS_READ: bool = true;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawBatchScanResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?
            .at_any_replica(self.context.as_ref());
        let each = BatchScanOptions {
            order: scan_order(self.reverse),
            keys_max: limits::scan_keys_max(self.each_limit),
            values: values_mode(self.key_only),
        };
        let found = calls
            .batch_scan(&to, &complete_ranges(&self.ranges, each.order), each)
            .await?;
        // The limit is for all ranges together.
        limits::check_scan(u32::MAX, found.len())?;
        Ok(pb::RawBatchScanResponse {
            region_error: None,
            kvs: pairs_to_proto(found),
        })
    }
}

impl Call for pb::RawChecksumRequest {
    type Service = RawService;

    const IS_READ: bool = true;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawChecksumResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?
            .at_any_replica(self.context.as_ref());
        if self.algorithm != pb::ChecksumAlgorithm::Crc64Xor as i32 {
            return Err(RequestError::ChecksumAlgorithm(self.algorithm).into());
        }
        let sum = calls.checksum(&to, &self.ranges).await?;
        Ok(pb::RawChecksumResponse {
            checksum: sum.checksum,
            total_kvs: sum.pairs,
            total_bytes: sum.bytes,
            ..pb::RawChecksumResponse::default()
        })
    }
}

impl Call for pb::RawGetKeyTtlRequest {
    type Service = RawService;

    const IS_READ: bool = true;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawGetKeyTtlResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?
            .at_any_replica(self.context.as_ref());
        let found = calls.get(&to, self.key, Values::Omitted).await?;
        let left = found
            .map(|(value, now)| time_left(&value, now))
            .transpose()?;
        Ok(pb::RawGetKeyTtlResponse {
            not_found: left.is_none(),
            ttl: left.flatten().unwrap_or(0).div_ceil(1000),
            ..pb::RawGetKeyTtlResponse::default()
        })
    }
}

impl Call for pb::RawPutRequest {
    type Service = RawService;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawPutResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?;
        let pair = Pair {
            key: &self.key,
            value: &self.value,
            ttl_ms: limits::ttl_ms(self.ttl)?,
        };
        calls.execute_write(&to, plan::put(to.space, pair)?).await?;
        Ok(pb::RawPutResponse::default())
    }
}

impl Call for pb::RawBatchPutRequest {
    type Service = RawService;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawBatchPutResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?;
        let count = self.pairs.len();
        let ttls = if self.ttls_ms.len() == count {
            let checked = self.ttls_ms.iter().map(|ms| limits::check_ttl_ms(*ms));
            checked.collect::<Result<_, _>>()?
        } else {
            limits::batch_ttls_ms(&self.ttls, self.ttl, count)?
        };
        let pairs = self.pairs.iter().zip(ttls).map(|(pair, ttl_ms)| Pair {
            key: &pair.key,
            value: &pair.value,
            ttl_ms,
        });
        let operation = plan::batch_put(to.space, pairs)?;
        calls.execute_batch_put(&to, operation).await?;
        Ok(pb::RawBatchPutResponse::default())
    }
}

impl Call for pb::RawDeleteRequest {
    type Service = RawService;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawDeleteResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?;
        calls
            .execute_write(&to, plan::delete(to.space, &self.key)?)
            .await?;
        Ok(pb::RawDeleteResponse::default())
    }
}

impl Call for pb::RawBatchDeleteRequest {
    type Service = RawService;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawBatchDeleteResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?;
        let operation = plan::batch_delete(to.space, self.keys.iter().map(Bytes::as_ref))?;
        calls.execute_write(&to, operation).await?;
        Ok(pb::RawBatchDeleteResponse::default())
    }
}

impl Call for pb::RawDeleteRangeRequest {
    type Service = RawService;

    fn begin_audit(&self, caller: &Session) -> Option<AuditEntry> {
        let keys = match convert::request_space(self.context.as_ref()) {
            Ok(Space::Keyspace) => "raw keys of the keyspace",
            Ok(Space::Plain) | Err(_) => "raw keys",
        };
        Some(audit::range_delete(
            caller,
            keys,
            &self.start_key,
            &self.end_key,
        ))
    }

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawDeleteRangeResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?;
        let range = Range {
            lower: self.start_key,
            upper: self.end_key,
        };
        calls.delete_range(&to, range).await?;
        Ok(pb::RawDeleteRangeResponse::default())
    }
}

impl Call for pb::RawCasRequest {
    type Service = RawService;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawCasResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?;
        let expected = (!self.previous_not_exist).then_some(&*self.previous_value);
        let ttl_ms = limits::ttl_ms(self.ttl)?;
        let new = (!self.delete).then_some((&*self.value, ttl_ms));
        let operation = plan::compare_and_swap(to.space, &self.key, expected, new)?;
        match calls.execute_write(&to, operation).await? {
            Reply::Swapped {
                succeeded,
                previous,
            } => Ok(pb::RawCasResponse {
                succeed: succeeded,
                previous_not_exist: previous.is_none(),
                previous_value: previous.unwrap_or_default(),
                ..pb::RawCasResponse::default()
            }),
            _ => unreachable!("a compare-and-swap is answered by its outcome"),
        }
    }
}

fn values_mode(key_only: bool) -> Values {
    if key_only {
        Values::Omitted
    } else {
        Values::Included
    }
}

fn pairs_to_proto(found: Vec<(Bytes, Bytes)>) -> Vec<pb::KvPair> {
    let pair = |(key, value)| pb::KvPair {
        error: None,
        key,
        value,
    };
    found.into_iter().map(pair).collect()
}
