//! Raw writes to the application's keys. They pass the regions' queues, and leave pages behind.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::retry::{Access, Failure, Target};
use tinykv_client::routing::Point;
use tinykv_client::wire::Ask;
use tinykv_keys::KeyView;
use tinykv_proto::kvrpcpb::{RawDeleteRangeRequest, RawDeleteRequest, RawPutRequest};

use super::Application;
use super::commands::SHARED_KEYS;
use super::history::Operation;
use crate::client::Asked;

/// Time limit of one write.
const TIME_MAX: Duration = Duration::from_secs(1);

impl Application {
    /// Replaces and deletes keys of all types until the faults are healed.
    pub(super) async fn write_raw(&self) {
        while !self.net.is_closing() && self.state().history.allows_unknown() {
            self.pause(500).await;
            let key = self.pick(SHARED_KEYS);
            match self.net.random_below(4) {
                0..2 => self.retry(key, |to| self.delete_range(to, key)).await,
                2 => self.retry(key, |to| self.delete(to, key)).await,
                _ => {
                    self.overwrite(key).await;
                    self.pause(50).await;
                    self.retry(key, |to| self.delete(to, key)).await;
                }
            }
        }
    }

    /// Replaces a key's value with a new number.
    pub(super) async fn overwrite(&self, key: &'static str) {
        self.retry(key, |to| self.put(to, key)).await;
    }

    async fn retry<F>(&self, key: &'static str, attempt: impl Fn(Target) -> F)
    where
        F: Future<Output = Result<(), Failure>>,
    {
        let retried = self
            .net
            .retry(Access::Write, KeyView::Raw, key.into(), TIME_MAX, attempt);
        let _each_attempt_is_recorded = retried.await;
    }

    async fn put(&self, target: Target, key: &'static str) -> Result<(), Failure> {
        let value = self.net.now().as_micros().to_string();
        let command = format!("SET {key} {value}");
        let request = RawPutRequest {
            key: key.into(),
            value: value.into(),
            ..RawPutRequest::default()
        };
        self.write(&target, request, command).await
    }

    async fn delete(&self, target: Target, key: &'static str) -> Result<(), Failure> {
        let request = RawDeleteRequest {
            key: key.into(),
            ..RawDeleteRequest::default()
        };
        self.write(&target, request, format!("RAWDELETE {key}"))
            .await
    }

    /// Deletes up to three keys of one region.
    async fn delete_range(&self, target: Target, first: &'static str) -> Result<(), Failure> {
        let is_inside = |key: &&'static str| {
            *key >= first && target.route.contains(&Point::At(Bytes::from(*key)))
        };
        let keys = Vec::from_iter(SHARED_KEYS.iter().copied().filter(is_inside).take(3));
        let request = RawDeleteRangeRequest {
            start_key: first.into(),
            end_key: format!("{}\0", keys[keys.len() - 1]).into(),
            ..RawDeleteRangeRequest::default()
        };
        self.write(&target, request, format!("RAWDELETE {}", keys.join(" ")))
            .await
    }

    /// Makes one attempt, and records it as `command` unless it was refused.
    async fn write(
        &self,
        target: &Target,
        request: impl Ask + Into<Asked>,
        command: String,
    ) -> Result<(), Failure> {
        let begin = self.net.now();
        let result = self.net.send_once(target, request).await.map(drop);
        if !result.as_ref().is_err_and(Failure::proves_not_applied) {
            self.state().history.record(Operation {
                commands: vec![command],
                replies: result.is_ok().then(|| vec!["OK".to_owned()]),
                begin,
                end: self.net.now(),
                follows: false,
            });
        }
        result
    }
}
