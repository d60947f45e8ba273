//! The handlers of TinyKV's own calls on raw keys.

use std::time::Duration;

use bytes::Bytes;
use tinykv_command::{Condition, Conflict, Expiry, NewExpiry, Reply};
use tinykv_machine::limits::RequestError;
use tinykv_machine::raw::plan;
use tinykv_machine::raw::ranges::Range;
use tinykv_machine::raw::read::Values;
use tinykv_proto::store as pb;

use super::RawService;
use super::keys::time_left;
use crate::serve::ServeError;
use crate::serve::call::{Call, Destination};

impl Call for pb::RawCountRequest {
    type Service = RawService;

    const IS_READ: bool = true;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawCountResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?
            .at_any_replica(self.context.as_ref());
        let range = Range {
            lower: self.start_key,
            upper: self.end_key,
        };
        let counted = calls.count_keys(&to, range).await?;
        Ok(pb::RawCountResponse {
            count: counted.count,
            expiring: Some(counted.expiring),
            ttl_ms_sum: counted.ttl_ms_sum,
            resume_key: counted.resume.unwrap_or_default(),
            ..pb::RawCountResponse::default()
        })
    }
}

impl Call for pb::RawIncrementRequest {
    type Service = RawService;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawIncrementResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?;
        let operation = plan::increment(to.space, &self.key, self.delta)?;
        let mut response = pb::RawIncrementResponse::default();
        match calls.execute_write(&to, operation).await? {
            Reply::Sum(sum) => response.value = sum,
            Reply::Conflict(conflict) => {
                response.error = conflict.to_string();
                response.set_conflict(conflict_to_proto(conflict));
            }
            _ => unreachable!("an increment is answered by the sum or a conflict"),
        }
        Ok(response)
    }
}

impl Call for pb::RawAppendRequest {
    type Service = RawService;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawAppendResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?;
        let operation = plan::append(to.space, &self.key, &self.value)?;
        let mut response = pb::RawAppendResponse::default();
        match calls.execute_write(&to, operation).await? {
            Reply::Length(length) => response.length = length,
            Reply::Conflict(conflict) => {
                response.error = conflict.to_string();
                response.set_conflict(conflict_to_proto(conflict));
            }
            _ => unreachable!("an append is answered by the length or a conflict"),
        }
        Ok(response)
    }
}

impl Call for pb::RawPutIfRequest {
    type Service = RawService;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawPutIfResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?;
        let condition = parse_condition(self.condition)?;
        let expiry = match (self.keep_expiry, self.ttl_ms) {
            (false, ttl_ms) => NewExpiry::After { ttl_ms },
            (true, 0) => NewExpiry::Kept,
            (true, ttl_ms) => return Err(RequestError::TtlWithKeepTtl(ttl_ms).into()),
        };
        let operation = plan::put_if(to.space, &self.key, &self.value, condition, expiry)?;
        match calls.execute_write(&to, operation).await? {
            Reply::Stored(succeed) => Ok(pb::RawPutIfResponse {
                succeed,
                ..pb::RawPutIfResponse::default()
            }),
            _ => unreachable!("a conditional put is answered by whether it took effect"),
        }
    }
}

impl Call for pb::RawRemoveRequest {
    type Service = RawService;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawRemoveResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?;
        let operation = plan::remove(to.space, self.keys.iter().map(Bytes::as_ref))?;
        let removed = match calls.execute_write(&to, operation).await? {
            Reply::Removed(removed) => removed,
            // No keys, so nothing was proposed.
            Reply::Done => 0,
            _ => unreachable!("a removal is answered by a count"),
        };
        Ok(pb::RawRemoveResponse {
            removed,
            ..pb::RawRemoveResponse::default()
        })
    }
}

impl Call for pb::RawExpireRequest {
    type Service = RawService;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawExpireResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?;
        let operation = plan::expire(to.space, &self.key, self.ttl_ms)?;
        let mut response = pb::RawExpireResponse::default();
        match calls.execute_write(&to, operation).await? {
            Reply::Expiry(Expiry::NotFound) => response.not_found = true,
            Reply::Expiry(Expiry::Changed { had_expiry }) => response.had_expiry = had_expiry,
            _ => unreachable!("a new expiry is answered by what it replaced"),
        }
        Ok(response)
    }
}

impl Call for pb::RawGetExpiryRequest {
    type Service = RawService;

    const IS_READ: bool = true;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawGetExpiryResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), &self.cf, deadline)?
            .at_any_replica(self.context.as_ref());
        let found = calls.get(&to, self.key, Values::Omitted).await?;
        let left = found
            .map(|(value, now)| time_left(&value, now))
            .transpose()?;
        Ok(pb::RawGetExpiryResponse {
            not_found: left.is_none(),
            ttl_ms: left.flatten(),
            ..pb::RawGetExpiryResponse::default()
        })
    }
}

fn parse_condition(number: i32) -> Result<Condition, RequestError> {
    match pb::Condition::try_from(number) {
        Ok(pb::Condition::Always) => Ok(Condition::Always),
        Ok(pb::Condition::IfAbsent) => Ok(Condition::IfAbsent),
        Ok(pb::Condition::IfPresent) => Ok(Condition::IfPresent),
        Err(_) => Err(RequestError::Condition(number)),
    }
}

fn conflict_to_proto(conflict: Conflict) -> pb::Conflict {
    match conflict {
        Conflict::NotAnInteger => pb::Conflict::NotAnInteger,
        Conflict::Overflow => pb::Conflict::Overflow,
        Conflict::TooLong(_) => pb::Conflict::TooLong,
    }
}
